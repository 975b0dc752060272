"""The phases that follow up on a Job's lookups. The missing resources themselves are listed in the state."""

from __future__ import annotations

from contextlib import suppress

from captf_controllers.api import annotations as keys
from captf_controllers.api.kinds import MACHINE, TERRAFORM_MACHINE_POOL
from captf_controllers.jobs.operations import BACKGROUND
from captf_controllers.ledger import transitions
from captf_controllers.missing.requests import plan_offer_time
from captf_controllers.missing.situation import machines_of
from captf_controllers.reconcile.scope import Scope
from captf_controllers.state.missing import missing_in
from captf_runtime.client.errors import NotFound
from captf_runtime.objects import annotations_of, name_of, uid_of


def record_checks(scope: Scope) -> None:
    """Extend or end a pool's series of checks, and remove the mark of a restore once a Job has compared the names."""
    new = [job for job in reversed(scope.jobs.finished) if job.is_new]
    if scope.ledger.is_restored and any(job.succeeded and job.op in (*BACKGROUND, "apply") for job in new):
        scope.record(transitions.restored_state_compared(scope.ledger))
    if scope.kind != TERRAFORM_MACHINE_POOL:
        return
    series = scope.env.check_series
    for check in (job for job in new if job.op in BACKGROUND and not job.replaced):
        if (report := check.verification) and report.is_complete and report.not_found:
            series.add(scope.uid, check.job.created, scope.now)
        else:
            series.end(scope.uid)
    if scope.paused:
        series.end(scope.uid)


def end_recorded_moves(scope: Scope) -> None:
    """Remove what an earlier release has recorded about moved VMs, once a Job has found them."""
    report = scope.jobs.finished[0].verification if scope.jobs.finished else None
    if (
        report is None
        or not report.is_complete
        or scope.state is None
        or scope.state_hold
        or scope.retained_by
    ):
        return
    missed = {entry.machine for entry in missing_in(scope.state).entries if entry.is_vm}
    scope.record(transitions.moved_vms_found(scope.ledger, but=missed))
    if scope.kind != TERRAFORM_MACHINE_POOL:
        return
    for name, machine in machines_of(scope.env.cache, scope).items():
        if keys.INSTANCE_MISSED in annotations_of(machine) and name not in missed:
            patch = {"metadata": {"uid": uid_of(machine), "annotations": {keys.INSTANCE_MISSED: None}}}
            with suppress(NotFound):
                scope.client.patch(MACHINE, name_of(machine), patch, scope.namespace)


def seconds_until_wait_ends(scope: Scope) -> float:
    """Return the seconds until a wait for a missing resource or for untested credentials ends by itself, or 0."""
    last = scope.jobs.newest("apply")
    offer_time = plan_offer_time(scope) if last and last.resources_missing and not scope.deleting else None
    times = (scope.env.situation_of(scope).next_change(scope.normal.in_use), offer_time)
    return min(
        ((time - scope.now).total_seconds() for time in times if time and time > scope.now), default=0.0
    )
