"""Derives the typed fields of a status from its conditions, in which releases up to v0.12.0 stored these facts.

A manager of such a release removes the fields when it writes the status, and its CRDs prune them. The fields therefore
cannot be older than the conditions.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple, TypeVar

from msgspec.structs import replace

from captf_controllers.api import causes, names, reasons
from captf_controllers.api import conditions as types
from captf_controllers.api.identity import TerraformClusterIdentityStatus
from captf_controllers.api.workspace import (
    ConditionFacts,
    DeletionBlocker,
    DeletionStatus,
    DestroyResult,
    LastObserved,
    PauseStatus,
    SideEffectStatus,
    StateAvailability,
    WorkspaceStatus,
)
from captf_controllers.json_paths import list_at, text_at
from captf_controllers.migrations.conditions import conditions_with_facts
from captf_runtime.objects import creation_timestamp_of, is_deleting, kind_name_of, name_of, uid_of
from captf_runtime.resources import Condition

S = TypeVar("S", bound=WorkspaceStatus)

_STATES: Final[Mapping[str, StateAvailability]] = {
    types.TRUE: "Readable",
    types.UNKNOWN: "NotFound",
    types.FALSE: "Held",
}
_IDENTITY_DENIALS: Final = (reasons.NAMESPACE_NOT_ALLOWED, reasons.IDENTITY_NOT_FOUND)
#: The blockers that were stored as the cause of `Deleting`.
_BLOCKERS_ON_DELETING: Final = (
    causes.NO_CREDENTIALS,
    causes.NAMESPACE_TERMINATING,
    causes.SHARED_INSTANCE,
    causes.UNANSWERED_CREATION,
)
#: The reasons with which a Job's condition was Unknown and referred to no Job, although no gate had blocked a start.
_NOT_BLOCKERS: Final = (reasons.NO_APPLY_YET, reasons.APPLY_WITHDRAWN, *reasons.APPROVAL_WAITS)


class _Stored(NamedTuple):
    condition: Condition
    facts: ConditionFacts

    @property
    def is_true(self) -> bool:
        return self.condition.status == types.TRUE

    @property
    def finding(self) -> str:
        return self.facts.detail or self.condition.message


def with_typed_fields(obj: Mapping[str, Any], status: S) -> S:
    """Return the status of a cluster, machine or pool with `pause`, `deletion` and `lastObserved`.

    This release writes `lastObserved` even if it is empty, so its absence identifies an earlier release.
    """
    if status.last_observed is not None or not status.conditions:
        return status
    stored = {condition.type: _Stored(condition, facts) for condition, facts in conditions_with_facts(status)}
    return replace(
        status,
        pause=_pause(stored.get(types.PAUSED)),
        deletion=_deletion(obj, status, stored),
        last_observed=_last_observed(stored),
    )


def _pause(paused: _Stored | None) -> PauseStatus | None:
    if paused is None:
        return None
    return PauseStatus(
        paused=paused.is_true,
        changed_at=paused.condition.last_transition_time,
        by_cluster=(paused.is_true and paused.facts.cause == "Cluster") or None,
    )


def _last_observed(stored: Mapping[str, _Stored]) -> LastObserved:
    reason = {type_: one.condition.reason for type_, one in stored.items()}
    ready, state = stored.get(types.READY), stored.get(types.STATE_READABLE)
    drift = stored.get(types.DRIFT_DETECTED)
    return LastObserved(
        ready=(ready is not None and ready.is_true) or None,
        state=_STATES[state.condition.status] if state else None,
        identity_denied=reason.get(types.IDENTITY_ALLOWED) in _IDENTITY_DENIALS or None,
        health=reason.get(types.INFRASTRUCTURE_HEALTHY),
        drift=drift.finding if drift and drift.is_true else None,
        outputs_published=types.OUTPUTS_PUBLISHED in stored or None,
        autoscaling=reason.get(types.AUTOSCALING_ACTIVE),
    )


def _deletion(
    obj: Mapping[str, Any], status: WorkspaceStatus, stored: Mapping[str, _Stored]
) -> DeletionStatus | None:
    """Return the record of a deletion. It has no UID if a restore has brought it back from an earlier object."""
    paused, deleting = stored.get(types.PAUSED), stored.get(types.DELETING)
    side_effect = None
    if paused is not None and paused.condition.reason in reasons.SIDE_EFFECTS:
        side_effect = SideEffectStatus(reason=paused.condition.reason, message=paused.condition.message)
    since = deleting.condition.last_transition_time if deleting and deleting.is_true else None
    if since is None or not is_deleting(obj) or since < (creation_timestamp_of(obj) or since):
        return DeletionStatus(side_effect=side_effect) if side_effect else None
    return DeletionStatus(
        uid=uid_of(obj) or None,
        observed_at=since,
        side_effect=side_effect,
        destroy=_destroy(obj, status, stored.get(types.APPLY_JOB_SUCCEEDED)),
        blocker=_blocker(obj, stored),
    )


def _destroy(obj: Mapping[str, Any], status: WorkspaceStatus, result: _Stored | None) -> DestroyResult | None:
    """Return the result of the last destroy, even if a restore has run since."""
    if result is None:
        return None
    condition, facts = result
    if result.is_true and condition.reason == reasons.DESTROY_SUCCEEDED:
        return DestroyResult(outcome="Succeeded", job=facts.job)
    has_failed = (
        condition.status == types.FALSE
        and status.last_run is not None
        and status.last_run.operation in ("destroy", "restore")
        and names.job_op(kind_name_of(obj), name_of(obj), facts.job or "") == "destroy"
    )
    if not has_failed:
        return None
    return DestroyResult(
        outcome="Failed",
        job=facts.job,
        reason=condition.reason,
        error=result.finding or None,
        cause=facts.cause,
        moved_providers=facts.moved_providers or None,
    )


def _blocker(obj: Mapping[str, Any], stored: Mapping[str, _Stored]) -> DeletionBlocker | None:
    deleting, facts = stored[types.DELETING]
    if facts.cause in _BLOCKERS_ON_DELETING:
        is_restore = deleting.message.startswith("The restore Job waits")
        return DeletionBlocker(
            operation="restore" if is_restore else "destroy", reason=facts.cause, detail=facts.detail or ""
        )
    restore = stored.get(types.RESTORE_JOB_SUCCEEDED)
    if restore is not None and restore.condition.status == types.UNKNOWN and not restore.facts.job:
        return DeletionBlocker(
            operation="restore",
            reason=restore.condition.reason,
            detail=restore.finding,
            cause=restore.facts.cause,
        )
    return _destroy_blocker(obj, stored)


def _destroy_blocker(obj: Mapping[str, Any], stored: Mapping[str, _Stored]) -> DeletionBlocker | None:
    result, identity = stored.get(types.APPLY_JOB_SUCCEEDED), stored.get(types.IDENTITY_ALLOWED)
    if result is None or result.facts.job or result.is_true:
        return None
    kind, name = kind_name_of(obj), name_of(obj)
    reason, cause = result.condition.reason, result.facts.cause
    if reason == reasons.IDENTITY_NOT_ALLOWED and identity is not None:
        denial = identity.condition
        return DeletionBlocker(
            operation="destroy",
            reason=causes.NO_CREDENTIALS,
            detail=f"{denial.type} is {denial.status} ({denial.reason}): {denial.message}",
            identity_denial=denial.message if denial.reason in _IDENTITY_DENIALS else None,
        )
    if cause == reasons.DURABLE_INPUTS_MISSING:
        secrets = f"{names.durable_inputs_secret(kind, name)}, {names.applied_inputs_secret(kind, name)}"
        return DeletionBlocker(operation="destroy", reason=cause, detail=secrets)
    if cause in (causes.UNKNOWN_FAILURE, causes.RESOURCES_MISSING):
        return None  # The backoff after a Job that has run, but whose name is no longer known.
    if reason == reasons.WAITING_FOR_DRAIN and kind == "TerraformMachine":
        return None  # Not the result of an attempt: the decision itself waits for the drain of a machine.
    is_waiting = result.condition.status == types.UNKNOWN and reason not in _NOT_BLOCKERS
    if is_waiting or reason in (reasons.DESTROY_FAILED, reasons.INPUTS_TOO_LARGE):
        return DeletionBlocker(operation="destroy", reason=reason, detail=result.finding, cause=cause)
    return None


def observed_generation_of_identity(status: TerraformClusterIdentityStatus) -> int:
    """Return the generation that the controller has observed, or 1. Early releases stored it only on the conditions."""
    if status.observed_generation is not None and status.observed_generation > 0:
        return status.observed_generation
    return max((condition.observed_generation or 1 for condition in status.conditions or ()), default=1)


def has_valid_image_labels(status: Mapping[str, Any]) -> bool:
    """Return `status.imageLabelsValid` of a TerraformMachineTemplate."""
    if "imageLabelsValid" in status:
        return bool(status["imageLabelsValid"])
    return bool(text_at(status, "capacitySource", "image")) and any(
        (text_at(one, "type"), text_at(one, "status")) == (types.CAPACITY_RESOLVED, types.TRUE)
        for one in list_at(status, "conditions")
    )
