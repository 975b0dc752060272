"""Records the outcome of each finished Job once, before the next step is chosen.

The first reconcile that sees a finished Job reads the result from its pod. The writes that follow are idempotent and
ordered so that a crash only repeats them: the inputs of a successful apply are copied to the applied inputs Secret
before the Job's per-run Secret is deleted, and the Job is marked as recorded only after the status patch.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial

import msgspec

from captf_controllers import delays
from captf_controllers.api import annotations as keys
from captf_controllers.api import reasons
from captf_controllers.api.workspace import SourceStatus
from captf_controllers.jobs import history, summaries
from captf_controllers.jobs.operations import BACKGROUND
from captf_controllers.jobs.outcomes import (
    FinishedJob,
    crashed,
    delete_run_secret,
    may_have_applied_now,
    pinned_digest,
)
from captf_controllers.jobs.summaries import last_run, sample_of
from captf_controllers.jobs.views import delete_job
from captf_controllers.ledger import transitions
from captf_controllers.ledger.access_changes import applied_access
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.per_run import inputs_of_apply, read_verification
from captf_controllers.ledger.verified import values_verified
from captf_controllers.observe import observer
from captf_controllers.observe.evidence import retained_by
from captf_controllers.reconcile import writes
from captf_controllers.reconcile.launch.verification import request_witnesses
from captf_controllers.reconcile.scope import Outcome, Scope
from captf_controllers.state.restore import requested_serial
from captf_runtime.client.errors import BadRequest, Forbidden, Invalid, RequestTooLarge

#: API errors that a retry of the same write cannot fix.
PERMANENT_ERRORS = (Invalid, Forbidden, BadRequest, RequestTooLarge)


def record_finished_jobs(scope: Scope) -> Outcome | None:
    """Read the Jobs and the ledger, and record the outcome of each Job that has newly finished."""
    observer.observe_jobs(scope.client, scope.env.cache, scope)
    observer.observe_ledger(scope.client, scope)
    scope.update_status(failures=scope.jobs.to_record() or None)
    _promote(scope)
    if (apply := scope.jobs.newest("apply")) and apply.is_new:
        if not apply.succeeded and not apply.waits_for_approval:
            _record_failed_apply(scope, apply)
        scope.record(scope.adapter.apply_finished(scope.client, scope.ledger, apply))
    _record_verification(scope)
    _delete_run_secrets(scope)
    scope.finished.recorded = True
    _update_check_times(scope)
    _copy_last_run(scope)
    # Do not publish values from the inputs that an earlier object retained.
    foreign = retained_by(scope.ledger.secrets, other_than=scope.uid)
    _update_source_status(scope, image_digest=None if foreign else scope.ledger.pinned_digest or None)
    _prune(scope)
    _consume_restore(scope)
    scope.finished.to_mark = [job for job in scope.jobs.finished if job.is_new]
    return Outcome(delays.LAG) if scope.must_retry else None


def _promote(scope: Scope) -> None:
    """Record the success of an apply Job that just finished, even if its inputs cannot be stored."""
    apply = scope.jobs.newest_success("apply")
    if apply is None or not apply.is_new:
        return
    if scope.ledger.applied is None or scope.ledger.applied.job != apply.name:
        _record_applied_inputs(scope, apply)
    # A paused object does not reach the state phase, and must not keep the fingerprints of an earlier apply.
    access = applied_access(scope.ledger, scope.state_hash) if scope.ledger.applied is not None else None
    scope.record(transitions.access_applied(transitions.annotated_as_applied(scope.ledger), access))
    followed = apply.job.annotations.get(keys.AFTER_INTERRUPTED_APPLY, "")
    try:
        scope.record(
            transitions.apply_succeeded(_with_values_of(scope, apply), apply.name, followed=followed)
        )
    except PERMANENT_ERRORS as error:
        scope.ctx.logger.warning("failed to mark the durable inputs as applied", job=apply.name, err=error)


def _record_applied_inputs(scope: Scope, apply: FinishedJob) -> None:
    warn = partial(scope.emit, "Warning", job=apply.job.reference)
    unknown = reasons.EVENT_APPLIED_INPUTS_UNKNOWN
    lost = f"The inputs that Job {apply.name} applied could not be recorded"
    digest = pinned_digest(apply.job.image or scope.spec.source.image, apply.image_id)
    try:
        inputs = inputs_of_apply(scope.client, scope.ledger, apply.name)
        if inputs is None:
            warn(unknown, f"{lost}: they are no longer in the Job's Secret or in the durable inputs Secret")
            return
        scope.record(transitions.inputs_applied(scope.ledger, apply.name, inputs, digest))
    except PERMANENT_ERRORS as error:
        warn(unknown, f"{lost}: the API server rejected the write: {error.reason}")
        return
    if not scope.ledger.pinned_digest:
        note = (
            f"The pod of Job {apply.name} reported no image digest, so later Jobs use the image reference "
            "without pinning it"
        )
        warn(reasons.EVENT_DIGEST_UNKNOWN, note)


def _record_failed_apply(scope: Scope, apply: FinishedJob) -> None:
    """Record that a newly failed apply may have changed resources, and whether the state lacks those changes."""
    suffix, progress = scope.owner.suffix, scope.ledger.progress_of(apply.name)
    may_have_applied = may_have_applied_now(scope.client, apply, suffix, progress)
    if may_have_applied:
        scope.record(transitions.resources_changed(_with_values_of(scope, apply), apply.name))
    if apply.result is not None and (cause := apply.result.unsaved_state):
        scope.record(transitions.state_unsaved(scope.ledger, apply.name, cause))
    # If the durable inputs are missing, the state that the apply wrote may be missing too.
    if crashed(scope.client, apply, suffix, progress) or (may_have_applied and not scope.ledger.has_inputs):
        scope.record(transitions.outcome_unknown(scope.ledger, apply.name))


def _record_verification(scope: Scope) -> None:
    """Record the values of a new refresh, drift check or destroy, or request witnesses for a Job that was blocked."""
    job = scope.jobs.finished[0] if scope.jobs.finished else None
    if job is None or not job.is_new or job.result is None:
        return
    if job.unverified:
        only_credentials = keys.ACCESS_CHANGE not in job.job.annotations and not scope.preflight.paused
        if only_credentials and (found := read_verification(scope.client, job.job.reference)):
            request_witnesses(scope, found[0])
    elif job.succeeded if job.op in BACKGROUND else job.result.reached("destroy"):
        try:
            scope.record(_with_values_of(scope, job))
        except PERMANENT_ERRORS as error:
            scope.ctx.logger.warning("failed to record the verified values", job=job.name, err=error)


def _with_values_of(scope: Scope, job: FinishedJob) -> Ledger:
    """Return the ledger with the values of a Job that has acted on the resources as the verified values."""
    reported = job.verification
    if reported is None or (found := read_verification(scope.client, job.job.reference)) is None:
        return scope.ledger
    return values_verified(
        scope.ledger,
        found[1],
        reported.credentials,
        reported.seen,
        apply_job=job.name if job.op == "apply" else "",
        relocated=job.finished_at if reported.blocked else None,
    )


def _delete_run_secrets(scope: Scope) -> None:
    """Delete the per-run Secret of each newly finished Job, and emit its events and metrics.

    Only one reconcile can delete a Secret, so the events and metrics of a Job are emitted at most once.
    """
    for job in scope.jobs.finished:
        if not job.is_new or not delete_run_secret(scope.client, job.job):
            continue
        scope.log_job("Job finished", job.op, job=job.name, succeeded=job.succeeded)
        if scope.leases.release(job):
            scope.finished.released_lease = job.name
        scope.env.metrics.job_finished(scope.kind.kind, sample_of(job, scope.jobs.finished))
        if job.result is not None and job.result.forgotten:
            note = (
                f"Job {job.name} removes resources from the state without destroying them, so they keep running "
                f"untracked: {job.result.forgotten}"
            )
            scope.emit("Warning", reasons.EVENT_RESOURCES_FORGOTTEN, note, job.job.reference)
        if job.op == "restore":
            _report_restore(scope, job)


def _report_restore(scope: Scope, job: FinishedJob) -> None:
    if job.succeeded:
        serial = job.job.annotations.get(keys.RESTORE_SERIAL, "?")
        note = f"Job {job.name} restored the backup of serial {serial}"
        scope.emit("Normal", reasons.STATE_RESTORED, note, job.job.reference)
    else:
        note = summaries.restore_observation(job).message
        scope.emit("Warning", reasons.EVENT_STATE_RESTORE_FAILED, note, job.job.reference)
    scope.env.metrics.restore(scope.kind.kind, "succeeded" if job.succeeded else "failed")


def _update_check_times(scope: Scope) -> None:
    refreshes = [job for job in scope.jobs.finished if job.op in {"refresh", "drift"} and job.succeeded]
    if refreshes:
        scope.update_status(
            last_refresh=max(filter(None, (scope.status.last_refresh, refreshes[0].finished_at)))
        )
    drifts = [job for job in refreshes if job.op == "drift"]
    if drifts:
        scope.update_status(
            last_drift_check=max(filter(None, (scope.status.last_drift_check, drifts[0].finished_at)))
        )


def _copy_last_run(scope: Scope) -> None:
    """Set `status.lastRun` and `status.source` from the newest finished Job.

    A Job that is already recorded does not replace `status.lastRun`, which may describe a later Job that was deleted.
    """
    if not scope.jobs.finished:
        return
    newest = scope.jobs.finished[0]
    known = scope.status.last_run
    if known is not None and (not newest.is_new or (known.job == newest.name and newest.result is None)):
        return
    run = last_run(newest)
    retry = history.retry_time(scope.jobs.failures(newest.op), scope.config.jobs.failed_limit)
    retry = retry.replace(microsecond=0) if retry and newest.op != "restore" else None
    scope.update_status(last_run=run and msgspec.structs.replace(run, retry_time=retry))
    if newest.job.image:
        _update_source_status(scope, image=newest.job.image)
    if newest.result is not None and newest.result.runtime_version:
        _update_source_status(scope, runtime_version=newest.result.runtime_version)


def _update_source_status(scope: Scope, **fields: str | None) -> None:
    source = msgspec.structs.replace(scope.status.source or SourceStatus(), **fields)
    scope.update_status(source=source if source != SourceStatus() else None)


def _prune(scope: Scope) -> None:
    pruned = history.jobs_to_prune(
        [job.job for job in scope.jobs.finished if not job.is_new],
        scope.config.jobs.successful_limit,
        scope.config.jobs.failed_limit,
    )
    if not pruned:
        return
    for view in pruned:
        delete_job(scope.client, view)
    names = {view.name for view in pruned}
    scope.jobs = replace(scope.jobs, views=[view for view in scope.jobs.views if view.name not in names])


def _consume_restore(scope: Scope) -> None:
    """Record the outcome of a restore Job that just finished, so that the user's restore request runs only once.

    `status.lastRestoredSerial` is set to the serial of the requested state backup, even if the Job failed. A success
    also clears what is recorded about the replaced state, and removes the `captf.io/restore-state` annotation if it
    still names that serial. The removal uses optimistic locking, which preserves a new request.
    """
    restore = scope.jobs.newest("restore")
    if restore is None or not restore.is_new or restore.replaced:
        return
    serial = requested_serial(restore.job.annotations.get(keys.RESTORE_SERIAL, ""))
    scope.update_status(last_restored_serial=serial)
    if not restore.succeeded:
        return
    scope.record(transitions.state_restored(scope.ledger))
    if serial is None or requested_serial(scope.annotation(keys.RESTORE_STATE) or "") != serial:
        return
    scope.finished.restore_consumed = writes.consume_annotations(scope, keys.RESTORE_STATE)
