"""Describes the waits for which `captf why` has more to report than a condition: a pause, a Job and a backoff."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import NamedTuple

from captf_controllers.api import annotations as keys
from captf_controllers.api import conditions as types
from captf_controllers.api import names, reasons
from captf_controllers.api.conditions import FALSE
from captf_controllers.jobs.views import JobView
from captf_controllers.observe import messages, suggestions
from captf_controllers.observe.details import Details
from captf_controllers.observe.recovery import RecoveryOption
from captf_controllers.status.conditions import sentence
from captf_controllers.status.observation import Observation
from captf_runtime.objects import (
    format_time,
)

#: The consequence of stopping a destroy Job.
PARTIAL_DESTROY = "the infrastructure is left partly destroyed: destroyed resources are not created again"


class Description(NamedTuple):
    """The part of a `waits.Wait` that `captf why` prints. The fields have the same meaning."""

    title: str
    cause: str
    ends: str
    options: tuple[RecoveryOption, ...]


def externally_managed(details: Details) -> Description:
    """Describe an externally managed object that is not being deleted."""
    return Description(
        "the object is externally managed, so CAPTF does not reconcile it",
        f"The annotation {keys.MANAGED_BY} is set.",
        "that annotation is removed",
        tuple(suggestions.manage_again(details)),
    )


def paused(details: Details) -> Description:
    """Describe a pause with all its causes. The `Paused` condition names only the first."""
    cluster = details.owners.pausing_cluster
    causes = [messages.paused_by_cluster(cluster)] if cluster else []
    if details.annotation(keys.PAUSED) is not None:
        causes.append(messages.PAUSED_BY_ANNOTATION)
    return Description(
        "the deletion is waiting: the object is paused" if details.deleting else "the object is paused",
        f"{sentence(' and '.join(causes))}. A paused object starts no Job"
        + (" and is neither destroyed, retained nor abandoned." if details.deleting else "."),
        "the object is unpaused",
        tuple(suggestions.unpause(details)),
    )


def job_running(details: Details, job: JobView) -> Description:
    """Describe the wait for the object's active Job, with the state of its pod and its progress."""
    started = job.started or job.created
    deadline = started + timedelta(seconds=details.config.jobs.deadline_seconds)
    message = f"Job {job.name} (attempt {job.attempt or 1})"
    if details.pod is None:
        message += " has no pod yet."
    else:
        message += f", pod {details.pod.name} is {details.pod.phase}."
        for container in details.pod.waiting:
            detail = f": {container.message}" if container.message else ""
            message += f" Container {container.name} is waiting: {container.reason}{detail}."
    if details.pod and details.pod.phase == "Running" and (step := details.ledger.step_of(job.name)):
        message += f" Progress: {step}."
    if last := details.latest_progress_line(job):
        message += f" Latest output: {last}."
    if lock := details.foreign_lock:
        message += f" The state is locked by {lock.holder}, and the Job waits for that lock."
    if details.deleting:
        message += f" {_effect_on_job(details)}"
    return Description(
        f"the {job.op} Job is running",
        message,
        f"the Job finishes, or reaches its deadline at {format_time(deadline)}",
        tuple(suggestions.follow_job(details, job.name)),
    )


def _effect_on_job(details: Details) -> str:
    """Describe what Retain and abandon do to the active Job of a terminating object."""
    if not details.stops_active_job("retain"):
        return "Retain and abandon take effect after the Job has finished."
    text = "Retain and abandon stop the Job."
    if not details.stops_active_job("abandon"):
        text = "Retain stops the Job, and abandon takes effect only if the Job fails."
    return f"{text} If the Job is stopped, {PARTIAL_DESTROY}." if details.destroy_has_begun else text


def next_attempt(details: Details, condition: Observation) -> datetime | None:
    """Return when the backoff after the condition's failed Job ends, or None if the object waits for something else."""
    if (
        condition.status != FALSE
        or details.active
        or details.paused
        or condition.reason == reasons.JOB_CANNOT_START
    ):
        return None
    if not details.deleting and details.conditions.reason(types.STATE_READABLE) in reasons.STATE_HOLDS:
        return None
    if any(job.name == condition.job and not job.counts_as_failure for job in details.jobs.finished):
        return None
    op = names.job_op(details.kind.kind, details.name, condition.job)
    return details.retry_at(op) if op else None
