"""The API requests of the tour: the actions of a user and of Cluster API, and the waits for their results."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from captf_controllers.api import conditions, reasons
from captf_controllers.api.kinds import (
    CLUSTER,
    MACHINE,
    TERRAFORM_CLUSTER,
    TERRAFORM_CLUSTER_IDENTITY,
    TERRAFORM_MACHINE,
)
from captf_controllers.api.owner import Owner
from captf_controllers.localenv import manifests
from captf_controllers.localenv.cluster_deletion import continue_cluster_deletion
from captf_controllers.localenv.status import condition, leftovers, provisioned
from captf_controllers.state.protection import discard
from captf_controllers.state.reader import fetch_state
from captf_runtime.client import Client
from captf_runtime.client.errors import AlreadyExists, NotFound
from captf_runtime.objects import EVENTS_V1, NAMESPACE, SECRET, Kind, Object, is_deleting, name_of, uid_of
from captf_runtime.testing.waiting import WaitTimeoutError, eventually

TIMEOUT = 120.0
_POLL_INTERVAL = 0.3


class Scenario:
    """Acts as a user and as Cluster API, whose controllers do not run in the local environment.

    `on_poll` is called after each read during a wait. It can raise an exception to end a wait that cannot succeed.
    """

    def __init__(
        self,
        client: Client,
        *,
        namespace: str = manifests.DEFAULT_NAMESPACE,
        timeout: float = TIMEOUT,
        on_poll: Callable[[], None] = lambda: None,
    ) -> None:
        self.client = client
        self._on_poll = on_poll
        self.namespace = namespace
        self.timeout = timeout

    def prepare(self) -> None:
        """Create the namespaces, a credentials Secret, and the identity that refers to it."""
        for name in (manifests.SYSTEM_NAMESPACE, self.namespace):
            self._create(NAMESPACE, manifests.namespace(name))
        self._create(
            SECRET,
            manifests.secret(
                "cloud-credentials", manifests.SYSTEM_NAMESPACE, {"DEMO_TOKEN": "not-a-real-token"}
            ),
        )
        self._create(TERRAFORM_CLUSTER_IDENTITY, manifests.identity())

    def create_cluster(self, **spec: object) -> None:
        cluster = self._create(CLUSTER, manifests.cluster(namespace=self.namespace))
        self._create(
            TERRAFORM_CLUSTER, manifests.terraform_cluster(cluster, namespace=self.namespace, **spec)
        )

    def create_machine(self, name: str, **spec: object) -> None:
        self._create(
            SECRET,
            manifests.secret(f"{name}-bootstrap", self.namespace, {"value": "#cloud-config\n{}\n"}),
        )
        machine = self._create(MACHINE, manifests.machine(name, namespace=self.namespace))
        self._create(
            TERRAFORM_MACHINE, manifests.terraform_machine(machine, namespace=self.namespace, **spec)
        )

    def mark_infrastructure_provisioned(self) -> None:
        """Update the Cluster's status as Cluster API would. The machines wait for this before they apply."""
        self.client.patch(
            CLUSTER,
            manifests.CLUSTER_NAME,
            {"status": {"initialization": {"infrastructureProvisioned": True}}},
            self.namespace,
            subresource="status",
        )

    def delete(self, kind: Kind, name: str) -> None:
        with suppress(NotFound):
            self.client.delete(kind, name, self.namespace, propagation_policy="Background")

    def act_as_cluster_api(self, is_done: Callable[[], bool], description: str) -> None:
        """Continue the deletion of the Cluster, if it is terminating, until `is_done` returns True."""

        def poll() -> bool:
            continue_cluster_deletion(self.client, manifests.CLUSTER_NAME, self.namespace)
            self._on_poll()
            return is_done()

        eventually(poll, description, timeout=self.timeout, pause=_POLL_INTERVAL)

    def delete_state(self, obj: Object) -> None:
        """Delete the state Secrets of an object, and remove the finalizer that would otherwise keep them."""
        for secret in fetch_state(self.client, self.namespace, Owner.of(obj).suffix):
            discard(self.client, self.namespace, name_of(secret))

    def wait_ready(self, kind: Kind, name: str) -> Object:
        """Wait until the object is provisioned and Ready, and return it."""

        def is_ready(obj: Object) -> bool:
            return condition(obj, conditions.READY).get("status") == "True" and provisioned(obj)

        return self._wait(kind, name, is_ready, "is provisioned and Ready")

    def wait_for_backup(self, kind: Kind, name: str) -> int:
        """Wait until the object's state has a backup, and return the serial of the newest one."""
        obj = self._wait(
            kind, name, lambda obj: obj.get("status", {}).get("stateBackups"), "has a state backup"
        )
        return int(obj["status"]["stateBackups"][0]["serial"])

    def wait_until_held(self, kind: Kind, name: str) -> None:
        """Wait until the object is terminating and the manager reports that its state is lost."""

        def is_held(obj: Object) -> bool:
            return condition(obj, conditions.STATE_READABLE).get(
                "reason"
            ) == reasons.STATE_LOST and is_deleting(obj)

        self._wait(kind, name, is_held, "is held because its state is lost")

    def wait_deleted(self, kind: Kind, name: str) -> None:
        self._wait(kind, name, lambda obj: not obj, "is deleted")

    def wait_for_event(self, obj: Object, reason: str) -> str:
        """Wait until the object has an event with this reason, and return its note."""

        def note() -> str:
            events = self.client.list(EVENTS_V1, self.namespace, field_selector=f"reason={reason}").items
            self._on_poll()
            return next((each["note"] for each in events if each["regarding"].get("uid") == uid_of(obj)), "")

        return eventually(
            note,
            f"{obj['kind']} {name_of(obj)} has a {reason} event",
            timeout=self.timeout,
            pause=_POLL_INTERVAL,
        )

    def wait_for_cleanup(self) -> list[str]:
        """Wait until the namespace has no CAPTF objects. Return the objects that remain after the timeout."""
        with suppress(WaitTimeoutError):
            eventually(
                lambda: not leftovers(self.client, self.namespace), timeout=self.timeout, pause=_POLL_INTERVAL
            )
        return leftovers(self.client, self.namespace)

    def _wait(self, kind: Kind, name: str, check: Callable[[Object], object], description: str) -> Object:
        """Poll an object until it passes the check, and return it. A missing object is passed as an empty dict."""
        obj: Object = {}

        def poll() -> object:
            nonlocal obj
            obj = {}
            with suppress(NotFound):
                obj = self.client.get(kind, name, self.namespace)
            self._on_poll()
            return check(obj)

        eventually(poll, f"{kind.kind} {name} {description}", timeout=self.timeout, pause=_POLL_INTERVAL)
        return obj

    def _create(self, kind: Kind, obj: Object) -> Object:
        namespace = obj["metadata"].get("namespace", "")
        try:
            return self.client.create(kind, obj, namespace)
        except AlreadyExists:
            return self.client.get(kind, name_of(obj), namespace)
