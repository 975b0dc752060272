"""Simulates Cluster API and the nodes for the fleet benchmark."""

from __future__ import annotations

import json
import re
import time
from base64 import b64decode
from collections import Counter, deque
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime
from itertools import count, product

from tenacity import retry, retry_if_exception_type, stop_after_attempt, wait_fixed
from tests.support import state_secrets
from tests.support.environment import DIGEST, OUTPUTS
from tests.support.pool_machines import pool_outputs

from captf_controllers.api import labels, names, reasons
from captf_controllers.api.kinds import (
    CLUSTER,
    MACHINE,
    TERRAFORM_CLUSTER,
    TERRAFORM_MACHINE,
    TERRAFORM_MACHINE_POOL,
)
from captf_controllers.localenv import manifests
from captf_controllers.runner.protocol.result import Drift, Step, encode_result
from captf_controllers.runner.protocol.result import Result as JobResult
from captf_runtime import Client, Context, Controller, Object, Request, Result
from captf_runtime.cache import Added, Deleted, Event
from captf_runtime.client import AlreadyExists, ApiError, NotFound
from captf_runtime.objects import JOB, LEASE, NAMESPACE, POD, SECRET, Kind, ObjectKey, format_time, labels_of
from captf_runtime.testing.running_manager import RunningManager
from captf_runtime.testing.waiting import eventually
from hack.bench.fleet.meter import Meter

#: The status updates of a Job whose pod starts, runs and exits, each with the seconds until the next one.
PROGRESS = (({"active": 1, "ready": 0}, 3), ({"ready": 1}, 10), ({"ready": 0}, 1), ({"active": 0}, 0.1))
_DESTROYED_STATE = state_secrets.payload(state_secrets.document(serial=2, resources=0))
_SERIALS = count(1)

with_retries = retry(
    retry=retry_if_exception_type(ApiError), stop=stop_after_attempt(10), wait=wait_fixed(2), reraise=True
)


@with_retries
def create(client: Client, kind: Kind, obj: Object) -> Object:
    """Create an object, or return it if an earlier attempt already created it."""
    with suppress(AlreadyExists):
        return client.create(kind, obj)
    return client.get(kind, obj["metadata"]["name"], obj["metadata"].get("namespace", ""))


def applied_state(kind: str, name: str) -> bytes:
    """Return the compressed state after an object's apply. Each machine has its own provider ID, as real ones do."""
    own = {"provider_id": f"noop:///{name}"} if kind == TERRAFORM_MACHINE.kind else {}
    return state_secrets.payload(state_secrets.document(outputs=OUTPUTS[kind] | own, resources=5))


def _applied_pool_state(client: Client, job: Object) -> bytes:
    """Return the compressed state after an apply that has created exactly the members in its inputs."""
    name, namespace = names.per_run_secret(job["metadata"]["name"]), job["metadata"]["namespace"]
    secret = eventually(lambda: client.get(SECRET, name, namespace))  # The manager creates it after the Job.
    members = json.loads(b64decode(secret["data"]["terraform.tfvars.json"]))["captf_members"]
    return state_secrets.payload(state_secrets.document(serial=next(_SERIALS), outputs=pool_outputs(members)))


def end_job(client: Client, job: Object) -> None:
    """Simulate a successful Job: write the objects that the Job controller, the kubelet and Terraform would write."""
    metadata, template = job["metadata"], job["spec"]["template"]
    namespace, name, owner = metadata["namespace"], metadata["name"], metadata["ownerReferences"][0]
    op, now = labels_of(job)[labels.OP], format_time(datetime.now(UTC))
    suffix, applied = names.state_suffix(namespace, owner["kind"], owner["name"]), op == "apply"
    is_pool = owner["kind"] == TERRAFORM_MACHINE_POOL.kind
    payload = _DESTROYED_STATE
    if applied:
        payload = _applied_pool_state(client, job) if is_pool else applied_state(owner["kind"], owner["name"])
    state = state_secrets.secret(
        names.state_secret(suffix),
        payload,
        suffix=suffix,
        namespace=namespace,
        labels=names.state_labels(owner["kind"], owner["name"], labels_of(job)[labels.CLUSTER_NAME]),
    )
    if applied:
        lock = {"name": names.state_lock_lease(suffix), "namespace": namespace, "labels": labels_of(state)}
        create(client, LEASE, {"metadata": lock})
        create(client, SECRET, state)
    if op == "destroy" or (applied and is_pool):
        client.patch(SECRET, names.state_secret(suffix), {"data": state["data"]}, namespace)

    image = template["spec"]["containers"][0]["image"]
    container = {"name": "source", "image": image}
    of_job = {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "name": name,
        "uid": metadata["uid"],
        "controller": True,
    }
    pod = template["metadata"] | {
        "name": f"{name}-x7k2p",
        "namespace": namespace,
        "ownerReferences": [of_job],
    }
    account = {
        "serviceAccountName": template["spec"]["serviceAccountName"],
        "automountServiceAccountToken": False,
    }
    create(client, POD, {"metadata": pod, "spec": {"containers": [container], **account}})
    result = JobResult(steps=[Step(op, 0, 1)], drift=Drift() if op == "drift" else None)
    ended = {"exitCode": 0, "message": encode_result(result).decode(), "startedAt": now, "finishedAt": now}
    container |= {"imageID": f"{re.split('[:@]', image)[0]}@{DIGEST}", "state": {"terminated": ended}}
    status: Object = {"phase": "Succeeded", "containerStatuses": [container]}
    client.patch(POD, pod["name"], {"status": status}, namespace, subresource="status")
    conditions = [
        {"type": type_, "status": "True", "lastTransitionTime": now}
        for type_ in ("SuccessCriteriaMet", "Complete")
    ]
    status = {"succeeded": 1, "startTime": now, "completionTime": now, "conditions": conditions}
    client.patch(JOB, name, {"status": status}, namespace, subresource="status")


class Fleet:
    """Creates and deletes clusters and machines, and completes their Jobs. Each cluster has its own namespace.

    Attributes:
        present, ready, waiting: the objects that exist, that have been Ready, and that have waited for a Job slot.
        jobs: the operation of each Job that was ever created, by its UID.
        checks: the number of drift checks that were ever created.
        job_created: when the newest Job of each object was first observed, in seconds of `time.monotonic`.
        holding: while True, new Jobs keep running until `finish_held_jobs` is called.
        slow_checks: while True, a drift check goes through `PROGRESS`. Other Jobs end at once.
    """

    def __init__(self, node: RunningManager, meter: Meter, pool: ThreadPoolExecutor) -> None:
        self.client, self.cache, self.meter, self.pool = node.client, node.cache, meter, pool
        self.present: set[ObjectKey] = set()
        self.ready: set[ObjectKey] = set()
        self.waiting: set[ObjectKey] = set()
        self.jobs: dict[str, str] = {}
        self.checks = 0
        self.job_created: dict[ObjectKey, float] = {}
        self.holding = False
        self.slow_checks = False
        self._steps_done: Counter[Request] = Counter()
        self._held: deque[Request] = deque()
        for kind in (TERRAFORM_CLUSTER, TERRAFORM_MACHINE):
            node.cache.informer(kind).add_handler(self._on_object, name="fleet")
        node.cache.informer(JOB).add_handler(self._on_job, name="fleet")
        self._node = Controller(
            "node",
            for_=JOB,
            reconciler=self._finish_job,
            cache=node.cache,
            predicates=[lambda event: False],
            concurrency=4,
        )
        node.add(self._node)
        node.start()

    def _on_object(self, event: Event) -> None:
        key = event.obj.key
        (self.present.discard if isinstance(event, Deleted) else self.present.add)(key)
        for condition in event.obj.decode().get("status", {}).get("conditions", ()):
            if (condition["type"], condition["status"]) == ("Ready", "True"):
                self.ready.add(key)
            elif condition["reason"] == reasons.WAITING_FOR_JOB_SLOT:
                self.waiting.add(key)

    def _on_job(self, event: Event) -> None:
        if isinstance(event, Added):
            job = event.obj.header
            request = Request(job.namespace, job.name)
            (self._held.append if self.holding else self._node.enqueue)(request)
            self.job_created[ObjectKey(job.namespace, job.labels[labels.OWNER_NAME])] = time.monotonic()
            self.checks += job.labels[labels.OP] == "drift"
            self.jobs[job.uid] = job.labels[labels.OP]

    def _finish_job(self, _: Context, request: Request) -> Result | None:
        with suppress(NotFound):
            job = self.cache.get(JOB, request.name, request.namespace)
            if job.get("status", {}).get("succeeded"):
                return None
            is_slow = self.slow_checks and labels_of(job)[labels.OP] == "drift"
            if is_slow and self._steps_done[request] < len(PROGRESS):
                status, seconds = PROGRESS[self._steps_done[request]]
                self.client.patch(
                    JOB, request.name, {"status": status}, request.namespace, subresource="status"
                )
                self._steps_done[request] += 1
                return Result(requeue_after=seconds)
            end_job(self.client, job)
        return None

    def finish_held_jobs(self) -> None:
        """Complete the Jobs that were created while `holding` was True."""
        for _ in range(len(self._held)):
            self._node.enqueue(self._held.popleft())

    def provision_clusters(self, namespaces: Sequence[str]) -> None:
        """Create one cluster in each namespace, and wait until all are Ready."""
        clusters = set(self.pool.map(self._add_cluster, namespaces))
        self.meter.wait("clusters not Ready", lambda: len(clusters - self.ready))
        self.meter.drain()

    def provision_machines(self, machines: Sequence[ObjectKey]) -> None:
        """Create machines, and wait until all are Ready and the manager is idle."""
        added = set(self.pool.map(self.add_machine, machines))
        self.meter.wait("machines not Ready", lambda: len(added - self.ready))
        self.meter.drain()

    @with_retries
    def _add_cluster(self, namespace: str) -> ObjectKey:
        create(self.client, NAMESPACE, manifests.namespace(namespace))
        owner = create(self.client, CLUSTER, manifests.cluster(namespace=namespace))
        provisioned = {"status": {"initialization": {"infrastructureProvisioned": True}}}
        self.client.patch(CLUSTER, manifests.CLUSTER_NAME, provisioned, namespace, subresource="status")
        create(self.client, TERRAFORM_CLUSTER, manifests.terraform_cluster(owner, namespace))
        return ObjectKey(namespace, manifests.CLUSTER_NAME)

    def add_machine(self, key: ObjectKey) -> ObjectKey:
        """Create a Machine, its bootstrap data and its TerraformMachine."""
        data = {"value": "#cloud-config\n" * 150}
        create(self.client, SECRET, manifests.secret(f"{key.name}-bootstrap", key.namespace, data))
        owner = create(self.client, MACHINE, manifests.machine(key.name, namespace=key.namespace))
        create(self.client, TERRAFORM_MACHINE, manifests.terraform_machine(owner, namespace=key.namespace))
        return key

    def delete(self, machines: Sequence[ObjectKey]) -> set[ObjectKey]:
        """Delete TerraformMachines without waiting for their destroys."""

        @with_retries
        def delete(key: ObjectKey) -> ObjectKey:
            with suppress(NotFound):
                self.client.delete(
                    TERRAFORM_MACHINE, key.name, key.namespace, propagation_policy="Background"
                )
            return key

        return set(self.pool.map(delete, machines))


def machines_of(namespaces: Sequence[str], numbers: Sequence[int]) -> list[ObjectKey]:
    """Return the machines with these numbers in each namespace, alternating between the namespaces."""
    return [
        ObjectKey(namespace, f"{namespace}-m{number}") for number, namespace in product(numbers, namespaces)
    ]
