"""Reports in `status.runRequests` and in events what became of each requested refresh, drift check or retry."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from captf_controllers.advice import recovery
from captf_controllers.api import conditions as types
from captf_controllers.api import reasons
from captf_controllers.api.workspace import MAX_REQUEST_MESSAGE, ActiveJob, RequestPhase, RunRequest
from captf_controllers.deletion.waits import Wait
from captf_controllers.jobs import summaries
from captf_controllers.jobs.history import History
from captf_controllers.jobs.operations import BACKGROUND, condition_type
from captf_controllers.jobs.outcomes import FinishedJob
from captf_controllers.jobs.views import JobView
from captf_controllers.observe import run_requests
from captf_controllers.reconcile.next_job import STATE_HELD
from captf_controllers.reconcile.results import ActiveJobCheck, JobStart, Normal, Results
from captf_controllers.status.conditions import job_message, legible
from captf_controllers.status.observation import Observation, Observations
from captf_controllers.status.rejections import is_rejection
from captf_controllers.status.transitions import EventSpec, is_abnormal


class RequestReport(NamedTuple):
    """The new `status.runRequests`, the events for its changes, and the annotation with the handled requests."""

    requests: tuple[RunRequest, ...]
    events: Sequence[EventSpec]
    handled: str | None


def report_requests(results: Results, conditions: Observations) -> RequestReport | None:
    """Return what became of the requests, or None if this reconcile did not consider them. This function is pure.

    `conditions` are the conditions that this reconcile is about to write.
    """
    if results.preflight.skip_reason not in (None, "owner-gate"):
        return None
    stored = results.stored_status.run_requests or ()
    requests = [_advance(results, request, conditions) for request in run_requests.current(results)]
    known = {(request.type, request.requested_at, request.phase) for request in stored}
    changed = [one for one in requests if (one.type, one.requested_at, one.phase) not in known]
    events = [event for request in changed for event in _events(request)]
    # The annotation is patched before the status. If only the first patch succeeded, the request would count as
    # handled and never be reported. A start or a rejection is therefore remembered by the following reconcile.
    reported = (one for one in requests if one not in changed or one.phase not in ("Running", "Rejected"))
    return RequestReport(tuple(requests), events, run_requests.handled_annotation(results, reported))


def _events(request: RunRequest) -> Iterator[EventSpec]:
    subject = f"The {request.type} request in {run_requests.ANNOTATIONS[request.type]}"
    if request.phase == "Running":
        note = f"{subject} is served by Job {request.job}"
        yield EventSpec("Normal", reasons.EVENT_RUN_REQUEST_STARTED, note, request.job or "")
    elif request.phase in ("Blocked", "Rejected"):
        note = f"{subject} is {request.phase.lower()}. {request.message}"
        yield EventSpec("Warning", reasons.EVENT_RUN_REQUEST_NOT_STARTED, note)


def _in_phase(request: RunRequest, phase: RequestPhase, message: str = "", job: str = "") -> RunRequest:
    return replace(
        request, phase=phase, message=legible(message, MAX_REQUEST_MESSAGE) or None, job=job or None
    )


def _advance(results: Results, request: RunRequest, conditions: Observations) -> RunRequest:
    """Return the request with the phase that it has at the end of this reconcile."""
    if request.phase == "Running" and results.finished.recorded:
        request = _follow_job(request, results.jobs, results.active, results.status.active_job, conditions)
    if not request.is_open:
        return request
    wanted = run_requests.operations(results, request)
    if job := _started_job(request, wanted, results.start, results.active.running):
        return _in_phase(request, "Running", job=job)
    if reason := _why_not_started(results, request, conditions):
        return _in_phase(request, *reason)
    return request if results.error is not None else _in_phase(request, "Pending")


def _follow_job(
    request: RunRequest,
    jobs: History,
    check: ActiveJobCheck,
    active: ActiveJob | None,
    conditions: Observations,
) -> RunRequest:
    """Return a running request with its Job's result. It is open again if the controller discarded the Job."""
    finished = next((job for job in jobs.finished if job.name == request.job), None)
    if request.job == check.deleted_job or (finished is not None and finished.replaced):
        return _in_phase(request, "Pending")
    if finished is not None:
        return _with_result(request, finished, conditions)
    exists = any(view.name == request.job for view in jobs.views)
    # The status stops naming the Job once the API server has confirmed that the cache is not just behind.
    if exists or check.uncached or (active is not None and active.name == request.job):
        return request
    text = f"Job {request.job} was deleted before its result was read"
    return _in_phase(request, "Failed", text, request.job or "")


def _with_result(request: RunRequest, job: FinishedJob, conditions: Observations) -> RunRequest:
    if not job.succeeded:
        failure = (summaries.drift_observation if job.op in BACKGROUND else summaries.apply_observation)(job)
        text = failure.finding if failure is not None else job_message(job.name, "interrupted")
        return _in_phase(request, "Failed", text, job.name)
    if job.op == "drift" and job.result is None:
        return _in_phase(
            request, "Failed", f"Job {job.name} finished, but its result could not be read", job.name
        )
    if job.op == "drift":
        drift = conditions[types.DRIFT_DETECTED]
        request = replace(request, drift_detected=drift.status == types.TRUE)
        return _in_phase(request, "Succeeded", drift.finding, job.name)
    return _in_phase(request, "Succeeded", f"Job {job.name} succeeded", job.name)


def _started_job(
    request: RunRequest, wanted: Collection[str], start: JobStart, active: JobView | None
) -> str:
    """Return the name of the Job that serves an open request from now on, or "".

    A retry that is already running serves a retry request. A running check does not serve a request for a check,
    because it may have read the infrastructure before the request was made.
    """
    if start.created_job and start.request is not None and start.request.operation in wanted:
        return start.created_job
    if request.type == "retry" and active is not None and active.op in wanted:
        return active.name
    return ""


def _why_not_started(
    results: Results, request: RunRequest, conditions: Observations
) -> tuple[RequestPhase, str] | None:
    """Return the phase and the message of an open request, or None if this reconcile did not find a reason."""
    if results.deleting and request.type != "retry":
        return "Rejected", "The object is being deleted, so it runs no refresh or drift check"
    if results.preflight.paused:
        return "Blocked", "The object is paused. No Job starts until it is unpaused"
    if results.preflight.skip_reason:
        return _waits_for("The object has no valid owner", conditions[types.DEPENDENCIES_READY])
    if not results.finished.recorded:
        return None
    decision = results.normal.decision
    if results.state_hold is not None or results.retained_by or decision is STATE_HELD:
        if results.status.active_job is None:
            cause = types.RESTORE_JOB_SUCCEEDED if results.push_pending else types.STATE_READABLE
            return "Blocked", _quote("No Job runs while the object is held", conditions.get(cause))
    elif request.type == "retry":
        failed = run_requests.failed_operations(results)
        if nothing := _nothing_to_retry(failed, results.normal, results.status.active_job, conditions):
            return "Rejected", nothing
    if active := results.status.active_job:
        return "Pending", f"Waiting for {active.operation} Job {active.name} to finish"
    return _why_no_job(results, request, conditions)


def _nothing_to_retry(
    failed: Sequence[str], normal: Normal, active: ActiveJob | None, conditions: Observations
) -> str:
    """Return why a retry has no effect, or "" if it applies to a failed operation."""
    if failed:
        obsolete = normal.decision is not None and not normal.apply_due and BACKGROUND.isdisjoint(failed)
        return f"Nothing to retry: the {failed[0]} that failed is no longer needed" if obsolete else ""
    if active:
        return f"Nothing to retry: {active.operation} Job {active.name} is running"
    if (restore := conditions.get(types.RESTORE_JOB_SUCCEEDED)) and restore.reason == reasons.RESTORE_FAILED:
        return (
            "A retry does not repeat a failed restore, because it replaces the state. Use captf state restore"
        )
    return "Nothing to retry: no Job is waiting for its backoff to end"


def _why_no_job(
    results: Results, request: RunRequest, conditions: Observations
) -> tuple[RequestPhase, str] | None:
    """Return what kept an object that is neither paused, held nor busy from starting a Job."""
    start, decision = results.start, results.normal.decision
    if start.blocker is not None and start.blocker.reason in reasons.WAITS:
        return "Pending", start.blocker.detail
    if start.credentials is not None and (missing := start.credentials.first_not_true):
        return _waits_for("The credentials are not ready", missing)
    if start.blocker is not None:
        return "Blocked", f"The Job cannot start ({start.blocker.reason})"
    if start.request is not None and start.error is not None and is_rejection(start.error):
        rejected = conditions.get(
            types.DELETING if results.deleting else condition_type(start.request.operation)
        )
        return "Blocked", _quote("The API server rejected the Job", rejected)
    for step in results.deletion.steps:
        if isinstance(step, Wait):
            return "Blocked", f"The deletion is waiting ({step.reason})"
    if decision is None:
        return None
    if decision.operation is None and decision.waiting_reason:
        return "Blocked", _quote("A plan must be approved first", conditions.get(types.APPLY_JOB_SUCCEEDED))
    if decision.operation is None and results.normal.apply_due and request.type != "retry":
        return "Blocked", f"A failed apply must succeed first. You can {recovery.retry_phrase(results.owner)}"
    if results.normal.inputs is not None and results.normal.inputs.gate is not None:
        return _waits_for("The inputs are not available", conditions[types.DEPENDENCIES_READY])
    return None


def _waits_for(text: str, condition: Observation) -> tuple[RequestPhase, str]:
    """Return `Blocked` if a user must fix what the condition reports, and `Pending` for a normal wait."""
    return "Blocked" if is_abnormal(condition) else "Pending", _quote(text, condition)


def _quote(text: str, condition: Observation | None) -> str:
    return f"{text} (condition {condition.type}: {condition.reason})" if condition is not None else text
