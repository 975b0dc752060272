"""A test environment on a real API server, for tests that need kubectl, schemas or RBAC. Jobs are still simulated."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime, timedelta
from typing import Any, Self

from tests.support.environment import Harness
from tests.support.fake_server import MANAGER, definitions, documents

from captf_controllers.api.kinds import ALL_KINDS, OWNER_KINDS
from captf_runtime.client import Client, NotFound
from captf_runtime.objects import (
    CLUSTER_ROLE,
    CLUSTER_ROLE_BINDING,
    CONFIG_MAP,
    JOB,
    LEASE,
    NAMESPACE,
    POD,
    ROLE_BINDING,
    SECRET,
    SERVICE_ACCOUNT,
    Kind,
    Object,
    is_deleting,
    name_of,
    namespace_of,
    owner_references,
    uid_of,
)
from captf_runtime.testing.apiserver import ApiServer, ServerSnapshot
from captf_runtime.testing.clock import VirtualClock
from captf_runtime.testing.front.http_server import Response
from captf_runtime.testing.front.server import Call
from captf_runtime.testing.waiting import eventually

#: The seconds for which a snapshot is reused. This is well below every health and drift check interval.
_SNAPSHOT_LIFETIME = 30.0
_COLLECTED_KINDS = (
    *ALL_KINDS,
    *OWNER_KINDS.values(),
    CONFIG_MAP,
    JOB,
    LEASE,
    POD,
    ROLE_BINDING,
    SECRET,
    SERVICE_ACCOUNT,
)


class RealServer(ApiServer):
    """A real API server that serves CAPTF's CRDs and limits the manager to the shipped ClusterRole.

    No Kubernetes controller runs, because the Job controller would overwrite the simulated status of Jobs.

    Attributes:
        rejections: The errors and unknown-field warnings that the server returned to the manager.
        write_count: The number of write requests so far.
    """

    def __init__(self) -> None:
        super().__init__(tls=True, rbac=True, controllers=False, crds=definitions())
        self.rejections: list[str] = []
        self.write_count = 0
        self.objects = self
        # The cached list of each resource. A write to the resource invalidates it.
        self._listed: dict[str, list[Object]] = {}
        self._listing = threading.Lock()

    def _open(self, opened: ExitStack) -> None:
        super()._open(opened)
        (role,) = [obj for obj in documents("config/rbac/manager_role.yaml") if obj["kind"] == "ClusterRole"]
        self._admin.create(CLUSTER_ROLE, role)
        binding = {
            "metadata": {"name": MANAGER},
            "roleRef": {"kind": "ClusterRole", "name": name_of(role)},
            "subjects": [{"kind": "User", "name": MANAGER}],
        }
        self._admin.create(CLUSTER_ROLE_BINDING, binding)
        as_manager = {"Impersonate-User": MANAGER}
        eventually(lambda: self._admin.raw("GET", JOB.path(), headers=as_manager).status == 200)

    def _respond(self, call: Call) -> Response | None:
        response = super()._respond(call)
        if call.request.method != "GET":
            with self._listing:
                self.write_count += 1
                self._listed.pop(call.info.resource, None)
        if response is not None and call.user.name == MANAGER:
            self.rejections += [value for _, value in response.headers if "unknown field" in value]
            if response.status in (400, 403, 422) and b"NamespaceTerminating" not in response.body:
                self.rejections.append(response.body.decode())
        return response

    def client(self, user: str = "admin", **options: Any) -> Client:
        return Client.from_config(kubeconfig=self.kubeconfig(user=user), **options)

    def get(self, kind: Kind, namespace: str, name: str) -> Object | None:
        return next((obj for obj in self.items(kind, namespace) if name_of(obj) == name), None)

    def items(self, kind: Kind, namespace: str = "") -> list[Object]:
        with self._listing:
            if kind.plural not in self._listed:
                try:
                    self._listed[kind.plural] = self._admin.list(kind).items
                except NotFound:  # The CRD was deleted.
                    return []
            found = self._listed[kind.plural]
        return [obj for obj in found if not namespace or namespace_of(obj) in ("", namespace)]

    def step(self) -> None:
        """Simulate garbage collection: delete objects without a remaining owner or in a terminating namespace."""
        content = list(self._content())
        present = {uid_of(obj) for _, obj in content}
        terminating = set(map(name_of, filter(is_deleting, self.items(NAMESPACE))))
        for kind, obj in content:
            owners = {owner.uid for owner in owner_references(obj)}
            if not is_deleting(obj) and (
                namespace_of(obj) in terminating or (owners and not owners & present)
            ):
                self._delete(kind, obj)
                self.step()
                return

    def restore(self, snapshot: ServerSnapshot) -> None:
        super().restore(snapshot)
        self.forget_lists()

    @contextmanager
    def kubernetes_controllers(self) -> Iterator[None]:
        """Run the real garbage collector and namespace controller. No scripted Job may be active meanwhile."""
        self._plane.start_controllers()
        try:
            yield
        finally:
            self._plane.stop_controllers()
            self.forget_lists()

    def wait_until_served(self, *kinds: Kind) -> None:
        """Wait until the server serves the kinds whose CRDs another client has created."""
        for kind in kinds:
            self._wait_served(kind.resource)

    def forget_lists(self) -> None:
        """Drop the cached lists, after the API server has changed objects by itself."""
        self._listed.clear()

    def _content(self) -> Iterator[tuple[Kind, Object]]:
        for kind in _COLLECTED_KINDS:
            yield from ((kind, obj) for obj in self.items(kind) if not namespace_of(obj).startswith("kube-"))

    def _delete(self, kind: Kind, obj: Object) -> None:
        self._admin.delete(kind, name_of(obj), namespace_of(obj), propagation_policy="Background")
        self._listed.pop(kind.plural, None)


class OffsetClock(VirtualClock):
    """A clock that shows the real time, which the server uses for timestamps, plus the time that the test skipped."""

    def __init__(self) -> None:
        super().__init__()
        self._start = self.monotonic()

    def now(self) -> datetime:
        return datetime.now(UTC) + timedelta(seconds=self.monotonic() - self._start)


class ClientReader:
    """A `Reader` that sends a request for each read."""

    def __init__(self, client: Client) -> None:
        self.get, self._client = client.get, client

    def list(self, kind: Kind, namespace: str = "", *, label_selector: str = "") -> list[Object]:
        return self._client.list(kind, namespace, label_selector=label_selector).items


class RealHarness(Harness):
    """A test environment on a real API server. Its time cannot be rewound, so old snapshots are built again."""

    def __init__(self) -> None:
        super().__init__(shipped_role=True)
        self.server = RealServer()
        self._built: dict[tuple[str, ...], tuple[float, ServerSnapshot]] = {}

    def __enter__(self) -> Self:
        super().__enter__()
        self._beginning = self.server.snapshot()
        return self

    def _open_reader(self) -> ClientReader:
        return ClientReader(self.client)

    def reset(self) -> None:
        """Reset the test environment to its initial state."""
        self.server.restore(self._beginning)
        self.clock = OffsetClock()
        self._reset_manager()
        self._setups, self._after_setups = (), self._fingerprint()

    def _fingerprint(self) -> object:
        return self.server.write_count, self.clock.monotonic()

    def _restore_or_build(self, setups: tuple[str, ...], build: Callable[[], object]) -> None:
        stale_at, content = self._built.get(setups, (0.0, None))
        if time.monotonic() < stale_at:
            self.server.restore(content)
        else:
            build()
            self._built[setups] = time.monotonic() + _SNAPSHOT_LIFETIME, self.server.snapshot()
        self._reset_manager()
