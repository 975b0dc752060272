"""Uses Leases to decide whether an object may start a Job now.

Each object has a *run lease*. Each cluster also has a *write lease*. Together they implement the *operation gate*,
which keeps the mutating Jobs of a cluster apart from those of its machines and pools.

These invariants hold even if a manager crashes between any two requests, or two managers run at once:

* An object runs at most one Job. A Job is created only while the run lease names it as the holder.
* A mutating Job of a TerraformCluster never overlaps with a mutating Job of its machines or pools. The cluster writes
  the write lease and then reads the run leases. A machine writes its run lease and then reads the write lease. If both
  start at once, at least one sees the other.
* Every lease eventually becomes free: when the holder's Job and pods have ended, 60 seconds after it was acquired if
  the Job does not exist, and at the latest 15 minutes after the Job's deadline. If the acquire time is in the future,
  the age is measured from when this process first saw that version of the lease, which never overestimates it.
  The exception is a pod whose Node has not confirmed its deletion (`jobs.stranded`), because it may still run.
  A Job has no deadline until Kubernetes starts it, which can be hours later after an outage or an etcd restore.
* A Job that cannot start does not block other objects. An object that waits for it at the gate stops it with
  `jobs.stuck.stop_if_blocking`.

A lease is acquired before its Job is created. All reads bypass the cache.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final

from cachetools import LRUCache

from captf_controllers.api import labels, names, reasons, storage_keys
from captf_controllers.api.kinds import TERRAFORM_CLUSTER
from captf_controllers.api.owner import Owner
from captf_controllers.jobs.blocker import Blocker
from captf_controllers.jobs.operations import BACKGROUND, MUTATING
from captf_controllers.jobs.outcomes import FinishedJob
from captf_controllers.jobs.stranded import StrandedPod, find_stranded_pod
from captf_controllers.jobs.views import JobView, created_at, find_job, list_pods, owner_selector, time_of
from captf_controllers.json_paths import mapping_at
from captf_runtime.client.deletes import delete_as_read
from captf_runtime.client.errors import AlreadyExists, ApiError, Conflict, NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.clock import Clock
from captf_runtime.log import get_logger
from captf_runtime.objects import (
    LEASE,
    Object,
    annotations_of,
    format_micro_time,
    labels_of,
    name_of,
    resource_version_of,
    uid_of,
)

logger = get_logger(__name__)

#: How long a lease stays held while its Job does not exist. The holder may be about to create the Job.
GRACE: Final = timedelta(seconds=60)
#: The maximum age of a lease when its Job is created. It is half of `GRACE`, so no takeover can race with the create.
FRESH: Final = timedelta(seconds=30)
#: How many seconds a lease lasts beyond its Job's deadline: the pod's termination grace period plus a margin.
_BEYOND_DEADLINE: Final = 900


class LeaseMemory:
    """Tracks which lease versions this process wrote and when it first saw each one. It is thread-safe and bounded.

    A version is *unused* if this process wrote it, no other attempt to start a Job can rely on it, and the request to
    create the Job has not been sent. Every manager writes a lease before it creates a Job under it. A lease that still
    has an unused version can therefore be released or reassigned immediately. Any other lease is held for the `GRACE`
    period.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._unused: LRUCache[str, str] = LRUCache(16384)
        self._seen: LRUCache[tuple[str, str], datetime] = LRUCache(16384)

    def wrote(self, lease: Object) -> None:
        with self._lock:
            self._unused[uid_of(lease)] = resource_version_of(lease)

    def use(self, lease: Object) -> None:
        with self._lock:
            self._unused.pop(uid_of(lease), None)

    def unused(self, lease: Object) -> bool:
        with self._lock:
            return self._unused.get(uid_of(lease)) == resource_version_of(lease)

    def first_seen(self, lease: Object, now: datetime) -> datetime:
        with self._lock:
            return min(self._seen.setdefault((uid_of(lease), resource_version_of(lease)), now), now)


@dataclass(frozen=True, slots=True)
class LiveLease:
    """A lease that is currently held. `holder` is the name of the Job."""

    holder: str
    stranded: StrandedPod | None = None


class Leases:
    """Reads and releases the Leases that allow one object to run a Job.

    Without a `cluster` name, the Jobs of a cluster and those of its machines and pools do not wait for each other.

    Read errors are raised, so a lease whose status is unknown is never treated as free.
    """

    def __init__(
        self, client: Verbs, owner: Owner, cluster: str, clock: Clock, memory: LeaseMemory | None = None
    ) -> None:
        self.client, self.owner, self.cluster, self.clock = client, owner, cluster, clock
        self.memory = memory or LeaseMemory()
        self.run = names.run_lease(owner.suffix)
        self.write = names.cluster_lease(owner.namespace, cluster)
        #: The names of the leases that this object may hold.
        self.own = (self.write, self.run) if cluster and owner.kind == TERRAFORM_CLUSTER.kind else (self.run,)

    def read(self, name: str) -> Object | None:
        with suppress(NotFound):
            return self.client.get(LEASE, name, self.owner.namespace)
        return None

    def job(self, name: str) -> JobView | None:
        return find_job(self.client, self.owner.namespace, name)

    def pods_ended(self, job: str) -> bool:
        return all(pod.ended for pod in list_pods(self.client, self.owner.namespace, job))

    def is_free(self, lease: Object, now: datetime) -> bool:
        """Return whether no Job is running or about to run under the lease. Take `now` before reading the lease."""
        return self.held(lease, now) is None

    def held(self, lease: Object, now: datetime) -> LiveLease | None:
        """Return the holder of the lease, or None if the lease is free. Take `now` before reading the lease."""
        holder, since = _holder(lease), _acquired_at(lease)
        if not holder:
            return None
        age = now - (since if since <= now else self.memory.first_seen(lease, now))
        duration = lease["spec"].get("leaseDurationSeconds") or 3600 + _BEYOND_DEADLINE
        expired = age.total_seconds() > duration
        if not names.is_valid_job_name(holder):
            # The holder is not a valid Job name, so it was set by hand. A GET for it would fail in every reconcile.
            return None if expired or age > GRACE else LiveLease(holder)
        job = self.job(holder)
        if expired and job:
            # Kubernetes counts the deadline from the Job's start, which can be much later than the acquire time.
            expired = (now - job.started).total_seconds() > duration if job.started else job.is_finished
        if not expired and not (job.is_finished if job else age > GRACE):
            return LiveLease(holder)
        pods = list_pods(self.client, self.owner.namespace, holder)
        if stranded := find_stranded_pod(holder, pods, now):
            return LiveLease(holder, stranded)
        if expired and not job:
            # The Job was deleted, so its start time is unknown. The creation time of its pods replaces it.
            expired = all((now - pod.created).total_seconds() > duration for pod in pods)
        return None if expired or all(pod.ended for pod in pods) else LiveLease(holder)

    def live(self, name: str = "") -> LiveLease | None:
        """Return the named Lease if a Job holds it, or None if it is absent or free.

        The default is the object's run lease, which allows one Job at a time.
        """
        now, lease = self.clock.now(), self.read(name or self.run)
        return None if lease is None else self.held(lease, now)

    def machine_operations(self) -> list[str]:
        """Return the sorted names of the mutating Jobs of the cluster's machines and pools that hold a run lease."""
        now = self.clock.now()
        selector = f"{labels.LEASE}=run,{labels.CLUSTER_NAME}={names.label_value(self.cluster)}"
        return sorted(
            _holder(lease)
            for lease in self.client.list(LEASE, self.owner.namespace, label_selector=selector)
            if labels_of(lease).get(labels.OWNER_KIND) != TERRAFORM_CLUSTER.kind
            and annotations_of(lease).get(storage_keys.LEASE_OP) in MUTATING
            and not self.is_free(lease, now)
        )

    def release(self, job: FinishedJob) -> bool:
        """Release a finished Job's leases unless its pod is still running. Return True if the run lease was deleted."""
        held, released = self.own if job.op in MUTATING else (self.run,), ""
        for name in () if job.pods_running else held:
            with _ignore_release_errors(self.owner, job.name):
                if name == self.run and self._release_unchanged(job.job):
                    released = name
                elif (lease := self.read(name)) and _holder(lease) == job.name:
                    delete_as_read(self.client, LEASE, lease)
                    released = name
        return released == self.run

    def _release_unchanged(self, job: JobView) -> bool:
        """Delete the run lease without reading it, if it still has the version that the Job names."""
        uid, _, version = job.annotations.get(storage_keys.RUN_LEASE_VERSION, "").partition("/")
        if uid and version:
            with suppress(Conflict):
                lease = {"metadata": {"name": self.run, "uid": uid, "resourceVersion": version}}
                delete_as_read(self.client, LEASE, lease, namespace=self.owner.namespace)
                return True
        return False

    def delete_all(self) -> None:
        """Delete all leases of the object, regardless of their holder. The Terraform state lock is not deleted."""
        owner = self.owner
        selector = f"{labels.LEASE},{owner_selector(owner.kind, owner.name)}"
        for lease in self.client.list(LEASE, owner.namespace, label_selector=selector):
            name, uid = name_of(lease), uid_of(lease)
            # The label holds a hash of a long name, and that hash could be the name of another object.
            if name in self.own or annotations_of(lease).get(storage_keys.LEASE_OWNER) == owner.name:
                with suppress(NotFound, Conflict):
                    self.client.delete(LEASE, name, owner.namespace, propagation_policy="Background", uid=uid)


class Claim:
    """Holds the leases for one attempt to start a Job, with that Job's name as the holder.

    Call `acquire`, then either `jobs.launch.launch` or `withdraw`.

    A lease is *shared* if it already named this Job and was not unused (see `LeaseMemory`). Another manager may be
    about to create the Job under it, so a claim never releases a shared lease and lets it expire instead.
    """

    def __init__(
        self, leases: Leases, op: str, job: str, deadline_seconds: int, *, gate: bool = True
    ) -> None:
        self.leases, self._op, self._job, self._deadline = leases, op, job, deadline_seconds
        gated = gate and op in MUTATING and bool(leases.cluster)
        self._takes_write_lease = gated and leases.write in leases.own
        self._checks_write_lease = gated and not self._takes_write_lease
        self._unshared: list[Object] = []
        #: The run lease as `use` last saw it.
        self._used: Object = {}

    def acquire(self) -> Blocker | None:
        """Try once to acquire all leases that the Job needs. Return None on success, or else the reason to wait.

        After a wait or an error, the leases are released. The exception is a cluster that waits for its machines: it
        keeps the leases and renews them in each reconcile, so that new machine operations queue behind it.
        """
        leases, self._unshared = self.leases, []
        try:
            wait = self._acquire_one(leases.run) or (
                self._acquire_one(leases.write) if self._takes_write_lease else self._wait_for_cluster()
            )
            busy = leases.machine_operations() if self._takes_write_lease and not wait else []
        except Exception:
            self._release()
            raise
        if wait:
            self._release()
        if not busy:
            return wait
        listed = ", ".join(busy[:5]) + (", …" if len(busy) > 5 else "")
        noun = "operation" if len(busy) == 1 else "operations"
        message = (
            f"The {self._op} Job waits for {len(busy)} machine and machine pool {noun} of cluster {leases.cluster} "
            f"to finish (Jobs {listed}). New machine and machine pool operations wait for the {self._op} Job"
        )
        return Blocker(reasons.WAITING_FOR_MACHINE_OPERATIONS, message, blocking_jobs=tuple(busy))

    def use(self) -> str:
        """Check that the leases are fresh enough to create the Job under them, and renew them if they are not.

        Return "" if the Job may be created, or else the reason why it may not.
        """
        clock, lease = self.leases.clock, self._written_lease() or self.leases.read(self.leases.run) or {}
        holder = _holder(lease)
        if holder not in ("", self._job):
            self._release()
            return f"Job {holder} acquired the run lease first"
        if not (holder and timedelta(0) <= clock.now() - _acquired_at(lease) < FRESH):
            began, wait = clock.monotonic(), self.acquire()
            if wait or clock.monotonic() - began >= FRESH.total_seconds():
                self.withdraw()
                return wait.detail if wait else "renewing the leases took too long"
        for written in self._unshared:
            self.leases.memory.use(written)
        self._used = lease if holder else {}
        return ""

    def job_annotations(self) -> dict[str, str]:
        """Return the annotations of the new Job that save `Leases.release` a request. Call this after `use`."""
        lease = self._used
        return (
            {storage_keys.RUN_LEASE_VERSION: f"{uid_of(lease)}/{resource_version_of(lease)}"} if lease else {}
        )

    def _written_lease(self) -> Object | None:
        """Return the run lease as this claim wrote it for a check or for the destroy of a machine or pool.

        No other Job can take the lease while it is `FRESH`, so these frequent Jobs do not read it again.
        """
        is_frequent = self._op in BACKGROUND or (self._op == "destroy" and self._checks_write_lease)
        return self._unshared[0] if self._unshared and is_frequent else None

    def withdraw(self) -> None:
        """Release the leases, provided that the API server confirms that the Job does not exist."""
        with _ignore_release_errors(self.leases.owner, self._job):
            if self._unshared and not self.leases.job(self._job):
                self._release()

    def _release(self) -> None:
        # Delete only the version that this claim wrote. A later writer may be creating the Job under the lease.
        while self._unshared:
            with _ignore_release_errors(self.leases.owner, self._job):
                delete_as_read(self.leases.client, LEASE, self._unshared.pop())

    def _acquire_one(self, name: str) -> Blocker | None:
        try:
            self._track(self.leases.client.create(LEASE, self._lease(name), self.leases.owner.namespace))
        except AlreadyExists:
            found = self.leases.read(name)
            return self._take_over(found) if found else self._wait(name)
        return None

    def _take_over(self, found: Object) -> Blocker | None:
        leases, name, holder = self.leases, name_of(found), _holder(found)
        same_job, unused = holder == self._job, leases.memory.unused(found)
        shared = same_job and not unused
        if same_job:
            # A Job that replaces a deleted one has the same name, and must wait until the old pod has ended.
            may_be_busy = shared and not leases.job(holder) and not leases.pods_ended(holder)
        else:
            # An unused lease was acquired for inputs that have since changed, so its Job will never be created.
            may_be_busy = not unused or leases.job(holder) is not None
        if may_be_busy and (live := leases.held(found, leases.clock.now())):
            if pod := live.stranded:
                return Blocker(reasons.JOB_POD_STRANDED, pod.message, node=pod.node)
            return self._wait(name, holder)
        if shared and (closed := self._wait_for_cluster()):
            # Do not renew the lease. It would never expire, and the cluster would wait for it forever.
            return closed
        desired = self._lease(name)
        desired["metadata"] |= {"uid": uid_of(found), "resourceVersion": resource_version_of(found)}
        try:
            written = leases.client.update(LEASE, desired)
        except (Conflict, NotFound):
            return self._wait(name)
        if not shared:
            self._track(written)
        if holder and not same_job:
            logger.info(
                "Took over a lease that was no longer in use",
                namespace=leases.owner.namespace,
                job=self._job,
                holder=holder,
            )
        return None

    def _track(self, written: Object) -> None:
        self.leases.memory.wrote(written)
        self._unshared.append(written)

    def _wait_for_cluster(self) -> Blocker | None:
        """Return the reason to wait if this is a machine or pool and a Job is about to change its cluster, or None.

        The TerraformCluster holds the write lease before and during such a Job.
        """
        if self._checks_write_lease and (live := self.leases.live(self.leases.write)):
            message = self._wait(self.leases.write, live.holder).detail
            return Blocker(reasons.WAITING_FOR_CLUSTER_OPERATION, message, blocking_jobs=(live.holder,))
        return None

    def _wait(self, name: str, holder: str = "") -> Blocker:
        subject = (
            "this object"
            if name == self.leases.run
            else f"the TerraformCluster of cluster {self.leases.cluster}"
        )
        why = (
            f" for Job {holder} of {subject}"
            if holder
            else f": another manager acquired the lease of {subject} first"
        )
        return Blocker(reasons.WAITING_FOR_RUN_LEASE, f"The {self._op} Job waits{why}")

    def _lease(self, name: str) -> Object:
        owner, cluster, now = (
            self.leases.owner,
            self.leases.cluster,
            format_micro_time(self.leases.clock.now()),
        )
        return {
            "apiVersion": LEASE.api_version,
            "kind": LEASE.kind,
            "metadata": {
                "name": name,
                "namespace": owner.namespace,
                "labels": {
                    labels.LEASE: "run" if name == self.leases.run else "cluster",
                    **labels.TRANSIENT,
                    **names.owner_labels(owner.kind, owner.name),
                    **({labels.CLUSTER_NAME: names.label_value(cluster)} if cluster else {}),
                },
                "annotations": {
                    storage_keys.LEASE_OP: self._op,
                    storage_keys.LEASE_OWNER: owner.name,
                    storage_keys.LEASE_ACQUIRED_AT: now,
                },
            },
            "spec": {
                "holderIdentity": self._job,
                "acquireTime": now,
                "leaseDurationSeconds": self._deadline + _BEYOND_DEADLINE,
            },
        }


@contextmanager
def _ignore_release_errors(owner: Owner, job: str) -> Iterator[None]:
    """Log and ignore errors while releasing a lease. The lease expires by itself, so the only cost is a delay."""
    try:
        with suppress(NotFound, Conflict):
            yield
    except ApiError as error:
        logger.warning(
            "Failed to release a lease; it will expire by itself",
            namespace=owner.namespace,
            job=job,
            err=error,
        )


def _holder(lease: Object) -> str:
    return str(mapping_at(lease, "spec").get("holderIdentity") or "")


def _acquired_at(lease: Object) -> datetime:
    annotated = time_of(annotations_of(lease).get(storage_keys.LEASE_ACQUIRED_AT))
    return annotated or time_of(mapping_at(lease, "spec").get("acquireTime")) or created_at(lease)
