"""Computes the fields of the status from which later reconciles decide. All functions are pure.

A field keeps its value if the reconcile ended before the phase that observes it. `observe.previous` reads the fields.
"""

from __future__ import annotations

from msgspec.structs import replace

from captf_controllers.api import conditions as types
from captf_controllers.api import reasons
from captf_controllers.api.workspace import (
    DeletionBlocker,
    DeletionStatus,
    DestroyResult,
    LastObserved,
    PauseStatus,
    SideEffectStatus,
    StateAvailability,
)
from captf_controllers.identity.credentials import REFUSALS
from captf_controllers.observe.evidence import find_failed_destroy
from captf_controllers.reconcile.results import Results
from captf_controllers.status.conditions import legible
from captf_controllers.status.observation import moves_to_store
from captf_controllers.status.rejections import is_same_rejection


def pause_status(results: Results) -> PauseStatus | None:
    """Return `status.pause`.

    `byCluster` stays until the pause ends, because a move deletes the Cluster that has paused the object.
    """
    stored = results.stored_status.pause
    if results.preflight.skip_reason == "owner-gate":
        return stored
    paused = results.preflight.paused or results.side_effect is not None
    involves_cluster = results.owners.pausing_cluster is not None or bool(stored and stored.by_cluster)
    is_unchanged = stored is not None and stored.paused == paused
    return PauseStatus(
        paused=paused,
        changed_at=stored.changed_at if stored and is_unchanged else results.now.replace(microsecond=0),
        by_cluster=(paused and involves_cluster and results.side_effect is None) or None,
    )


def deletion_status(results: Results) -> DeletionStatus | None:
    """Return `status.deletion`. A reconcile that only reports the end of a pause does not create it."""
    own = results.previous.deletion
    if results.preflight.skip_reason == "owner-gate":
        return results.stored_status.deletion
    if not results.deleting or (own is None and results.preflight.skip_reason == "resumed"):
        return None
    own = own or DeletionStatus(uid=results.uid, observed_at=results.now.replace(microsecond=0))
    found = results.side_effect
    return replace(
        own,
        side_effect=SideEffectStatus(reason=found.reason, message=found.message) if found else None,
        destroy=_last_destroy(results, own.destroy),
        blocker=_blocker(results, own.blocker),
    )


def _last_destroy(results: Results, recorded: DestroyResult | None) -> DestroyResult | None:
    """Return the result of the last destroy Job that was not interrupted.

    A successful Job can turn out to have run on another state, so its success is recorded only after a read of the
    state. That failure stays, also in a reconcile that does not read the state.
    """
    if not results.finished.recorded:
        return recorded
    failed = find_failed_destroy(results.jobs, results.previous.failed_destroy, results.ineffective_destroy)
    if failed is not None:
        return DestroyResult(
            outcome="Failed",
            job=failed.name,
            reason=failed.reason,
            error=legible(failed.error) or None,
            cause=failed.cause or None,
            moved_providers=moves_to_store(failed.moved_providers),
        )
    newest = results.jobs.newest("apply", "destroy")
    if newest is None:
        return recorded
    # A new Job can have the name of one that was deleted.
    if recorded is not None and recorded.job == newest.name and (newest.is_reread or not newest.is_new):
        return recorded
    # A Job stays new if the cleanup has deleted the state, and the removal of the finalizer has then failed.
    success = DestroyResult(outcome="Succeeded", job=newest.name)
    if results.destroy_succeeded and (results.is_destroy_checked or recorded == success):
        return success
    # The recorded result is outdated, and the newest Job is no verified success.
    return None


def _blocker(results: Results, recorded: DeletionBlocker | None) -> DeletionBlocker | None:
    """Return the reason why this reconcile could not start the Job of a deletion."""
    if results.deletion.blocked is None:
        has_ended_early = results.error is not None and not results.start.created_job
        return recorded if has_ended_early else None
    operation, blocker = results.deletion.blocked
    found = DeletionBlocker(
        operation=operation,
        reason=blocker.reason,
        detail=legible(blocker.detail),
        cause=blocker.cause or None,
        identity_denial=None if blocker.refusal is None else legible(blocker.refusal),
    )
    # A rejection can quote other text each time, and each write of the status enqueues the object without a backoff.
    if recorded is not None and is_same_rejection(recorded.detail, found.detail):
        return replace(found, detail=recorded.detail)
    return found


def last_observed(results: Results) -> LastObserved:
    """Return `status.lastObserved`, apart from `ready`, which summarizes the whole reconcile."""
    observed = results.stored_status.last_observed or LastObserved()
    if results.preflight.skip_reason:
        return observed
    if state := _state(results):
        observed = replace(observed, state=state)
    for one in results.start.credentials.observations if results.start.credentials else ():
        if one.type == types.IDENTITY_ALLOWED:
            observed = replace(observed, identity_denied=one.reason in REFUSALS or None)
    if results.outputs.health is not None:
        observed = replace(observed, health=results.outputs.health.reason)
    elif is_provisioning(results):
        observed = replace(observed, health=reasons.PROVISIONING)
    elif observed.health is None and results.no_state_yet:
        observed = replace(observed, health=reasons.WAITING_FOR_PROVISIONING)
    if results.finished.recorded and (drift := results.drift) is not None:
        observed = replace(observed, drift=legible(drift.finding) if drift.detected else None)
    if (published := results.outputs.published) is not None:
        observed = replace(observed, outputs_published=bool(published.targets or published.problems) or None)
    if results.normal.inputs is not None and (mode := results.normal.inputs.autoscaling) is not None:
        observed = replace(observed, autoscaling=mode.reason)
    return observed


def is_provisioning(results: Results) -> bool:
    """Return whether the object is not provisioned, and this reconcile found outputs or a running apply."""
    return not results.provisioned and (results.outputs.mapped is not None or bool(results.running_apply))


def awaits_adoption(results: Results) -> bool:
    """Return whether a live object has found the retained state of an earlier one, and may not adopt it."""
    return bool(results.retained_by) and not results.deleting and not results.spec.adopt_retained_state


def _state(results: Results) -> StateAvailability | None:
    """Return whether Jobs can use the state, or None if this reconcile has not checked that."""
    if awaits_adoption(results):
        return "Held"
    if not results.state_check.done:
        return None
    if results.normal.inputs_lost or results.state_locked or results.state_hold is not None:
        return "Held"
    return "NotFound" if results.state is None else "Readable"
