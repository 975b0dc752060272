"""Summarise the status of an object for ``captf top`` and ``captf timeline``.

The functions are pure and need only the object. They decide on condition reasons, never on message text.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from typing import Final, Literal

import msgspec

from captf_controllers.api import annotations as keys
from captf_controllers.api import conditions as types
from captf_controllers.api import reasons
from captf_controllers.api.catalog import Is
from captf_controllers.api.finalizers import finalizer_of
from captf_controllers.api.workspace import Condition, WorkspaceStatus
from captf_controllers.cli.problems import problem_conditions
from captf_controllers.cli.screens.canvas import Tone
from captf_controllers.jobs.operations import condition_type
from captf_controllers.status.conditions import Conditions
from captf_controllers.status.observation import stored_observations
from captf_controllers.status.transitions import is_abnormal
from captf_runtime.objects import Object, annotations_of, generation_of, has_finalizer, is_deleting

State = Literal["attention", "failed", "running", "waiting", "paused", "ready"]

#: The colour of each state, ordered from the most urgent to the least urgent.
STATES: Final[dict[State, Tone]] = {
    "attention": "magenta",
    "failed": "red",
    "running": "blue",
    "waiting": "yellow",
    "paused": "faint",
    "ready": "green",
}
URGENCY: Final = {state: place for place, state in enumerate(STATES)}

_RETRIED: Final = reasons.REASONS.that(Is.RETRIED)
_TRANSIENT: Final = reasons.REASONS.that(Is.TRANSIENT)


class ObjectStatus(msgspec.Struct, frozen=True, rename="camel"):
    """The most urgent fact about an object. ``reason`` is stable for scripts, and ``summary`` is for people."""

    state: State
    reason: str
    summary: str = ""
    since: datetime | None = None
    job: str | None = None
    progress: str | None = None
    retry_time: datetime | None = None


def status_summary(obj: Object) -> ObjectStatus:
    """Return the summarised status of a TerraformCluster, TerraformMachine or TerraformMachinePool."""
    if keys.MANAGED_BY in annotations_of(obj):
        return ObjectStatus("paused", "ExternallyManaged", "managed by another system")
    if is_deleting(obj) and not has_finalizer(obj, finalizer_of(obj["kind"])):
        return ObjectStatus("waiting", "OtherFinalizers", "waiting for the finalizers of other controllers")
    try:
        status = msgspec.convert(obj.get("status") or {}, WorkspaceStatus)
    except msgspec.ValidationError as error:
        return ObjectStatus("attention", "StatusUnreadable", f"the status cannot be decoded: {error}")
    conditions = Conditions.of(status.conditions)
    if (paused := conditions.get(types.PAUSED)) and paused.status == types.TRUE:
        state: State = "attention" if is_deleting(obj) else "paused"
        return ObjectStatus(state, paused.reason, paused.message, paused.last_transition_time)
    if found := list(_findings(status, conditions, is_deleting(obj))):
        return min(found, key=lambda one: URGENCY[one.state])
    if (deleting := conditions.get(types.DELETING)) and deleting.status == types.TRUE:
        # A deletion with neither a Job nor a wait is held, or the API server rejects one of its steps.
        cause = stored_observations(status)[types.DELETING].finding
        return ObjectStatus("attention", deleting.reason, cause, deleting.last_transition_time)
    ready = conditions.get(types.READY)
    if ready is None or is_deleting(obj) or status.observed_generation != generation_of(obj):
        return ObjectStatus("waiting", "NotReconciled", "not reconciled yet")
    if ready.status != types.TRUE:
        return ObjectStatus("waiting", ready.reason, ready.message, ready.last_transition_time)
    return ObjectStatus("ready", ready.reason, since=ready.last_transition_time)


def _findings(status: WorkspaceStatus, conditions: Conditions, deleting: bool) -> Iterator[ObjectStatus]:
    if job := status.active_job:
        summary = f"{job.operation}: {job.progress}" if job.progress else job.operation
        yield ObjectStatus("running", "JobRunning", summary, job.start_time, job.name, job.progress)
    for condition in problem_conditions(conditions, job.operation if job else "", deleting=deleting):
        if not (condition.reason in _RETRIED and job and condition_type(job.operation) == condition.type):
            yield _finding(status, condition)


def _finding(status: WorkspaceStatus, condition: Condition) -> ObjectStatus:
    reason, since, run = condition.reason, condition.last_transition_time, status.last_run
    entry = reasons.REASONS.get(reason)
    title = entry.description if entry is not None and entry.ends else condition.message
    if reason in _RETRIED and run and run.retry_time and condition_type(run.operation) == condition.type:
        summary = f"{run.operation}: {run.error.summary}" if run.error and run.error.summary else title
        return ObjectStatus("failed", reason, summary, since, run.job, retry_time=run.retry_time)
    if reason in reasons.APPROVAL_WAITS:
        return ObjectStatus("attention", reason, "a plan waits for approval", since)
    needs_attention = is_abnormal(condition) and reason not in _TRANSIENT
    return ObjectStatus("attention" if needs_attention else "waiting", reason, title, since)
