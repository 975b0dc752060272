"""A test environment that runs CAPTF's reconcilers against the fake API server, on a virtual clock.

Example::

    with Harness() as harness:
        harness.provisioned("TerraformMachine", "m1")   # Create and apply the machine.
        harness.delete("TerraformMachine", "m1")
        harness.reconcile("TerraformMachine", "m1")     # Start the destroy Job.
        harness.finish_job(harness.running_job("m1"))     # The destroy succeeds.
        harness.settle("TerraformMachine", "m1")

Guarantees:

- Each reconcile is one synchronous call and Jobs end only when the test ends them, so the test controls the order.
- The cache lags only if the test asks for that with ``cache.lag``.
- Every request reaches the server, where the test can read the request log and inject faults.
"""

from __future__ import annotations

import base64
import gzip
import json
import threading
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import cached_property
from typing import Any, Literal, Self

from prometheus_client import generate_latest
from tests.support import state_secrets
from tests.support.fake_server import MANAGER, ValidatingApiServer
from tests.support.informers import LaggingCache

from captf_controllers.api import annotations as keys
from captf_controllers.api import names
from captf_controllers.api.kinds import (
    API_VERSION,
    CLUSTER,
    GROUP,
    MACHINE,
    MACHINE_POOL,
    OWNER_KINDS,
    TERRAFORM_CLUSTER_IDENTITY,
    WORKLOAD_KINDS,
)
from captf_controllers.api.owner import Owner
from captf_controllers.controllers.setup import ADAPTERS
from captf_controllers.jobs.slots import JobSlots
from captf_controllers.metrics import Metrics
from captf_controllers.reconcile.environment import Environment, Options
from captf_controllers.reconcile.reconciler import WorkloadReconciler
from captf_controllers.state.protection import discard, is_held, release_if_orphaned
from captf_controllers.state.reader import StateCache
from captf_runtime import log
from captf_runtime.client.errors import AlreadyExists, NotFound
from captf_runtime.controller import Context, Request, Result
from captf_runtime.election import Fence
from captf_runtime.objects import (
    JOB,
    LEASE,
    NAMESPACE,
    POD,
    SECRET,
    Kind,
    Object,
    annotations_of,
    format_time,
    labels_of,
    name_of,
    namespace_of,
    uid_of,
)
from captf_runtime.testing.clock import VirtualClock
from captf_runtime.testing.fake import ServerSnapshot
from captf_runtime.testing.front.request_log import LoggedRequest

TEAM = "team-a"
OPERATOR = "captf-system"
IDENTITY = "cloud"
IMAGE = "example.com/modules/x:v1"
DIGEST = "sha256:" + "a" * 64
RUNNER_IMAGE = "example.com/captf/manager:v1"
FOREIGN_FINALIZER = "tests.example.com/keep"
KINDS: dict[str, Kind] = {kind.kind: kind for kind in WORKLOAD_KINDS}

Outcome = Literal[
    "succeeded",
    "failed",
    "deadline",
    "interrupted",
    "no-result",
    "image-layout",
    "pull-failed",
    "blocked",
    "plan-changed",
]

HEALTHY = {"state": "running", "healthy": True, "message": None, "reasons": []}
OUTPUTS: dict[str, dict[str, Any]] = {
    "TerraformCluster": {
        "control_plane_endpoint": {"host": "api.example.com", "port": 6443},
        "failure_domains": [],
        "exports": {"network_id": "net-1"},
        "health": HEALTHY,
    },
    "TerraformMachine": {
        "provider_id": "noop:///m1",
        "addresses": [],
        "failure_domain": None,
        "interruptible": False,
        "health": HEALTHY,
    },
    "TerraformMachinePool": {
        "provider_id": "noop:///pool",
        "provider_id_list": ["noop:///pool/0"],
        "replicas": 1,
        "instances": [],
        "health": HEALTHY,
    },
}


class Crash(BaseException):
    """Simulates a killed manager. It is a ``BaseException`` so that the controller cannot handle it."""


class WriteWatch:
    """A client observer that runs a callback right after the API server has committed each write of the manager.

    The callback ``after`` receives the number of the write, starting at 1, and runs in the writing thread. It may
    change objects in the middle of the reconcile, or raise ``Crash``.
    """

    def __init__(self) -> None:
        self.count = 0
        self.after: Callable[[int], object] | None = None

    def request(self, *, method: str, verb: str, host: str, code: str, seconds: float) -> None:
        """Count a successful write and run the callback."""
        if method == "GET" or not code.startswith("2"):
            return
        self.count += 1
        if self.after is not None:
            self.after(self.count)

    def retry(self, *, verb: str, host: str, code: str) -> None:
        """Ignore retries, because ``request`` reports every committed write."""

    def watch(self, after: Callable[[int], object] | None) -> None:
        """Reset the counter and call ``after`` for each later write. None removes the callback."""
        self.count, self.after = 0, after


class SkippingClock:
    """The manager's view of the virtual clock. A wait advances the clock and returns immediately."""

    def __init__(self, clock: VirtualClock) -> None:
        self._clock = clock

    def now(self) -> datetime:
        return self._clock.now()

    def monotonic(self) -> float:
        return self._clock.monotonic()

    def wait(self, event: threading.Event, timeout: float | None) -> bool:
        if timeout is not None and not event.is_set():
            self._clock.advance(timeout)
        return event.is_set()

    def wait_condition(self, condition: threading.Condition, timeout: float | None) -> None:
        self._clock.advance(timeout or 0.0)

    def sleep(self, seconds: float, stop: threading.Event | None = None) -> bool:
        return self.wait(stop if stop is not None else threading.Event(), seconds)


class EventLog:
    """An event recorder that keeps all events in a list, in order."""

    def __init__(self) -> None:
        self.events: list[dict[str, Any]] = []

    def emit(
        self,
        obj: Object,
        type: str,
        reason: str,
        action: str,
        note: str,
        *,
        related: Object | None = None,
        important: bool = False,
    ) -> None:
        self.events.append(
            {
                "kind": obj.get("kind"),
                "namespace": namespace_of(obj),
                "name": name_of(obj),
                "uid": uid_of(obj),
                "type": type,
                "reason": reason,
                "action": action,
                "note": note,
                "related": name_of(related) if related is not None else "",
            }
        )

    def reasons(self, name: str | None = None) -> list[str]:
        """Return the reasons of the events of the named object, or of all objects, in order."""
        return [event["reason"] for event in self.events if name is None or event["name"] == name]

    def of(self, reason: str, name: str | None = None) -> list[dict[str, Any]]:
        """Return the events with this reason, optionally only those of the named object."""
        return [
            event
            for event in self.events
            if event["reason"] == reason and (name is None or event["name"] == name)
        ]


@dataclass(frozen=True)
class Checkpoint:
    """A snapshot of the API server's objects and of the time, which ``Harness.rewind`` restores."""

    content: ServerSnapshot
    now: datetime


class Harness:
    """A fake API server with CAPTF's CRDs, and a reconciler for each kind.

    Args:
        options: Overrides for the reconcilers' ``Options``, such as ``state_backups=0``.
        controllers: Run the garbage collector and the namespace controller in the background. Without this, they run
            only when the test calls ``step``.
        shipped_role: Limit the manager to the permissions of the shipped ClusterRole.
        clock: The clock of the server and the reconcilers. The default is a new virtual clock.
        seed: The seed for UIDs. With a seed, the same UIDs are generated after each ``rewind``.
    """

    def __init__(
        self,
        *,
        controllers: bool = False,
        shipped_role: bool = False,
        clock: VirtualClock | None = None,
        seed: int | None = None,
        **options: Any,
    ) -> None:
        self.clock = clock if clock is not None else VirtualClock()
        self.server = ValidatingApiServer(clock=self.clock, controllers=controllers, seed=seed)
        #: The user that the manager authenticates as. With the shipped role, a fault can match this user alone.
        self.manager_user = MANAGER if shipped_role else "admin"
        self._initial_options = options
        self._options = dict(options)
        self._stack = ExitStack()
        self._stop = threading.Event()
        self._cached_setups: dict[str, Checkpoint] = {}

    def __enter__(self) -> Self:
        self._stack.enter_context(self.server)
        self.client = self._stack.enter_context(self.server.client())
        self.write_watch = WriteWatch()
        #: The manager's client. Its user agent identifies it in faults and in the request log.
        self.manager_client = self._stack.enter_context(
            self.server.client(self.manager_user, user_agent="captf-manager", observer=self.write_watch)
        )
        self.restart()
        for namespace in (TEAM, OPERATOR):
            self.create(NAMESPACE, {"metadata": {"name": namespace}})
        self.add_identity()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._stack.close()

    def restart(self, **options: Any) -> None:
        """Simulate a restart of the manager with these options. It loses everything that it held in memory."""
        self._options.update(options)
        self.events = getattr(self, "events", None) or EventLog()
        self.cache = LaggingCache(self.server, self.clock)
        for cached in ("env", "reconcilers"):
            vars(self).pop(cached, None)

    @cached_property
    def env(self) -> Environment:
        """The reconcilers' dependencies. They are created lazily, because most managers are replaced before any use."""
        return Environment(
            api=self.manager_client,
            cache=self.cache,
            recorder=self.events,  # type: ignore[arg-type]
            metrics=Metrics(),
            clock=SkippingClock(self.clock),
            options=Options(runner_image=RUNNER_IMAGE, **self._options),
            slots=JobSlots(self.clock),
            states=StateCache(),
            version_lookup=lambda read: self.cache.lookup_versions(read),
        )

    @property
    def metrics(self) -> Metrics:
        return self.env.metrics

    @cached_property
    def reconcilers(self) -> dict[str, WorkloadReconciler]:
        return {kind.kind: WorkloadReconciler(self.env, adapter()) for kind, adapter in ADAPTERS.items()}

    def checkpoint(self) -> Checkpoint:
        """Save the server's objects and the time for ``rewind``."""
        return Checkpoint(self.server.snapshot(), self.clock.now())

    def rewind(self, checkpoint: Checkpoint) -> None:
        """Restore a checkpoint, restart the manager, and clear the faults, the request log and the events."""
        self.server.restore(checkpoint.content)
        self.clock.set(checkpoint.now)
        self._reset_manager()

    def _reset_manager(self) -> None:
        self.server.faults.clear()
        self._options = dict(self._initial_options)
        self.events.events.clear()
        self.write_watch.watch(None)
        self.restart()
        self.forget_requests()

    def cached_setup(self, name: str, build: Callable[[], object]) -> None:
        """Run ``build`` and save the result under ``name``. A later call with that name restores the saved result.

        The test environment must be in the same state before each call with a given name.
        """
        if name not in self._cached_setups:
            build()
            self._cached_setups[name] = self.checkpoint()
        self.rewind(self._cached_setups[name])

    # Reconciles

    def reconcile(self, kind: str, name: str, namespace: str = TEAM) -> float:
        """Reconcile the object once and return the requeue delay in seconds, or 0 for none. Errors propagate."""
        return self.reconcile_result(kind, name, namespace).requeue_after

    def reconcile_result(self, kind: str, name: str, namespace: str = TEAM) -> Result:
        ctx = Context(
            stop=self._stop,
            fence=Fence.open(),
            clock=SkippingClock(self.clock),
            logger=log.get_logger("tests.support.environment"),
        )
        return self.reconcilers[kind].reconcile(ctx, Request(namespace, name)) or Result()

    def settle(self, kind: str, name: str, namespace: str = TEAM, *, limit: int = 12) -> float:
        """Reconcile until a reconcile leaves the object unchanged, and return the last requeue delay.

        This simulates the watch events that the controller's own writes cause. It fails if the object keeps changing.
        """
        for _ in range(limit):
            before = self.find(kind, name, namespace)
            if before is None:
                return 0.0
            requeue = self.reconcile(kind, name, namespace)
            after = self.find(kind, name, namespace)
            if after is None or _version(before) == _version(after):
                return requeue
        raise AssertionError(f"{kind} {name} still changes after {limit} reconciles")

    def step(self) -> None:
        """Run the garbage collector and the namespace controller, and release orphaned Secrets, until all are idle."""
        self.server.step()
        held = filter(is_held, self.cache.list(SECRET))
        if [item for item in held if not release_if_orphaned(self.client, self.cache, item, self.clock)]:
            self.server.step()

    def advance(self, seconds: float) -> None:
        self.clock.advance(seconds)

    # Objects

    def create(self, kind: Kind, obj: Object, namespace: str = "") -> Object:
        obj = {"apiVersion": kind.api_version, "kind": kind.kind, **obj}
        if namespace:
            obj["metadata"] = {**obj["metadata"], "namespace": namespace}
        return self.client.create(kind, obj, namespace or obj["metadata"].get("namespace", ""))

    def get(self, kind: str, name: str, namespace: str = TEAM) -> Object:
        return self.client.get(KINDS[kind], name, namespace)

    def find(self, kind: str, name: str, namespace: str = TEAM) -> Object | None:
        try:
            return self.get(kind, name, namespace)
        except NotFound:
            return None

    def exists(self, kind: Kind, name: str, namespace: str = TEAM) -> bool:
        try:
            self.client.get(kind, name, namespace, metadata_only=True)
        except NotFound:
            return False
        return True

    def patch(self, kind: str, name: str, patch: Object, namespace: str = TEAM, **more: Any) -> Object:
        return self.client.patch(KINDS[kind], name, patch, namespace, **more)

    def annotate(self, kind: str, name: str, **annotations: str | None) -> None:
        """Set ``captf.io`` annotations by short name (``restore_state="7"``). None removes an annotation."""
        values = {f"captf.io/{key.replace('_', '-')}": value for key, value in annotations.items()}
        self.patch(kind, name, {"metadata": {"annotations": values}})

    def delete(self, kind: str, name: str, namespace: str = TEAM, policy: str = "Background") -> None:
        self.client.delete(KINDS[kind], name, namespace, propagation_policy=policy)  # type: ignore[arg-type]

    def keep(self, kind: str, name: str) -> None:
        """Add a second finalizer, so that the object can still be read after CAPTF has removed its own."""
        current = self.get(kind, name)["metadata"].get("finalizers", [])
        self.patch(kind, name, {"metadata": {"finalizers": [*current, FOREIGN_FINALIZER]}})

    def released(self, kind: str, name: str) -> bool:
        """Return whether CAPTF's finalizer is removed or the object no longer exists."""
        obj = self.find(kind, name)
        return obj is None or not any(
            finalizer.endswith(GROUP) for finalizer in obj["metadata"].get("finalizers", [])
        )

    def condition(self, kind: str, name: str, type_: str) -> Object:
        obj = self.get(kind, name)
        conditions = (obj.get("status") or {}).get("conditions") or []
        return next((item for item in conditions if item["type"] == type_), {})

    def status_and_reason(self, kind: str, name: str, type_: str) -> str:
        """Return a condition as ``Status/Reason``, or an empty string if it is not set."""
        found = self.condition(kind, name, type_)
        return f"{found['status']}/{found['reason']}" if found else ""

    def add_identity(self, name: str = IDENTITY, **spec: Any) -> None:
        self.create(SECRET, secret(f"{name}-credentials", {"TOKEN": "t0p-s3cret"}), OPERATOR)
        self.create(
            TERRAFORM_CLUSTER_IDENTITY,
            {
                "metadata": {"name": name},
                "spec": {
                    "secretRef": {"name": f"{name}-credentials", "namespace": OPERATOR},
                    "allowedNamespaces": {"selector": {}},
                    **spec,
                },
            },
        )

    def lose_credentials(self) -> None:
        """Delete the identity's Secret and its mirror, which a destroy would otherwise fall back to."""
        discard(self.client, OPERATOR, f"{IDENTITY}-credentials")
        discard(self.client, TEAM, names.credential_mirror(IDENTITY))

    def add(
        self, kind: str, name: str, *, cluster: str = "prod", namespace: str = TEAM, **spec: Any
    ) -> Object:
        """Create an object with the owners that Cluster API would give it."""
        owner = self._owner(kind, name, cluster, namespace)
        reference = {
            "apiVersion": OWNER_KINDS[kind].api_version,
            "kind": OWNER_KINDS[kind].kind,
            "name": name_of(owner),
            "uid": uid_of(owner),
        }
        if kind == "TerraformCluster":
            spec.setdefault("identityRef", {"name": IDENTITY})
        return self.create(
            KINDS[kind],
            {
                "metadata": {
                    "name": name,
                    "labels": {"cluster.x-k8s.io/cluster-name": cluster},
                    "ownerReferences": [reference],
                },
                "spec": {"source": {"image": IMAGE}, **spec},
            },
            namespace,
        )

    def _owner(self, kind: str, name: str, cluster: str, namespace: str) -> Object:
        capi = self._cluster(cluster, namespace)
        if kind == "TerraformCluster":
            return capi
        bootstrap = f"{name}-bootstrap"
        self._ensure(SECRET, secret(bootstrap, {"value": "#cloud-config\n"}), namespace)
        infra = {"apiGroup": GROUP, "kind": kind, "name": name}
        labels = {"cluster.x-k8s.io/cluster-name": cluster}
        if kind == "TerraformMachine":
            owner: Object = {
                "metadata": {"name": name, "labels": labels},
                "spec": {
                    "clusterName": cluster,
                    "bootstrap": {"dataSecretName": bootstrap},
                    "infrastructureRef": infra,
                },
            }
            return self._ensure(MACHINE, owner, namespace)
        owner = {
            "metadata": {"name": name, "labels": labels},
            "spec": {
                "clusterName": cluster,
                "template": {
                    "spec": {
                        "clusterName": cluster,
                        "bootstrap": {"dataSecretName": bootstrap},
                        "infrastructureRef": infra,
                    }
                },
            },
        }
        return self._ensure(MACHINE_POOL, owner, namespace)

    def _cluster(self, name: str, namespace: str) -> Object:
        """Create the Cluster if necessary, and mark its infrastructure as provisioned."""
        obj = {
            "metadata": {"name": name},
            "spec": {"infrastructureRef": {"apiGroup": GROUP, "kind": "TerraformCluster", "name": name}},
        }
        found = self._ensure(CLUSTER, obj, namespace)
        if not (found.get("status") or {}).get("initialization"):
            found = self.client.patch(
                CLUSTER,
                name,
                {"status": {"initialization": {"infrastructureProvisioned": True}}},
                namespace,
                subresource="status",
            )
        return found

    def _ensure(self, kind: Kind, obj: Object, namespace: str) -> Object:
        try:
            return self.create(kind, obj, namespace)
        except AlreadyExists:
            return self.client.get(kind, name_of(obj), namespace)

    def ensure_cluster(self, cluster: str = "prod") -> None:
        """Provision the TerraformCluster that machines and pools depend on, unless it exists."""
        if self.find("TerraformCluster", cluster) is None:
            self.add("TerraformCluster", cluster)
            self.provision("TerraformCluster", cluster)

    # Jobs

    def jobs(self, name: str | None = None, *, op: str | None = None, namespace: str = TEAM) -> list[Object]:
        """Return the Jobs of the named object, or of all objects, oldest first."""
        items = self.client.list(JOB, namespace).items
        found = [
            item
            for item in items
            if (
                name is None
                or labels_of(item).get("captf.infrastructure.cluster.x-k8s.io/owner-name") == name
            )
            and (op is None or labels_of(item).get("captf.infrastructure.cluster.x-k8s.io/op") == op)
        ]
        return sorted(found, key=lambda item: item["metadata"]["creationTimestamp"])

    def running_job(self, name: str, *, op: str | None = None) -> Object:
        """Return the object's unfinished Job. Fail unless there is exactly one."""
        running = [job for job in self.jobs(name, op=op) if not _finished(job)]
        assert len(running) == 1, f"expected one running Job of {name}, found {list(map(name_of, running))}"
        return running[0]

    def start_pod(self, job: Object, *, phase: str = "Running") -> Object:
        """Create the Job's pod as the Job controller would. For an apply, also record that the apply has started."""
        namespace = namespace_of(job)
        template = job["spec"]["template"]
        pod = self.create(
            POD,
            {
                "metadata": {
                    "name": f"{name_of(job)}-x7k2p",
                    "labels": {**template["metadata"]["labels"], "job-name": name_of(job)},
                    "ownerReferences": [
                        {
                            "apiVersion": "batch/v1",
                            "kind": "Job",
                            "name": name_of(job),
                            "uid": uid_of(job),
                            "controller": True,
                        }
                    ],
                },
                "spec": template["spec"],
            },
            namespace,
        )
        image = template["spec"]["containers"][0]["image"]
        status = {
            "phase": phase,
            "containerStatuses": [
                {
                    "name": "source",
                    "image": image,
                    "imageID": f"{image.partition('@')[0].rpartition(':')[0] or image}@{DIGEST}",
                    "ready": phase == "Running",
                    "restartCount": 0,
                    "state": {"running": {"startedAt": format_time(self.clock.now())}},
                }
            ],
        }
        self.client.patch(POD, name_of(pod), {"status": status}, namespace, subresource="status")
        self.client.patch(
            JOB,
            name_of(job),
            {"status": {"active": 1, "startTime": format_time(self.clock.now())}},
            namespace,
            subresource="status",
        )
        self.record_progress(job, since=format_time(self.clock.now()))
        return self.client.get(POD, name_of(pod), namespace)

    def record_progress(self, job: Object, **progress: Any) -> None:
        """Record the progress of an apply on the durable inputs Secret, as the runner does."""
        if not job["metadata"].get("ownerReferences"):
            return
        owner = job["metadata"]["ownerReferences"][0]
        record = names.durable_inputs_secret(owner["kind"], owner["name"])
        found = self.server.objects.get(SECRET, namespace_of(job), record)
        if found is None or annotations_of(found).get(keys.JOB) != name_of(job):
            return
        annotations = {keys.APPLY_PROGRESS: json.dumps({"job": name_of(job), **progress})}
        self.client.patch(SECRET, record, {"metadata": {"annotations": annotations}}, namespace_of(job))

    def finish_job(
        self,
        job: Object,
        outcome: Outcome = "succeeded",
        *,
        tail: str = "Error: boom",
        steps: tuple[str, ...] = ("init", "validate", "apply"),
        state: Mapping[str, Any] | Literal["keep"] | None = "keep",
        resources: int = 1,
        serial: int | None = None,
        plan: Mapping[str, Any] | None = None,
        drift: Mapping[str, Any] | None = None,
    ) -> None:
        """End a Job as the runner and the Job controller would.

        A successful apply writes a state with the outputs in ``state`` and with ``resources`` resources. A successful
        destroy empties the state.
        """
        namespace, name = namespace_of(job), name_of(job)
        op = labels_of(job)["captf.infrastructure.cluster.x-k8s.io/op"]
        pod_name = f"{name}-x7k2p"
        if not self.exists(POD, pod_name, namespace):
            self.start_pod(job)
        if outcome == "succeeded":
            self._write_state(job, op, state, resources, serial)
        message = self._result(op, outcome, tail, steps, plan, drift)
        now = format_time(self.clock.now())
        if "apply" not in steps:
            self.record_progress(job)
        elif outcome != "no-result":
            self.record_progress(job, since=now, ended=True)
        succeeded = outcome == "succeeded"
        exit_code = 0 if succeeded else 1
        pod = self.client.get(POD, pod_name, namespace)
        statuses = pod["status"]["containerStatuses"]
        statuses[0]["ready"] = False
        statuses[0]["state"] = {
            "terminated": {
                "exitCode": exit_code,
                "reason": "Completed" if succeeded else "Error",
                "message": message,
                "startedAt": now,
                "finishedAt": now,
            }
        }
        if outcome == "pull-failed":
            statuses[0]["state"] = {"waiting": {"reason": "ImagePullBackOff"}}
        self.client.patch(
            POD,
            pod_name,
            {"status": {"phase": "Succeeded" if succeeded else "Failed", "containerStatuses": statuses}},
            namespace,
            subresource="status",
        )
        self.end_job(job, succeeded=succeeded, deadline=outcome in ("deadline", "pull-failed"))

    def end_job(self, job: Object, *, succeeded: bool, deadline: bool = False) -> None:
        """Set the Job's terminal condition."""
        now = format_time(self.clock.now())
        terminal = {
            "type": "Complete" if succeeded else "Failed",
            "status": "True",
            "lastProbeTime": now,
            "lastTransitionTime": now,
        }
        if not succeeded:
            terminal["reason"] = "DeadlineExceeded" if deadline else "BackoffLimitExceeded"
        decided = terminal | {"type": "SuccessCriteriaMet" if succeeded else "FailureTarget"}
        status: Object = {"active": None, "conditions": [decided, terminal]}
        status["succeeded" if succeeded else "failed"] = 1
        if succeeded:
            status["completionTime"] = now
        self.client.patch(JOB, name_of(job), {"status": status}, namespace_of(job), subresource="status")

    @staticmethod
    def _result(
        op: str,
        outcome: Outcome,
        tail: str,
        steps: tuple[str, ...],
        plan: Mapping[str, Any] | None,
        drift: Mapping[str, Any] | None,
    ) -> str:
        if outcome in ("no-result", "pull-failed"):
            return ""
        document: dict[str, Any] = {
            "version": 1,
            "op": op,
            "image": {"ref": IMAGE},
            "runtime": {"version": "1.11.4"},
            "steps": [
                {
                    "name": step if step != "apply" else op,
                    "seconds": 0.5,
                    "exit": 0 if outcome == "succeeded" else 1,
                }
                for step in steps
            ],
        }
        if plan is not None:
            document["plan"] = plan
        if drift is not None:
            document["drift"] = {"detected": True, **drift}
        if outcome == "succeeded":
            document["changes"] = {"add": 1, "change": 0, "destroy": 0, "import": 0}
        else:
            kind = {
                "failed": "step",
                "deadline": "interrupted",
                "interrupted": "interrupted",
                "image-layout": "image-layout",
                "blocked": "blocked",
                "plan-changed": "plan-changed",
            }[outcome]
            step = op if steps[-1] == "apply" else steps[-1]
            document["error"] = {"kind": kind, "step": step, "tail": tail, "resources": []}
        return json.dumps(document)

    def _write_state(
        self,
        job: Object,
        op: str,
        outputs: Mapping[str, Any] | Literal["keep"] | None,
        resources: int,
        serial: int | None,
    ) -> None:
        owner = job["metadata"]["ownerReferences"][0]
        kind, name = owner["kind"], owner["name"]
        cluster = labels_of(job).get("cluster.x-k8s.io/cluster-name", "")
        namespace = namespace_of(job)
        if op == "apply":
            values = OUTPUTS[kind] if outputs == "keep" or outputs is None else outputs
            self.write_state(
                kind,
                name,
                outputs=values,
                resources=resources,
                cluster=cluster,
                namespace=namespace,
                serial=serial,
            )
        elif op == "destroy":
            self.write_state(
                kind, name, outputs={}, resources=0, cluster=cluster, namespace=namespace, serial=serial
            )
        elif op == "restore":
            self._push_backup(job, kind, name, namespace)

    def write_state(
        self,
        kind: str,
        name: str,
        *,
        outputs: Mapping[str, Any] | None = None,
        resources: int = 1,
        cluster: str = "prod",
        namespace: str = TEAM,
        serial: int | None = None,
        payload: bytes | None = None,
    ) -> None:
        """Write the state Secret as Terraform's backend does. An existing Secret keeps its metadata."""
        suffix = names.state_suffix(namespace, kind, name)
        if serial is None:
            serial = self.serial(kind, name, namespace) + 1
        content = payload
        if content is None:
            content = state_secrets.payload(
                state_secrets.document(serial=serial, outputs=outputs or {}, resources=resources)
            )
        made = state_secrets.secret(
            names.state_secret(suffix),
            content,
            suffix=suffix,
            namespace=namespace,
            labels=names.state_labels(kind, name, cluster),
        )
        try:
            self.client.create(SECRET, made, namespace)
        except AlreadyExists:
            self.client.patch(SECRET, name_of(made), {"data": made["data"]}, namespace)

    def serial(self, kind: str, name: str, namespace: str = TEAM) -> int:
        """Return the serial of the stored state, or 0 if there is no readable state."""
        suffix = names.state_suffix(namespace, kind, name)
        try:
            found = self.client.get(SECRET, names.state_secret(suffix), namespace)
        except NotFound:
            return 0
        data = base64.b64decode(found.get("data", {}).get("tfstate", ""))
        try:
            return int(json.loads(gzip.decompress(data))["serial"])
        except (OSError, EOFError, ValueError, KeyError):
            return 0

    def _push_backup(self, job: Object, kind: str, name: str, namespace: str) -> None:
        serial = annotations_of(job)[keys.RESTORE_SERIAL]
        suffix = names.state_suffix(namespace, kind, name)
        backup = self.client.get(SECRET, names.state_backup(suffix, int(serial)), namespace)
        self.write_state(kind, name, payload=base64.b64decode(backup["data"]["tfstate"]), namespace=namespace)

    def provision(self, kind: str, name: str) -> None:
        """Start the first apply of an existing object and let it succeed."""
        self.settle(kind, name)
        self.finish_job(self.running_job(name, op="apply"))
        self.settle(kind, name)

    def provisioned(self, kind: str, name: str, **spec: Any) -> Object:
        """Create and apply an object, and return it once it is Ready."""
        if kind != "TerraformCluster":
            self.ensure_cluster()
        self.add(kind, name, **({"cluster": name} if kind == "TerraformCluster" else {}), **spec)
        self.provision(kind, name)
        return self.get(kind, name)

    # Inspection and other setup

    def state_secrets(self, kind: str, name: str, namespace: str = TEAM) -> list[Object]:
        suffix = names.state_suffix(namespace, kind, name)
        return self.client.list(SECRET, namespace, label_selector=names.state_selector(suffix)).items

    def backups(self, kind: str, name: str, namespace: str = TEAM) -> list[Object]:
        suffix = names.state_suffix(namespace, kind, name)
        return self.client.list(SECRET, namespace, label_selector=names.backup_selector(suffix)).items

    def leases(self, namespace: str = TEAM) -> list[str]:
        return [name_of(item) for item in self.client.list(LEASE, namespace).items]

    def hold_run_lease(
        self,
        kind: str,
        name: str,
        holder: str,
        *,
        owner_kind: str = "",
        cluster: str = "",
        op: str = "destroy",
    ) -> None:
        """Create the object's run lease as if ``holder`` had just acquired it."""
        suffix = names.state_suffix(TEAM, kind, name)
        self._hold_lease(names.run_lease(suffix), "run", holder, owner_kind or kind, name, cluster, op)

    def hold_write_lease(self, cluster: str, holder: str, *, op: str = "apply") -> None:
        """Create the cluster's write lease as if ``holder`` had just acquired it."""
        lease = names.cluster_lease(TEAM, cluster)
        self._hold_lease(lease, "cluster", holder, "TerraformCluster", cluster, cluster, op)

    def _hold_lease(
        self, lease: str, which: str, holder: str, owner_kind: str, owner: str, cluster: str, op: str
    ) -> None:
        of_cluster = {"cluster.x-k8s.io/cluster-name": cluster} if cluster else {}
        self.create(
            LEASE,
            {
                "metadata": {
                    "name": lease,
                    "labels": {
                        "captf.io/lease": which,
                        "captf.io/managed": "true",
                        **names.owner_labels(owner_kind, owner),
                        **of_cluster,
                    },
                    "annotations": {
                        "captf.io/lease-op": op,
                        "captf.io/lease-acquired-at": format_time(self.clock.now()),
                    },
                },
                "spec": {"holderIdentity": holder, "leaseDurationSeconds": 4500},
            },
            TEAM,
        )

    def add_job(self, name: str, **job_labels: str) -> Object:
        """Create a running Job that no reconciler started."""
        template = {
            "metadata": {"labels": job_labels},
            "spec": {"restartPolicy": "Never", "containers": [{"name": "source", "image": IMAGE}]},
        }
        job = {"metadata": {"name": name, "labels": job_labels}, "spec": {"template": template}}
        return self.create(JOB, job, TEAM)

    def take_slot(self, job: str) -> None:
        """Occupy a Job slot by reporting a running Job of another object, as the informers would."""
        owner = {"apiVersion": API_VERSION, "kind": "TerraformMachine", "name": job, "uid": "uid-of-another"}
        self.env.slots.owner_seen(Owner(owner["kind"], TEAM, owner["name"], owner["uid"]))
        metadata = {"name": job, "namespace": TEAM, "ownerReferences": [{**owner, "controller": True}]}
        self.env.slots.job_seen({"metadata": metadata})

    def scrape(self) -> str:
        """Return the manager's metrics in the Prometheus text format."""
        return b"".join((generate_latest(self.metrics.registry), *self.metrics.gauges())).decode()

    def forget_requests(self) -> None:
        """Clear the server's request log."""
        self.server.requests.clear()

    def created(self, resource: str) -> list[str]:
        """Return ``resource: status code`` for each create request for this resource."""
        made = self.server.requests.select(verb="create", resource=resource)
        return [f"{entry.resource}: {entry.code}" for entry in made]

    def requests(self) -> list[LoggedRequest]:
        """Return the manager's requests to the API server. Cached reads send no request."""
        return [entry for entry in self.server.requests if "captf-manager" in entry.user_agent]

    def writes(self, since: int = 0) -> list[str]:
        """Return the manager's write requests as ``verb resource/name``."""
        return [
            f"{entry.verb} {entry.resource}/{entry.name}"
            for entry in list(self.server.requests)[since:]
            if entry.verb not in ("get", "list", "watch")
            and "captf-manager" in getattr(entry, "user_agent", "")
        ]


def secret(name: str, data: Mapping[str, str]) -> Object:
    encoded = {key: base64.b64encode(value.encode()).decode() for key, value in data.items()}
    return {"metadata": {"name": name}, "data": encoded}


def seconds(value: float) -> timedelta:
    return timedelta(seconds=value)


def _version(obj: Object) -> str:
    return str(obj["metadata"]["resourceVersion"])


def _finished(job: Object) -> bool:
    conditions = (job.get("status") or {}).get("conditions") or []
    return any(item["type"] in ("Complete", "Failed") and item["status"] == "True" for item in conditions)
