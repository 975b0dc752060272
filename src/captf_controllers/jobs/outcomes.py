"""Determines how a Job ended, and records that outcome in annotations of the Job.

The first reconcile that sees a finished Job reads its pods and result document. Later reconciles read only the
annotations, so a recorded Job costs no API request.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from functools import partial
from typing import Final

from captf_controllers.api import annotations as keys
from captf_controllers.api import names, storage_keys
from captf_controllers.job_sample import JobResult
from captf_controllers.jobs.attachments import read_saved_result
from captf_controllers.jobs.drain_label import remove_drain_label
from captf_controllers.jobs.operations import BACKGROUND
from captf_controllers.jobs.result import is_from_wrong_runner, known_kind, parse_result
from captf_controllers.jobs.views import JobPhase, JobView, PodFacts, list_pods, newest_pod
from captf_controllers.ledger.unfinished import Progress
from captf_controllers.runner.origin import JOB_UID_FILE
from captf_controllers.runner.protocol.result import Result
from captf_controllers.runner.protocol.verification import VerificationReport
from captf_controllers.state.lock import lock_unchanged, lock_version
from captf_controllers.state.parsing import data_of
from captf_controllers.state.restore import StateEdit, parse_edit
from captf_controllers.status.rejections import is_uid_mismatch
from captf_runtime.client.errors import ApiError, Conflict, Invalid, NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.log import get_logger
from captf_runtime.objects import JOB, SECRET, Object, owner_references, uid_of

logger = get_logger(__name__)

#: After this many interruptions in a row, a missing pod counts as a failure. A tool that deletes failed pods at once
#: looks like an eviction, and it must not disable the backoff.
_MAX_PRESUMED_EVICTIONS: Final = 3


@dataclass(frozen=True, slots=True)
class FinishedJob:
    """A finished Job and its outcome.

    `succeeded` can differ from the Job's own condition: a plan Job that produced no readable plan has failed. A
    successful Job has none of the failure flags. At most one of `interrupted`, `blocked` and `plan_changed` is true.

    `result` and `pod` are None if an earlier reconcile recorded the Job. `pods_running` is true if a pod of the Job had
    not ended when the pods were read.
    """

    job: JobView
    succeeded: bool
    interrupted: bool = False
    blocked: bool = False
    plan_changed: bool = False
    plan_unreadable: bool = False
    pull_failed: bool = False
    image_invalid: bool = False
    result: Result | None = None
    pod: PodFacts | None = None
    pods_running: bool = False
    stopped_late: bool = False
    #: The Job stopped because it could not find resources that may still exist.
    resources_missing: bool = False
    #: The runner is from another release, and has stopped before it ran Terraform.
    wrong_runner: bool = False
    #: The Job has failed, `status.lastRun` already names it, and its pod is gone. Such a Job can look new again, after
    #: a crash or in a lagging cache. The status then has details from the pod that this value lacks.
    is_reread: bool = False

    @property
    def name(self) -> str:
        return self.job.name

    @property
    def op(self) -> str:
        return self.job.op

    @property
    def is_new(self) -> bool:
        """Whether no earlier reconcile has recorded the Job's outcome."""
        return not self.job.is_recorded

    @property
    def deadline(self) -> bool:
        """Whether the Job was terminated because it reached its `activeDeadlineSeconds`.

        The reason `DeadlineExceeded` is not reliable. If the Job controller's status update conflicts, it retries, sees
        the terminated pod and reports a pod failure instead. A run that was stopped at or after the deadline therefore
        also counts.
        """
        return self.job.deadline_exceeded or self.stopped_late

    @property
    def finished_at(self) -> datetime:
        """The time at which the Job's terminal condition was set."""
        return self.job.finished or self.job.created

    @property
    def order(self) -> tuple[datetime, datetime]:
        """The sort key that puts the Jobs of one object in the order in which they ran.

        Kubernetes records times in whole seconds. An object's Jobs never overlap, so creation time breaks a tie.
        """
        return self.finished_at, self.job.created

    @property
    def counts_as_failure(self) -> bool:
        """Whether the Job increases the backoff of its operation.

        A Job that reached its deadline does, even if the runner reported an interruption. A Job that was interrupted
        externally or that waits for approval does not.
        """
        return not (self.succeeded or self.interrupted or self.blocked or self.plan_changed)

    @property
    def replaced(self) -> bool:
        """Whether CAPTF stopped the Job because it was outdated or no longer wanted.

        A user's request that started the Job, such as a restore annotation, stays in effect.
        """
        return self.interrupted and self.job.stop is not None and self.job.stop.cause == "Unwanted"

    @property
    def fell_back(self) -> bool:
        """Whether CAPTF stopped the Job in order to run a fallback image instead."""
        return self.replaced and self.job.stop is not None and self.job.stop.for_fallback

    @property
    def waits_for_approval(self) -> bool:
        """Whether the Job stopped because a user must approve its plan."""
        return self.blocked or self.plan_changed

    @property
    def result_label(self) -> JobResult:
        """The value of the `result` label in the Job metrics.

        The destroy or check of each deleted VM stops a few times before its release, which must start no alert.
        """
        if self.resources_missing and self.op != "apply":
            return "blocked"
        flags: tuple[JobResult, ...] = ("succeeded", "blocked", "plan_changed", "deadline", "interrupted")
        return next((flag for flag in flags if getattr(self, flag)), "failed")

    @property
    def edit(self) -> StateEdit | None:
        """The user's edit of the state, if the Job was started to store one."""
        return parse_edit(self.job.annotations.get(keys.STATE_EDIT))

    @property
    def stored_backup(self) -> bool:
        """Whether a Job with a backup is known to have written it to the state. A destroy can fail afterwards."""
        return self.succeeded or (
            self.op == "destroy" and self.result is not None and self.result.reached("state-list")
        )

    @property
    def plan_hash(self) -> str:
        """The hash of the plan that the Job produced, or "" if it produced none."""
        if self.result is not None and self.result.plan is not None:
            return self.result.plan.hash
        return self.job.annotations.get(storage_keys.PLAN_HASH, "")

    @property
    def is_routine_check(self) -> bool:
        """Whether this is a refresh or drift check that succeeded and reported no missing resource."""
        missed = self.verification is not None and self.verification.not_found
        return self.op in BACKGROUND and self.succeeded and not missed

    @property
    def verification(self) -> VerificationReport | None:
        """The credentials that a newly finished Job ran with and what they could see, if the Job reported that."""
        return self.result.verification if self.result is not None else None

    @property
    def image_id(self) -> str:
        """The image ID that the container runtime reported, such as `registry/x@sha256:…`, or "" if it is unknown."""
        if self.pod is not None:
            return self.pod.source_image_id
        return self.job.stop.image_id if self.job.stop is not None else ""


def classify(
    job: JobView,
    pods: Sequence[PodFacts],
    *,
    earlier_interruptions: int = 0,
    read_report: Callable[[], bytes] = bytes,
) -> FinishedJob:
    """Determine how a finished Job ended, from the Job and its pods.

    The result is the termination message of the newest pod. A Job without a result was interrupted if its pod was
    disrupted (by a drain, a taint or a preemption) or no longer exists: an eviction deletes the pod, while a pod that
    fails by itself is kept.

    Args:
        earlier_interruptions: how many Jobs of the same operation were interrupted directly before this one.
        read_report: see `parse_result`.
    """
    # Pods of an earlier Job with the same name may still await garbage collection.
    pod = newest_pod(item for item in pods if item.job_uid in ("", job.uid))
    result = parse_result(_termination_message(job, pod), read_report)
    read = FinishedJob(job, False, result=result, pod=pod, pods_running=not all(one.ended for one in pods))
    if job.phase is JobPhase.SUCCEEDED:
        unreadable = job.op == "plan" and (result is None or result.plan is None)
        return replace(read, succeeded=not unreadable, plan_unreadable=unreadable)
    kind = _error_kind(result)
    stopped = _was_stopped_from_outside(job, pod, result, earlier_interruptions)
    at_deadline = job.deadline_exceeded or job.overran
    resources_missing = (
        read.verification is not None and read.verification.stop is not None and kind in ("blocked", "step")
    )
    # No approval can end this wait, so the apply is retried like one that has failed.
    offers_no_plan = resources_missing and result is not None and result.plan is None
    return replace(
        read,
        interrupted=stopped and not at_deadline,
        stopped_late=stopped and job.overran,
        blocked=kind == "blocked" and job.op == "apply" and not offers_no_plan,
        plan_changed=kind == "plan-changed" and job.op == "apply",
        pull_failed=pod is not None and pod.pull_failure is not None,
        image_invalid=kind == "image-layout",
        resources_missing=resources_missing,
        wrong_runner=_has_wrong_runner(job, result),
    )


def _has_wrong_runner(job: JobView, result: Result | None) -> bool:
    if result is not None:
        return result.error is not None and is_from_wrong_runner(result.error)
    return job.stop is not None and job.stop.cause == "WrongRunner"


def _termination_message(job: JobView, pod: PodFacts | None) -> str:
    """Stopping a Job deletes its pod, so CAPTF copies an existing message to the Job."""
    if job.stop is not None and job.stop.result:
        return job.stop.result
    return pod.termination_message if pod else ""


def _error_kind(result: Result | None) -> str:
    if result is None or result.error is None:
        return ""
    return known_kind(result.error)


def _was_stopped_from_outside(
    job: JobView, pod: PodFacts | None, result: Result | None, earlier_interruptions: int
) -> bool:
    """Return whether a failed Job was ended by Kubernetes, a user or CAPTF, instead of failing by itself."""
    if result is not None:
        return _error_kind(result) == "interrupted"  # The runner knows whether it received a signal.
    if job.stop is not None:
        # CAPTF has stopped the Job. That is no interruption if the Job could not start, or if its run had ended.
        return job.stop.cause == "Unwanted"
    if pod is not None:
        return pod.disrupted
    if not job.had_pods:
        return False
    if job.overran:
        return True  # Kubernetes deletes the pod at the deadline.
    return earlier_interruptions < _MAX_PRESUMED_EVICTIONS  # The pod is gone, as after an eviction.


def outcome_from_annotations(job: JobView) -> FinishedJob:
    """Return the outcome of a Job that an earlier reconcile recorded, using only the Job and its annotations."""
    unreadable = job.marked(storage_keys.PLAN_UNREADABLE) and job.op == "plan"
    succeeded = job.phase is JobPhase.SUCCEEDED and not unreadable
    failed = job.phase is JobPhase.FAILED
    return FinishedJob(
        job=job,
        succeeded=succeeded,
        interrupted=failed and job.marked(storage_keys.INTERRUPTED) and not job.deadline_exceeded,
        blocked=failed and job.marked(storage_keys.DESTRUCTIVE_PLAN_BLOCKED),
        plan_changed=failed and job.marked(storage_keys.PLAN_CHANGED),
        plan_unreadable=unreadable,
        resources_missing=failed and job.marked(storage_keys.RESOURCES_MISSING),
        wrong_runner=failed and job.marked(storage_keys.WRONG_RUNNER),
    )


def newest_finished(finished: Iterable[FinishedJob]) -> list[FinishedJob]:
    """Sort finished Jobs newest first: by finish time, then by creation time, then by name."""
    return sorted(finished, key=lambda item: (item.order, item.name), reverse=True)


def collect_finished(client: Verbs, views: Iterable[JobView], *, last_run: str = "") -> list[FinishedJob]:
    """Return the outcomes of the finished Jobs, newest first. Pods are listed only for Jobs not yet recorded.

    Args:
        last_run: the name of the Job in `status.lastRun`.
    """
    finished: list[FinishedJob] = []
    interruptions: dict[str, int] = {}
    for view in sorted(views, key=lambda view: (view.created, view.attempt or 0)):
        if not view.is_finished:
            continue
        earlier = interruptions.get(view.op, 0)
        if view.is_recorded:
            job = outcome_from_annotations(view)
        else:
            pods = list_pods(client, view.namespace, view.name)
            read_report = partial(read_saved_result, client, view)
            job = classify(view, pods, earlier_interruptions=earlier, read_report=read_report)
            if view.name == last_run and job.pod is None and not job.succeeded:
                job = replace(job, is_reread=True)
        interruptions[view.op] = earlier + 1 if job.interrupted else 0
        finished.append(job)
    return newest_finished(finished)


def allow_drain(client: Verbs, finished: FinishedJob) -> None:
    """Remove the drain label from the Job's pod, if the pod has it."""
    if finished.pod is not None and finished.pod.has_drain_label:
        remove_drain_label(client, finished.job.namespace, finished.pod.name)


def annotate_outcome(client: Verbs, finished: FinishedJob) -> Object | None:
    """Record a Job's outcome in its annotations. Call this only after the object's status was written successfully.

    Return the stored Job's metadata, or None if it was deleted or replaced by another Job with the same name.
    """
    allow_drain(client, finished)  # This comes first, because the pods of a recorded Job are not read again.
    flags = {
        storage_keys.BOOKKEPT: True,
        storage_keys.INTERRUPTED: finished.interrupted,
        storage_keys.DESTRUCTIVE_PLAN_BLOCKED: finished.blocked,
        storage_keys.PLAN_CHANGED: finished.plan_changed,
        storage_keys.PLAN_UNREADABLE: finished.plan_unreadable,
        storage_keys.RESOURCES_MISSING: finished.resources_missing,
        storage_keys.WRONG_RUNNER: finished.wrong_runner,
    }
    annotations = {key: keys.TRUE for key, flag in flags.items() if flag}
    if finished.plan_hash:
        annotations[storage_keys.PLAN_HASH] = finished.plan_hash
    # The list with one empty entry clears managedFields, which are 40% of a Job that nothing will apply again.
    patch = {"metadata": {"uid": finished.job.uid, "annotations": annotations, "managedFields": [{}]}}
    try:
        return client.patch(JOB, finished.name, patch, finished.job.namespace, metadata_only=True)
    except (NotFound, Conflict):
        return None
    except Invalid as error:
        if is_uid_mismatch(error):
            return None
        raise


def delete_run_secret(client: Verbs, job: JobView) -> bool:
    """Delete the Secret with this Job's input files (its per-run Secret). Return True only if this call did so.

    The caller that gets True records the metrics, emits the outcome event and releases the leases. These therefore
    happen at most once across reconciles, restarts and replicas. A Secret that belongs to another Job with the same
    name is not deleted.
    """
    name = names.per_run_secret(job.name)
    try:
        secret = client.get(SECRET, name, job.namespace, metadata_only=True)
        owners = [reference.uid for reference in owner_references(secret)]
        if not owners:  # The reference was removed while the Job ran. The data also has the Job's UID.
            secret = client.get(SECRET, name, job.namespace)
            owners = [data_of(secret, JOB_UID_FILE).decode(errors="replace")]
        if job.uid not in owners:
            return False
        client.delete(SECRET, name, job.namespace, propagation_policy="Background", uid=uid_of(secret))
    except (NotFound, Conflict):
        return False
    return True


_DIGEST: Final = re.compile(r"@sha256:[0-9a-f]{64}$")
#: Matches containerd's name for an image that was loaded directly into a node, as kind does. It cannot be pulled.
_LOADED: Final = re.compile(r"(?:^|/)import-\d{4}-\d{2}-\d{2}@")


def pinned_digest(spec_image: str, image_id: str) -> str:
    """Return the digest that a pod ran, combined with the repository of the spec's image, or "" if none can be pulled.

    For example, the image ID `docker-pullable://mirror.example/x@sha256:…` and the spec image `registry.example/x:1`
    give `registry.example/x@sha256:…`. The node may have pulled through a registry mirror that later Jobs cannot reach.
    """
    reference = image_id.partition("://")[2] or image_id
    match = _DIGEST.search(reference)
    if match is None or not spec_image or _LOADED.search(reference):
        return ""
    repository = spec_image.partition("@")[0]
    path, slash, last = repository.rpartition("/")
    return f"{path}{slash}{last.partition(':')[0]}{match.group()}"


def may_have_applied_now(
    client: Verbs, job: FinishedJob, suffix: str, progress: Progress | None = None
) -> bool:
    """Return whether a failed apply may have changed resources. It may have, unless evidence shows otherwise.

    The evidence is, in this order: the runner's result, the progress that the runner wrote to the durable inputs
    Secret, the pod, and a state lock that has not changed since the Job was created.
    """
    if job.op != "apply" or job.succeeded or job.waits_for_approval or job.wrong_runner:
        return False
    if job.result is not None:
        # A runner that is interrupted between its plan and its apply lists the apply step without having run it.
        not_begun = job.interrupted and progress is not None and not progress.since
        skipped = not_begun and not any(step.seconds for step in job.result.steps if step.name == "apply")
        return job.result.reached("apply") and not skipped
    if progress is not None:
        return bool(progress.since)
    if job.pod is not None:
        return job.pod.source_ever_started
    recorded = job.job.annotations.get(storage_keys.STATE_LOCK_VERSION, "")
    try:
        return not lock_unchanged(recorded, lock_version(client, job.job.namespace, suffix))
    except ApiError as error:
        logger.warning(
            "Failed to read the state lock; assuming that the failed apply changed resources",
            namespace=job.job.namespace,
            job=job.name,
            err=error,
        )
        return True


def crashed(client: Verbs, job: FinishedJob, suffix: str, progress: Progress | None = None) -> bool:
    """Return whether a just-finished apply was interrupted after it may have changed resources.

    The progress that the runner wrote during the apply takes precedence over its final result, because the runner can
    report a result even though Terraform was killed.
    """
    if progress is not None:
        return job.is_new and progress.interrupted and not job.succeeded
    return job.is_new and job.result is None and may_have_applied_now(client, job, suffix)
