"""Detects Jobs that cannot start or are no longer wanted, and stops them.

A Job is stopped by moving its deadline into the past. The Job controller then terminates the pod, and the leases stay
held until both the Job and the pod have ended (`Leases.is_free`). Safety therefore does not depend on the container not
having started. A container that starts at the same moment is interrupted under its leases, like any other run.

Kubernetes ignores the deadline of a suspended Job. If such a Job never had a pod, stopping it marks it as finished, and
its per-run Secret is deleted. If it is resumed later, its pod lacks that Secret, and its deadline has passed.

A tool such as Kueue may suspend a Job. One that has no pod yet counts as unable to start after two minutes. If the Job
had started, its object waits until a user resumes or deletes it.

Any other Job that cannot start is stopped after five minutes, or after fifteen if no cause is visible.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final

import msgspec

from captf_controllers.api import names, storage_keys
from captf_controllers.jobs.views import CREATION_FAILURES, JobView, PodFacts, Stop, list_pods, newest_pod
from captf_controllers.status.conditions import MAX_NOTE_BYTES, legible
from captf_runtime.client.errors import Conflict, NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import JOB, SECRET

FIRST_CHECK_AGE: Final = timedelta(seconds=10)
"""The pods of a younger Job are not read, because most pods start within this time."""

STUCK_JOB_AGE: Final = timedelta(seconds=60)
"""How long a new Job may wait for its Secret, node and volumes before it counts as stuck."""

_NO_POD_AGE: Final = timedelta(minutes=2)
_GIVE_UP_AGE: Final = timedelta(minutes=5)
_SLOW_START_AGE: Final = timedelta(minutes=15)
_NEVER_ADMITTED: Final = (
    "it was suspended, for example by a queueing system, and will not run. Let that system admit the next Job, "
    "or exempt CAPTF's Jobs from it"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class StopSignals:
    """The facts about an object that can be a reason to stop its active Job."""

    deleting: bool = False
    retain: bool = False
    abandon: bool = False
    destroy_failed: bool = False  # An earlier destroy Job failed in a way that permits an abandon.
    changed: bool = False  # The image, variables or Job settings changed after the Job was created.
    blocks_other_object: bool = False  # Another object waits for the Job at the operation gate.


def never_started(job: JobView, pods: Sequence[PodFacts]) -> bool:
    """Return whether the kubelet reports that the module container has not started. A deleted pod may have started."""
    if pods:
        return not any(pod.source_ever_started or pod.ended for pod in pods)
    if job.suspended and job.started is not None:
        return False  # A suspension deletes the pods, and the Job's status does not count them.
    return not job.had_pods


def suspension(job: JobView, now: datetime) -> Stop | None:
    """Return the explanation for a suspended Job, or None during the usual wait for a queueing system."""
    if now - job.created < _NO_POD_AGE:
        return None
    resume = f"""kubectl patch job -n {job.namespace} {job.name} -p '{{"spec":{{"suspend":false}}}}'"""
    return Stop(
        "CannotStart",
        f"it is suspended, for example by a queueing system. Let that system admit it, or resume it: {resume}",
    )


def find_start_blocker(job: JobView, pods: Sequence[PodFacts], now: datetime) -> Stop | None:
    """Return why the Job cannot start, or None if it has started or may just be slow. This function is pure."""
    age, pod = now - job.created, newest_pod(pod for pod in pods if pod.job_uid == job.uid)
    if age < FIRST_CHECK_AGE or not never_started(job, pods):
        return None
    if job.suspended:
        return suspension(job, now)
    if pod is None:
        detail = (
            "no pod was created, possibly because a quota, a policy or an admission webhook rejects it. Check the "
            f"events: kubectl describe job -n {job.namespace} {job.name}"
        )
        return Stop("CannotStart", detail) if age >= _NO_POD_AGE else None
    if (pull := pod.pull_failure) is not None:
        return Stop("CannotPull", f"image {pull.image or job.image} cannot be pulled ({pull.reason})")
    events = f"kubectl events -n {job.namespace} --for pod/{pod.name}"
    failed = next((item for item in pod.waiting if item.reason in CREATION_FAILURES), None)
    if failed is not None:
        detail = f"container {failed.name} cannot be created: {failed.reason}: {failed.message}"
    elif now - pod.created < STUCK_JOB_AGE:
        return None
    elif pod.unschedulable:
        detail = f"its pod cannot be scheduled: {pod.unschedulable}"
    elif pod.unprepared:
        detail = f"its pod is waiting for a volume (such as a missing Secret) or its network. Check: {events}"
    elif age >= _SLOW_START_AGE:
        detail = f"its module container has not started within 15 minutes. Check: {events}"
    else:
        return None
    return Stop("CannotStart", legible(detail, MAX_NOTE_BYTES).rstrip(".: "))


def decide_stop(job: JobView, pods: Sequence[PodFacts], now: datetime, signals: StopSignals) -> Stop | None:
    """Return why an unfinished Job must be stopped now, or None to let it continue. This function is pure.

    A Job whose Terraform run has started is stopped only if it is a destroy, and only because a user has chosen to
    retain or abandon the infrastructure instead.

    An abandon stops a destroy only if its pod cannot start, or if it is a retry. A stopped destroy may have deleted a
    machine's VM but not its disks. The machine that adopts them creates no VM, and is not replaced automatically.
    """
    for pod in pods:
        if pod.job_uid == job.uid and pod.only_sidecar_running:
            return Stop(
                "RunSucceeded" if pod.source_succeeded else "RunFailed",
                pod.kill_reason,
                at=now.replace(microsecond=0),
                result=pod.termination_message,
                image_id=pod.source_image_id,
            )
    reason = _reason_to_stop(job, pods, now, signals)
    if reason is not None and job.suspended and not pods:
        # The Job is finished from now on, so the advice to resume it no longer applies.
        detail = _NEVER_ADMITTED if reason.could_not_start else reason.detail
        return Stop(reason.cause, detail, at=now.replace(microsecond=0))
    return reason


def _reason_to_stop(
    job: JobView, pods: Sequence[PodFacts], now: datetime, signals: StopSignals
) -> Stop | None:
    not_started, blocker = never_started(job, pods), find_start_blocker(job, pods, now)
    if signals.deleting:
        stoppable = not_started or (job.op == "destroy" and not all(pod.ended for pod in pods))
        if stoppable and signals.retain:
            return Stop("Unwanted", "the deletion policy is Retain")
        if stoppable and signals.abandon and signals.destroy_failed:
            return Stop("Unwanted", "a user abandoned the infrastructure")
        if not_started and job.op not in ("destroy", "restore"):
            return Stop("Unwanted", "it had not started when the object was deleted")
    if not_started and any(pod.sidecar_rejects_arguments for pod in pods if pod.job_uid == job.uid):
        return Stop("WrongRunner", "the sidecar rejects its arguments")
    if not_started and signals.changed:
        return Stop("Unwanted", "it had not started when its image, inputs or Job settings changed")
    urgent = signals.blocks_other_object or (signals.deleting and signals.abandon)
    return blocker if urgent or now - job.created >= _GIVE_UP_AGE else None


def stop(client: Verbs, job: JobView, reason: Stop) -> bool:
    """Stop the Job and record the reason on it, in one write.

    Return False if the Job was modified or deleted after it was read. The next reconcile then decides again.
    """
    patch = {
        "metadata": {
            "resourceVersion": job.resource_version,
            "annotations": {storage_keys.STOPPED: msgspec.json.encode(reason).decode()},
        },
        "spec": {"activeDeadlineSeconds": 1},
    }
    try:
        client.patch(JOB, job.name, patch, job.namespace)
    except (NotFound, Conflict):
        return False
    return True


def stop_if_blocking(client: Verbs, job: JobView, now: datetime) -> bool:
    """Stop another object's Job that this object waits for, if that Job cannot start.

    A cluster's apply or destroy never overlaps with one of its machines or pools, so the Job would block them. Return
    whether to requeue soon.
    """
    if not job.of_workload or job.is_finished or job.ready:
        return False
    if job.stop is not None:
        return True
    if now - job.created < FIRST_CHECK_AGE:
        return job.unready
    reason = decide_stop(
        job, list_pods(client, job.namespace, job.name), now, StopSignals(blocks_other_object=True)
    )
    return reason is not None and stop(client, job, reason)


def lacks_secret(client: Verbs, job: JobView, pods: Sequence[PodFacts], now: datetime) -> bool:
    """Return whether the Job's pod waits for its per-run Secret, which an interrupted reconcile never created."""
    if now - job.created < STUCK_JOB_AGE or any(pod.phase != "Pending" for pod in pods):
        return False
    try:
        client.get(SECRET, names.per_run_secret(job.name), job.namespace, metadata_only=True)
    except NotFound:
        return True
    return False
