"""Adds to the conditions of a live object what its missing resources wait for. All functions are pure."""

from __future__ import annotations

from captf_controllers.api import causes, reasons
from captf_controllers.api.kinds import TERRAFORM_MACHINE
from captf_controllers.jobs.operations import BACKGROUND
from captf_controllers.missing.explanation import cause_of_degraded, explain_stop
from captf_controllers.reconcile.results import Results
from captf_controllers.status.observation import Observation


def with_missing_resources(
    results: Results, desired: Observation, current: Observation | None
) -> Observation:
    """Return a condition with the cause of the current verdicts. Its `detail` keeps the Job's own message."""
    # A retry must not interrupt the report, or no alert would fire for a cause that lasts.
    if desired.reason == reasons.DRIFT_JOB_RUNNING and current and current.cause in causes.OF_MISSING:
        desired = current
    situation = results.normal.missing
    if situation is None:
        return desired
    if desired.reason == reasons.INSTANCE_DEGRADED and results.kind == TERRAFORM_MACHINE:
        return desired._replace(cause=cause_of_degraded(situation) if situation.listed.entries else "")
    if desired.cause not in causes.OF_MISSING:
        return desired
    if desired.reason == reasons.APPLY_FAILED:
        op = "apply"
    elif desired.reason == reasons.DRIFT_JOB_FAILED:
        check = results.jobs.newest_outcome(*BACKGROUND)
        op = check.op if check else "refresh"
    else:
        return desired
    found = explain_stop(situation, op, desired.cause, results.normal.in_use)
    return desired._replace(cause=found.cause, message=found.after(desired.finding), detail=desired.finding)
