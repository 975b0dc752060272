"""Acts as a user and as Cluster API in one namespace of the local environment, with a simulated cloud.

machine = tenant.machine("m1")
machine.wait_ready()
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any, Literal
from uuid import uuid4

from click.testing import CliRunner
from tests.system.cloud import Cloud

from captf_controllers.api import annotations as keys
from captf_controllers.api import names
from captf_controllers.api.kinds import (
    CLUSTER,
    MACHINE,
    TERRAFORM_CLUSTER,
    TERRAFORM_CLUSTER_IDENTITY,
    TERRAFORM_MACHINE,
    WORKLOAD_KINDS,
)
from captf_controllers.cli.captf import main
from captf_controllers.jobs.views import JobView, view_job
from captf_controllers.localenv import manifests
from captf_controllers.localenv.environment import LocalEnvironment
from captf_controllers.localenv.status import condition, leftovers, provisioned
from captf_runtime.client.errors import AlreadyExists, NotFound
from captf_runtime.objects import (
    EVENTS_V1,
    JOB,
    NAMESPACE,
    POD,
    SECRET,
    Kind,
    Object,
    annotations_of,
    format_time,
    is_deleting,
    labels_of,
    name_of,
    parse_time,
    uid_of,
)
from captf_runtime.testing.waiting import WaitTimeoutError, eventually

#: The timeout is generous because real Terraform is slow on a busy machine. A wait ends as soon as it succeeds.
TIMEOUT = 300.0
CLOUD_CLUSTER = "example.com/tests/cloud-cluster:v1"
CLOUD_MACHINE = "example.com/tests/cloud-machine:v1"
MACHINE_FINALIZER = "machine.cluster.x-k8s.io"


class Tenant:
    """A test namespace with credentials, an identity, and a Cluster that has the namespace's name.

    Args:
        local_env: The environment in which CAPTF runs.
        namespace: The name of the namespace, which `prepare` creates.
        cloud: The simulated cloud in which the modules create servers.
    """

    def __init__(self, local_env: LocalEnvironment, namespace: str, cloud: Cloud) -> None:
        self.local_env = local_env
        self.client = local_env.client
        self.namespace = namespace
        self.cloud = cloud

    # Creating objects

    def prepare(self, token: str = "not-a-real-token") -> None:
        """Create the namespaces, the credentials and the identity."""
        for name in (manifests.SYSTEM_NAMESPACE, self.namespace):
            self.ensure(NAMESPACE, manifests.namespace(name))
        self.ensure(
            SECRET, manifests.secret("cloud-credentials", manifests.SYSTEM_NAMESPACE, {"DEMO_TOKEN": token})
        )
        self.ensure(TERRAFORM_CLUSTER_IDENTITY, manifests.identity())

    def ensure(self, kind: Kind, obj: Object) -> Object:
        namespace = obj["metadata"].get("namespace", "")
        try:
            return self.client.create(kind, obj, namespace)
        except AlreadyExists:
            return self.client.get(kind, name_of(obj), namespace)

    def cluster(
        self,
        *,
        image: str = CLOUD_CLUSTER,
        variables: Mapping[str, Any] | None = None,
        annotations: Mapping[str, str] | None = None,
        **spec: Any,
    ) -> Workload:
        """Create a Cluster and its TerraformCluster."""
        owner = self.ensure(CLUSTER, manifests.cluster(namespace=self.namespace))
        obj = manifests.terraform_cluster(
            owner, namespace=self.namespace, **self._spec(image, variables, CLOUD_CLUSTER), **spec
        )
        obj["metadata"]["annotations"] = dict(annotations or {})
        self.client.create(TERRAFORM_CLUSTER, obj, self.namespace)
        return Workload(self, TERRAFORM_CLUSTER, manifests.CLUSTER_NAME)

    def machine(
        self,
        name: str,
        *,
        image: str = CLOUD_MACHINE,
        variables: Mapping[str, Any] | None = None,
        bootstrap: str = "#cloud-config\n{}\n",
        **spec: Any,
    ) -> Workload:
        """Create a Machine with its bootstrap data and its TerraformMachine."""
        self.ensure(SECRET, manifests.secret(f"{name}-bootstrap", self.namespace, {"value": bootstrap}))
        owner = self.ensure(MACHINE, manifests.machine(name, namespace=self.namespace))
        obj = manifests.terraform_machine(
            owner, namespace=self.namespace, **self._spec(image, variables, CLOUD_MACHINE), **spec
        )
        self.client.create(TERRAFORM_MACHINE, obj, self.namespace)
        return Workload(self, TERRAFORM_MACHINE, name)

    def _spec(self, image: str, variables: Mapping[str, Any] | None, cloud_image: str) -> dict[str, Any]:
        given = dict(variables or {})
        if image == cloud_image:
            given = {"cloud": str(self.cloud.folder), **given}
        return {"source": {"image": image}, **({"variables": given} if given else {})}

    def ready_cluster(self, **spec: Any) -> Workload:
        """Create a cluster, wait until it is provisioned, and update the Cluster's status as Cluster API would."""
        cluster = self.cluster(**spec)
        cluster.wait_ready()
        status = {"initialization": {"infrastructureProvisioned": True}}
        self.client.patch(
            CLUSTER, manifests.CLUSTER_NAME, {"status": status}, self.namespace, subresource="status"
        )
        return cluster

    def drain(self, name: str, policy: Literal["Background", "Foreground"] = "Background") -> None:
        """Delete a Machine and report the end of its drain. Its finalizer keeps it until `release_machine`."""
        machine = self.client.get(MACHINE, name, self.namespace)
        if not is_deleting(machine):
            self.client.patch(
                MACHINE, name, {"metadata": {"finalizers": [MACHINE_FINALIZER]}}, self.namespace
            )
            self.client.delete(MACHINE, name, self.namespace, propagation_policy=policy)
        drained = {
            "type": "Deleting",
            "status": "True",
            "reason": "WaitingForInfrastructureDeletion",
            "message": "",
            "lastTransitionTime": format_time(datetime.now(UTC)),
        }
        conditions = (machine.get("status") or {}).get("conditions") or []
        status = {"conditions": [*(one for one in conditions if one["type"] != "Deleting"), drained]}
        self.client.patch(MACHINE, name, {"status": status}, self.namespace, subresource="status")

    def release_machine(self, name: str) -> None:
        """Remove a Machine's finalizers, as Cluster API does once the infrastructure object is deleted."""
        with suppress(NotFound):
            self.client.patch(MACHINE, name, {"metadata": {"finalizers": None}}, self.namespace)

    def kill_pods(self, job: str) -> None:
        """Send SIGKILL to every process of a Job's pods, starting with the runner, as an out-of-memory kill would."""
        variables = {f"HOSTNAME={name_of(pod)}".encode() for pod in self.pods(job)}
        for process in sorted(int(name) for name in os.listdir("/proc") if name.isdigit()):
            with suppress(OSError):  # The process has exited or belongs to another user.
                if variables.intersection(Path(f"/proc/{process}/environ").read_bytes().split(b"\0")):
                    os.kill(process, signal.SIGKILL)

    def captf(self, *arguments: str) -> str:
        """Run a `captf` command in the tenant's namespace, assert that it succeeds, and return its output."""
        assert self.local_env.server is not None
        where = ["-n", self.namespace, "--kubeconfig", str(self.local_env.server.kubeconfig())]
        result = CliRunner().invoke(main, [*arguments, *where], catch_exceptions=False)
        assert result.exit_code == 0, result.output
        return result.output

    # Reading objects

    def wait(
        self, check: Callable[[], Any], description: str, *, timeout: float = TIMEOUT, pause: float = 0.25
    ) -> Any:
        """Poll until the check returns a true value. On a timeout, the failure includes `describe()`."""

        def poll() -> Any:
            self.local_env.check_manager()
            return check()

        try:
            return eventually(poll, description, timeout=timeout, pause=pause)
        except WaitTimeoutError as error:
            raise AssertionError(f"{error}\n{self.describe()}") from None

    def jobs(self, name: str = "", op: str = "") -> list[JobView]:
        """Return the Jobs, oldest first, optionally filtered by object and operation."""
        views = [view_job(job) for job in self.client.list(JOB, self.namespace).items]
        found = [
            view for view in views if (not name or view.owner_name == name) and (not op or view.op == op)
        ]
        return sorted(found, key=lambda view: (view.created, view.attempt or 0))

    def pods(self, job: str) -> list[Object]:
        return self.client.list(POD, self.namespace, label_selector=f"job-name={job}").items

    def log_of(self, job: str) -> str:
        """Return the runner's log of a Job."""
        texts = []
        for pod in self.pods(job):
            pieces = self.local_env.kubelet.log(self.namespace, name_of(pod), "source")
            texts.append(b"".join(pieces or ()).decode(errors="replace"))
        return "".join(texts)

    def events(self, name: str = "", reason: str = "") -> list[Object]:
        """Return the events, oldest first, optionally filtered by object and reason."""
        found = [
            event
            for event in self.client.list(EVENTS_V1, self.namespace).items
            if (not name or (event.get("regarding") or {}).get("name") == name)
            and (not reason or event.get("reason") == reason)
        ]
        return sorted(found, key=lambda event: event.get("eventTime") or "")

    def wait_for_cleanup(self) -> None:
        """Wait until the namespace has no CAPTF objects left."""
        self.wait(lambda: not leftovers(self.client, self.namespace), "all CAPTF objects are deleted")

    def describe(self) -> str:
        """Format the conditions, the Jobs, the events and the end of each log, for a failure message."""
        lines = []
        for kind in WORKLOAD_KINDS:
            for obj in self.client.list(kind, self.namespace).items:
                lines.append(f"{kind.kind} {name_of(obj)} {annotations_of(obj)}")
                for item in (obj.get("status") or {}).get("conditions") or []:
                    summary = f"{item['type']}={item['status']}/{item['reason']}"
                    lines.append(f"  {summary} {item.get('message', '')}")
        for view in self.jobs():
            lines.append(f"Job {view.name} {view.phase}")
            lines += [f"  {line}" for line in self.log_of(view.name).splitlines()[-15:]]
        for event in self.events():
            lines.append(f"Event {event['regarding'].get('name')} {event['reason']}: {event.get('note')}")
        lines += self.local_env.manager_log().splitlines()[-30:]
        return "\n".join(lines)

    def clear(self) -> None:
        """Delete the objects and their Jobs. The namespace is kept, because deleting it takes hundreds of requests."""
        for kind in WORKLOAD_KINDS:
            for obj in self.client.list(kind, self.namespace).items:
                workload = Workload(self, kind, name_of(obj))
                with suppress(NotFound):
                    workload.annotate(keys.PAUSED, "")
                    workload.delete()
                    workload.patch({"metadata": {"finalizers": None}})


def current_status(obj: Object, type_: str) -> str:
    """Return a condition's status if it was observed at the object's current generation."""
    found = condition(obj, type_)
    return found["status"] if found.get("observedGeneration") == obj["metadata"]["generation"] else ""


@dataclass(frozen=True)
class Workload:
    """One Terraform object of the test."""

    tenant: Tenant
    kind: Kind
    name: str

    @property
    def suffix(self) -> str:
        return names.state_suffix(self.tenant.namespace, self.kind.kind, self.name)

    @property
    def object(self) -> Object:
        return self.tenant.client.get(self.kind, self.name, self.tenant.namespace)

    @property
    def uid(self) -> str:
        return uid_of(self.object)

    @property
    def status(self) -> Object:
        status: Object = self.object.get("status") or {}
        return status

    def condition(self, type_: str) -> Object:
        return condition(self.object, type_)

    def jobs(self, op: str = "") -> list[JobView]:
        """Return the Jobs of this object, oldest first. Jobs of an earlier object with the same name are excluded."""
        uid = self.uid
        return [view for view in self.tenant.jobs(self.name, op) if view.owner_uid == uid]

    # User actions

    def patch(self, patch: Object) -> None:
        self.tenant.client.patch(self.kind, self.name, patch, self.tenant.namespace)

    def annotate(self, key: str, value: str | None) -> None:
        self.patch({"metadata": {"annotations": {key: value}}})

    def set_variables(self, **variables: Any) -> None:
        """Change some of the variables."""
        self.patch({"spec": {"variables": variables}})

    def restore(self, serial: int) -> None:
        self.annotate(keys.RESTORE_STATE, str(serial))

    def delete(self) -> None:
        """Delete the object. For a machine, first delete and drain its Machine, as the webhook requires."""
        if self.kind == TERRAFORM_MACHINE:
            with suppress(NotFound):
                self.tenant.drain(self.name)
        self.tenant.client.delete(
            self.kind, self.name, self.tenant.namespace, propagation_policy="Background"
        )

    def backdate_jobs(self, seconds: float) -> None:
        """Move the finish times of the object's Jobs into the past, so that the test does not wait for a backoff."""
        client, namespace = self.tenant.client, self.tenant.namespace
        for view in self.jobs():
            obj = client.get(JOB, view.name, namespace)
            conditions = (obj.get("status") or {}).get("conditions") or []
            if not view.is_finished or not conditions:
                continue
            for item in conditions:
                moved = parse_time(item["lastTransitionTime"]) - timedelta(seconds=seconds)
                item["lastTransitionTime"] = format_time(moved)
            patch = {"status": {"conditions": conditions}}
            client.patch(JOB, view.name, patch, namespace, subresource="status")

    def touch(self) -> None:
        """Trigger a reconcile of the object."""
        self.annotate("tests.example.com/touched", uuid4().hex)

    # Waiting for the status

    def wait(self, check: Callable[[Object], Any], description: str) -> Any:
        return self.tenant.wait(lambda: check(self.object), f"{self.kind.kind} {self.name}: {description}")

    def wait_condition(
        self, type_: str, expected: str, *, other_than: str | None = None, containing: str = ""
    ) -> str:
        """Wait until a condition is `<status>/<reason>` and its message includes `containing`. Return the message.

        A message that equals `other_than` does not count.
        """

        def check(obj: Object) -> Object | None:
            found = {"message": ""} | condition(obj, type_)
            same = f"{found.get('status')}/{found.get('reason')}" == expected
            return found if same and containing in found["message"] != other_than else None

        return self.wait(check, f"{type_}={expected} {containing}")["message"]

    def wait_ready(self) -> None:
        self.wait(
            lambda obj: provisioned(obj) and current_status(obj, "Ready") == "True",
            "is provisioned and Ready",
        )

    def wait_applied(self) -> None:
        self.wait(lambda obj: current_status(obj, "InputsApplied") == "True", "has applied its spec")

    def wait_deleted(self) -> None:
        listed = partial(self.tenant.client.list, self.kind, self.tenant.namespace, metadata_only=True)
        self.tenant.wait(lambda: self.name not in map(name_of, listed()), f"{self.name} is deleted")
        if self.kind == TERRAFORM_MACHINE:
            self.tenant.release_machine(self.name)

    def wait_event(self, reason: str, containing: str = "") -> str:
        """Wait for the only event with this reason and this text in its note, and return the note."""
        notes = self.tenant.wait(
            lambda: [
                one["note"] for one in self.tenant.events(self.name, reason) if containing in one["note"]
            ],
            f"{self.name} has a {reason} event",
        )
        assert len(notes) == 1, notes
        return notes[0]

    # Stored data

    def retainable_secrets(self) -> list[Object]:
        """Return the Secrets that Retain keeps: the state, the backups and the inputs."""
        namespace = self.tenant.namespace
        own = {
            names.durable_inputs_secret(self.kind.kind, self.name),
            names.applied_inputs_secret(self.kind.kind, self.name),
        }
        return [
            secret
            for secret in self.tenant.client.list(SECRET, namespace).items
            if self.suffix in labels_of(secret).values() or name_of(secret) in own
        ]
