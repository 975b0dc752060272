"""A test environment whose Jobs act on the simulated cloud, with direct read access to the API server's store."""

from __future__ import annotations

import base64
import copy
import json
import zlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import cached_property
from typing import Any
from unittest import mock

from tests.chaos.cloud import CLUSTER_REF, Cloud, ObjectRef, Run, StoredState, resource_ids
from tests.chaos.simulated_runner import SimulatedRunner
from tests.support.admission import AdmittingApiServer
from tests.support.deletion_case import credentials_of
from tests.support.environment import KINDS, TEAM, Harness

from captf_controllers.api import annotations as keys
from captf_controllers.api import ledger_keys, names, storage_keys
from captf_controllers.api.finalizers import finalizer_of
from captf_controllers.api.kinds import (
    CLUSTER,
    MACHINE,
    OWNER_KINDS,
    TERRAFORM_CLUSTER_IDENTITY,
    TERRAFORM_MACHINE,
    TERRAFORM_MACHINE_POOL_MACHINE,
)
from captf_controllers.api.labels import CLUSTER_NAME, OP, OWNER_KIND, OWNER_NAME
from captf_controllers.controllers.watches import DependencyIndex
from captf_controllers.json_paths import at
from captf_controllers.reconcile.environment import Environment
from captf_controllers.runner.protocol.verification import StopCause
from captf_controllers.state.protection import discard
from captf_runtime.client.errors import NotFound
from captf_runtime.objects import (
    JOB,
    LEASE,
    NAMESPACE,
    POD,
    ROLE_BINDING,
    SECRET,
    SERVICE_ACCOUNT,
    Kind,
    Object,
    annotations_of,
    creation_timestamp_of,
    finalizers_of,
    is_deleting,
    labels_of,
    name_of,
    owner_references,
    uid_of,
)

MACHINE_FINALIZER = "machine.cluster.x-k8s.io"
#: The kinds that a check can compare before and after a reconcile.
OBSERVED_KINDS = SECRET, LEASE, SERVICE_ACCOUNT, ROLE_BINDING, CLUSTER, MACHINE, TERRAFORM_CLUSTER_IDENTITY
#: The annotations with which a user ends a backoff.
_REQUESTS = "captf.io/retry-requested-at", keys.DESTROY_IMAGE, keys.DESTROY_INFRASTRUCTURE, keys.USE_CURRENT


def ref_of(job: Object) -> ObjectRef:
    """Return the object that a Job, or its pod, runs for."""
    return ObjectRef(labels_of(job)[OWNER_KIND], labels_of(job)[OWNER_NAME])


def infrastructure_of(machine: Object) -> ObjectRef:
    """Return the TerraformMachine or the pool member of a Machine."""
    return ObjectRef(machine["spec"]["infrastructureRef"]["kind"], name_of(machine))


def kind_of(ref: ObjectRef) -> Kind:
    return TERRAFORM_MACHINE_POOL_MACHINE if ref.is_member else KINDS[ref.kind]


def is_finished(job: Object) -> bool:
    conditions = (job.get("status") or {}).get("conditions") or []
    return any(item["type"] in ("Complete", "Failed") and item["status"] == "True" for item in conditions)


class CloudEnvironment(Harness):
    """Runs Jobs against a `Cloud`. The manager has only the shipped ClusterRole, so faults can target it alone."""

    server_class = AdmittingApiServer
    server: AdmittingApiServer

    def __init__(self, **options: Any) -> None:
        super().__init__(shipped_role=True, seed=1, **options)
        self.cloud = Cloud()
        self._saved_clouds: dict[str, Cloud] = {}
        self._states: dict[ObjectRef, tuple[int, StoredState]] = {}
        self.runner = SimulatedRunner(self)

    @cached_property
    def env(self) -> Environment:
        """Finds shared instances as `manager.wiring` does. In a plain `Harness`, all machines have one provider ID."""
        return replace(super().env, same_instance=DependencyIndex(self.cache, TERRAFORM_MACHINE).by_instance)

    def start_from(self, name: str, build: Callable[[], object]) -> None:
        """Reset the API server and the cloud to what `build` creates in an empty environment. Cached by name."""

        def build_and_save() -> None:
            self.cloud = Cloud()
            build()
            self.record_new_jobs()
            self._saved_clouds[name] = copy.deepcopy(self.cloud)

        self.runner = SimulatedRunner(self)
        self.reset()
        self.cached_setup(name, build_and_save)
        self.cloud = copy.deepcopy(self._saved_clouds[name])

    def reconcile(self, kind: str, name: str, namespace: str = TEAM) -> float:
        """Reconcile with seeded names for new pool members. Their order decides which member a scale-in removes."""
        with mock.patch.object(names, "secrets", self.cloud.member_names):
            return super().reconcile(kind, name, namespace)

    @contextmanager
    def webhooks_down(self) -> Iterator[None]:
        before, self.server.webhooks_respond = self.server.webhooks_respond, False
        try:
            yield
        finally:
            self.server.webhooks_respond = before

    # Direct reads from the API server's store. Callers must not modify the results.

    def stored(self, kind: Kind, namespace: str = TEAM) -> list[Object]:
        return self.server.objects.items(kind, namespace)

    def peek(self, kind: Kind, name: str, namespace: str = TEAM) -> Object | None:
        return self.server.objects.get(kind, namespace, name)

    def observed_objects(self) -> dict[Kind, list[Object]]:
        """Return the objects of `OBSERVED_KINDS` in all namespaces."""
        return {kind: self.stored(kind, "") for kind in OBSERVED_KINDS}

    def state_of(self, ref: ObjectRef) -> StoredState:
        """Read the state as Terraform would, without using CAPTF's own reader."""
        version, cached = self._states.get(ref, (0, StoredState()))
        if version != self.server.objects.version:
            self._states[ref] = self.server.objects.version, (cached := self._read_state(ref))
        return cached

    def _read_state(self, ref: ObjectRef) -> StoredState:
        suffix = ref.suffix
        chunks = {
            name_of(secret): secret
            for secret in self.stored(SECRET)
            if secret["metadata"].get("labels", {}).get("tfstateSecretSuffix") == suffix
            and labels_of(secret).get("tfstate") == "true"
            and labels_of(secret).get("tfstateWorkspace") == "default"
        }
        if not chunks:
            return StoredState()
        found = tuple(sorted(chunks))
        ordered = [names.state_chunk(ref.suffix, index) for index in range(len(chunks))]
        if sorted(ordered) != sorted(chunks):
            return StoredState(secrets=found)
        try:
            payload = b"".join(base64.b64decode(chunks[name]["data"]["tfstate"]) for name in ordered)
            stream = zlib.decompressobj(wbits=31)
            document = json.loads(stream.decompress(payload))
            if not stream.eof or document["version"] != 4:
                return StoredState(secrets=found)
            return StoredState(
                resource_ids(document), document["serial"], found, str(document.get("lineage")), document
            )
        except (KeyError, ValueError, zlib.error, TypeError):
            return StoredState(secrets=found)

    def object_of(self, ref: ObjectRef) -> Object | None:
        return self.peek(kind_of(ref), ref.name)

    def has_finalizer(self, ref: ObjectRef) -> bool:
        """Return whether the object exists and has CAPTF's finalizer."""
        return finalizer_of(ref.kind) in finalizers_of(self.object_of(ref) or {})

    def secrets_of(self, ref: ObjectRef) -> list[Object]:
        """Return the object's state, state backups and input records."""
        records = {names.durable_inputs_secret(*ref), names.applied_inputs_secret(*ref)}
        return [
            found
            for found in self.stored(SECRET)
            if name_of(found) in records
            or labels_of(found).get("tfstateSecretSuffix") == ref.suffix
            or labels_of(found).get("captf.io/state-backup-suffix") == ref.suffix
        ]

    def has_owner(self, obj: Object) -> bool:
        """Return whether the owner that the object references exists, and so does its Cluster."""
        owner = self.peek(OWNER_KINDS[obj["kind"]], name_of(obj))
        if owner is None or self.peek(CLUSTER, CLUSTER_REF.name) is None:
            return False
        return uid_of(owner) in {reference.uid for reference in owner_references(obj)}

    def is_draining(self, ref: ObjectRef) -> bool:
        """Return whether Cluster API is deleting the object's Machine, and still needs the instance."""
        machine = self.peek(MACHINE, ref.name) or {}
        return (
            is_deleting(machine)
            and MACHINE_FINALIZER in finalizers_of(machine)
            and self._owner_condition(ref, "Deleting").get("reason") != "WaitingForInfrastructureDeletion"
        )

    def is_drained(self, ref: ObjectRef) -> bool:
        return is_deleting(self.peek(MACHINE, ref.name) or {}) and not self.is_draining(ref)

    def node_condition(self, ref: ObjectRef) -> Object:
        """Return the owner's condition `NodeReady`, or an empty mapping."""
        return self._owner_condition(ref, "NodeReady")

    def _owner_condition(self, ref: ObjectRef, type_: str) -> Object:
        owner = self.peek(MACHINE if ref.is_member else OWNER_KINDS[ref.kind], ref.name) or {}
        conditions = (owner.get("status") or {}).get("conditions") or ()
        return next((item for item in conditions if item["type"] == type_), {})

    def node_status(self, ref: ObjectRef) -> str:
        return str(self.node_condition(ref).get("status", ""))

    def ready_machines(self) -> set[ObjectRef]:
        """Return the machines and pool members whose Node is Ready."""
        return {
            ref for ref in map(infrastructure_of, self.stored(MACHINE)) if self.node_status(ref) == "True"
        }

    def is_paused(self, obj: Object) -> bool:
        cluster = self.peek(CLUSTER, labels_of(obj).get(CLUSTER_NAME, ""))
        by_cluster = cluster is not None and (cluster.get("spec") or {}).get("paused") is True
        return by_cluster or keys.PAUSED in annotations_of(obj)

    def may_retain(self, obj: Object) -> bool:
        """Return whether any source of the object's effective deletion policy is Retain."""
        own = obj["spec"].get("deletionPolicy")
        if own is not None or obj["kind"] == "TerraformCluster":
            return bool(own == "Retain")
        cluster = self.object_of(CLUSTER_REF)
        spec = cluster["spec"] if cluster is not None else {}
        inherited = (spec.get("defaults") or {}).get("deletionPolicy") or spec.get("deletionPolicy")
        recorded = (obj.get("status") or {}).get("effectiveDeletionPolicy")
        return "Retain" in (
            inherited,
            recorded,
            annotations_of(obj).get(ledger_keys.INHERITED_DELETION_POLICY),
        )

    def namespace_is_terminating(self) -> bool:
        namespace = self.peek(NAMESPACE, TEAM, "")
        return namespace is None or is_deleting(namespace)

    def unfinished_jobs(self, ref: ObjectRef | None = None) -> list[Object]:
        return [
            job
            for job in self.stored(JOB)
            if OP in labels_of(job) and not is_finished(job) and (ref is None or ref_of(job) == ref)
        ]

    def active_jobs(self, ref: ObjectRef | None = None) -> list[Object]:
        """Return the unfinished Jobs, without the restored copies that have not changed anything."""
        return [
            job for job in self.unfinished_jobs(ref) if (run := self.run_of(job)).changing or not run.restored
        ]

    def running_pods(self) -> list[Object]:
        return [pod for pod in self.stored(POD) if pod["status"]["phase"] == "Running"]

    def overdue_jobs(self) -> list[Object]:
        """Return the unfinished Jobs that have exceeded their deadline."""
        ages = ((job, self.clock.now() - creation_timestamp_of(job)) for job in self.unfinished_jobs())
        return [job for job, age in ages if age.total_seconds() > job["spec"]["activeDeadlineSeconds"]]

    # Deleting objects

    def remove(self, kind: Kind, name: str, namespace: str = TEAM) -> None:
        """Delete an object if it exists."""
        with suppress(NotFound):
            self.client.delete(kind, name, namespace, propagation_policy="Background")

    def release_machines(self) -> None:
        """Remove the finalizer of each terminating Machine whose infrastructure is deleted, as Cluster API does."""
        for machine in filter(is_deleting, self.stored(MACHINE)):
            if self.object_of(infrastructure_of(machine)) is None:
                self.client.patch(MACHINE, name_of(machine), {"metadata": {"finalizers": None}}, TEAM)

    def force_delete_secrets(self, secrets: Iterable[str]) -> None:
        """Delete Secrets and remove the finalizer that protects them."""
        for name in secrets:
            discard(self.client, TEAM, name)

    # Runs

    def _cached_older_keys(self, mirror: str) -> set[str | None]:
        """Return the hash of the key in the manager's cache, if it is outdated. The newest key will end one backoff."""
        cached = (one for one in self.cache.list(SECRET, TEAM) if name_of(one) == mirror)
        current = annotations_of(self.peek(SECRET, mirror) or {}).get(storage_keys.SOURCE_HASH)
        return {annotations_of(one).get(storage_keys.SOURCE_HASH) for one in cached} - {current}

    def cached_tested_keys(self) -> frozenset[str]:
        """Return the hashes of the cluster's tested credentials, as the manager's cache shows them."""
        name = names.accepted_access_secret(CLUSTER_REF.name)
        secret = next((one for one in self.cache.list(SECRET, TEAM) if name_of(one) == name), {})
        if not at(secret, "metadata", "ownerReferences"):
            return frozenset()  # After an orphaning deletion, the Secret belongs to no cluster.
        sources = json.loads(annotations_of(secret).get(ledger_keys.ACCEPTED_ACCESS, "{}"))
        return frozenset(hash_ for tested in sources.values() for _, hash_ in tested.values())

    def record_new_jobs(self, *, restored: bool = False) -> list[Run]:
        """Create a `Run` for each Job that has none yet, and return these runs."""
        new = []
        for job in self.stored(JOB):
            if uid_of(job) in self.cloud.runs or OP not in labels_of(job):
                continue
            ref, lineage = ref_of(job), annotations_of(job).get(storage_keys.STATE_LINEAGE, "")
            run = Run(name_of(job), labels_of(job)[OP], ref, self.state_of(ref), lineage, restored)
            # Each apply writes a durable record. Until it changes resources, only the applied one can show a loss.
            is_unapplied = run.op == "apply" or ref in self.cloud.deleted_inputs
            durable = not is_unapplied and self.peek(SECRET, names.durable_inputs_secret(*ref))
            run.inputs_lost = not durable and self.peek(SECRET, names.applied_inputs_secret(*ref)) is None
            obj = self.object_of(ref) or {}
            run.owner_uid = uid_of(obj)
            image = job["spec"]["template"]["spec"]["containers"][0]["image"]
            requests = [annotations_of(obj).get(key) for key in _REQUESTS]
            identity = at(self.object_of(CLUSTER_REF), "spec", "identityRef")
            variables = at(self.peek(SECRET, "variables"), "data")
            older_keys = self._cached_older_keys(credentials_of(job))
            run.corrections = image, requests, identity, variables, self.cached_tested_keys(), older_keys
            if obj and (values := self.runner.values_of(job)):
                exports = self.runner.input_of(job, "captf_cluster_outputs")
                cluster = self.object_of(CLUSTER_REF)
                specs = obj["spec"], at(cluster, "spec", "jobs"), at(cluster, "spec", "defaults", "jobs")
                run.fingerprint = uid_of(obj), specs, values, exports, self.runner.members_of(job)
                if run.op == "apply" and older_keys:
                    self.cloud.retry_requests.setdefault((ref, "new key", values.key), False)
            if run.op == "apply":
                run.tested_keys = self.cached_tested_keys()
            self._record_nodes_seen_by(run, job)
            self.cloud.runs[uid_of(job)] = run
            new.append(run)
        return new

    def _record_nodes_seen_by(self, run: Run, job: Object) -> None:
        self.record_ready_nodes()
        run.created_at = creation_timestamp_of(job)
        run.machines = frozenset(map(infrastructure_of, self.stored(MACHINE)))
        run.ready_until = dict(self.cloud.lookups.ready_until)

    def record_ready_nodes(self) -> None:
        now = self.clock.now().replace(microsecond=0)
        self.cloud.lookups.ready_until |= {ref.name: now for ref in self.ready_machines()}

    def run_of(self, job: Object) -> Run:
        self.record_new_jobs()
        return self.cloud.runs[uid_of(job)]

    def last_stop(self, ref: ObjectRef) -> StopCause | None:
        """Return why the newest finished Job of an object, or of a member's pool, has stopped, or None."""
        ended = [run for run in self.cloud.runs.values() if run.ref == ref.workload and run.ended_at]
        return ended[-1].judgement.report.stop

    def provision(self, kind: str, name: str) -> None:
        self.settle(kind, name)
        self.runner.finish(self.running_job(name, op="apply"))
        self.settle(kind, name)

    def record_progress(self, job: Object, **progress: Any) -> None:
        """Disable the base class's scripted progress record. The simulated runner writes its own."""

    def _write_state(self, job: Object, op: str, outputs: Any, resources: int, serial: int | None) -> None:
        """Disable the base class's scripted state. The simulated runner writes its own."""
