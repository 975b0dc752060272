"""Builds the event for each Job whose outcome a reconcile records. All functions are pure.

Refreshes and drift checks run periodically, so they have an event only if they fail. A restore, a successful plan and
a plan that changed since its approval have events of their own.
"""

from __future__ import annotations

from collections.abc import Iterator

from captf_controllers.api import reasons, storage_keys
from captf_controllers.api.workspace import WorkspaceStatus
from captf_controllers.jobs import summaries
from captf_controllers.jobs.history import History, retry_note
from captf_controllers.jobs.operations import BACKGROUND
from captf_controllers.jobs.outcomes import FinishedJob
from captf_controllers.status.conditions import MAX_NOTE_BYTES
from captf_controllers.status.events import shorten
from captf_controllers.status.observation import Observation
from captf_controllers.status.transitions import EventSpec, condition_note


def job_events(
    jobs: History, stored: WorkspaceStatus, *, failed_limit: int, ineffective_destroy: str = ""
) -> Iterator[EventSpec]:
    """Yield one event for each Job that has finished since `stored` was written, oldest first.

    Args:
        ineffective_destroy: the name of a destroy Job that succeeded without destroying the object's resources.
    """
    # If marking a Job as recorded failed, only the stored status shows that it was reported.
    reported = stored.last_run.job if stored.last_run else ""
    active = stored.active_job.name if stored.active_job else ""
    reported_until = next((job.finished_at for job in jobs.finished if job.name == reported), None)
    for job in reversed(jobs.finished):
        if not job.is_new:
            continue
        # The active Job may end in the same second as the reported one, or reuse the name of that Job.
        if reported_until is not None and job.finished_at <= reported_until and job.name != active:
            continue
        if job.name == ineffective_destroy:
            yield _failed(job, summaries.ineffective_destroy_observation(job.name), "")
        elif event := _outcome(job, retry_note(jobs.failures(job.op), failed_limit)):
            yield event


def _outcome(job: FinishedJob, retry: str) -> EventSpec | None:
    if job.op in ("", "restore") or job.plan_changed or (job.op == "destroy" and job.replaced):
        return None
    if job.fell_back:
        return None  # The Job could not pull its image, which the event of the fallback has reported.
    if job.succeeded:
        return _succeeded(job) if job.op in ("apply", "destroy") else None
    if job.blocked:
        note = f"Job {job.name} stopped before a plan that needs approval; nothing was applied"
        if job.job.annotations.get(storage_keys.APPROVAL_HASH):
            note += "; the plan was checked because the cluster's exports changed"
        return EventSpec("Warning", reasons.DESTRUCTIVE_PLAN_BLOCKED, note, job.name)
    if job.interrupted:
        note = f"{job.op} Job {job.name} was interrupted; it is retried without backoff"
        return EventSpec("Warning", reasons.EVENT_JOB_INTERRUPTED, note, job.name)
    failure = (summaries.drift_observation if job.op in BACKGROUND else summaries.apply_observation)(job)
    return _failed(job, failure, retry) if failure is not None else None


def _succeeded(job: FinishedJob) -> EventSpec:
    note = f"{job.op} Job {job.name} succeeded"
    if job.job.started is not None:
        note += f" in {round((job.finished_at - job.job.started).total_seconds())}s"
    if job.result is not None and (counts := job.result.changes) is not None:
        note += f": {counts.add} added, {counts.change} changed, {counts.destroy} destroyed"
        note += f", {counts.imported} imported" if counts.imported else ""
    return EventSpec("Normal", reasons.EVENT_JOB_SUCCEEDED, note, job.name)


def _failed(job: FinishedJob, failure: Observation, retry: str) -> EventSpec:
    """Return the event of a failed Job. The error is truncated so that the time of the retry always fits."""
    timed_out = failure.reason in (reasons.JOB_DEADLINE_EXCEEDED, reasons.DRIFT_JOB_DEADLINE_EXCEEDED)
    note = condition_note(failure)
    if retry:
        tail = f"; {retry}"
        # A Terraform error may end with a period, a colon or no punctuation.
        note = shorten(note.rstrip(".:; "), MAX_NOTE_BYTES - len(tail.encode())) + tail
    reason = reasons.JOB_DEADLINE_EXCEEDED if timed_out else reasons.EVENT_JOB_FAILED
    return EventSpec("Warning", reason, note, job.name)
