"""Reads what earlier reconciles recorded in an object's status into typed facts.

A few observations cannot be repeated, such as "the Cluster was paused when its Machine disappeared". Every release
stores them in the conditions. This is the only module that reads conditions for a decision, so the way in which a
situation is reported can change without changing a decision, as long as `read_previous` returns the same facts.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import NamedTuple

import msgspec

from captf_controllers.api import conditions as types
from captf_controllers.api import names, reasons
from captf_controllers.api.kinds import CLUSTER
from captf_controllers.api.owner import Owner
from captf_controllers.api.workspace import WorkspaceStatus
from captf_controllers.identity.credentials import REFUSALS
from captf_controllers.observe.side_effects import SideEffect
from captf_controllers.status.observation import Moves, Observation, stored_observations

_ABSENT = Observation("", types.UNKNOWN, "")


class FailedJob(NamedTuple):
    """A failed Job, with the reason and the description of its failure. `name` is "" if it is no longer known."""

    name: str
    reason: str
    error: str
    cause: str = ""
    moved_providers: Moves = ()

    @classmethod
    def of(cls, failure: Observation) -> FailedJob:
        return cls(failure.job, failure.reason, failure.finding, failure.cause, failure.moved_providers)

    @property
    def permits_abandon(self) -> bool:
        """False if the runner was from another release. That shows nothing about the destroy, which has not run."""
        return self.reason != reasons.RUNNER_MISMATCH


@dataclass(frozen=True, slots=True, kw_only=True)
class Previous:
    """The facts that the previous reconcile of an object recorded. The defaults describe an empty status."""

    #: The object was paused, or its deletion was held as a side effect.
    paused: bool = False
    #: When the last pause began or ended, or None before the first reconcile.
    pause_changed_at: datetime | None = None
    #: When the controller first saw the Cluster paused, or None if it was last seen unpaused.
    cluster_paused_since: datetime | None = None
    #: When the controller first saw the deletion, or None if it has not seen it.
    deleting_since: datetime | None = None
    #: The move, restore or uninstall that was found to have caused the deletion.
    side_effect: SideEffect | None = None
    #: The identity was missing or did not allow the namespace.
    identity_denied: bool = False
    #: A reconcile has tried to read the state.
    state_checked: bool = False
    #: The state was lost, unreadable or incomplete.
    state_held: bool = False
    #: The results of the last destroy Job, which outlive the Job and its pod.
    destroy_succeeded: bool = False
    failed_destroy: FailedJob | None = None
    #: The description of the drift that is not remediated yet, or None if there is none.
    drift: str | None = None
    #: The last health of the infrastructure, such as `InstancePending`, and the module's redacted message.
    health: str = ""
    health_message: str = ""
    #: A Secret or ConfigMap of `spec.outputs` may exist.
    outputs_published: bool = False
    #: The autoscaling mode of a pool, such as `ReplicasManagedByModule`.
    autoscaling: str = ""


def without_earlier_deletion(
    owner: Owner, status: WorkspaceStatus, created: datetime | None, *, deleting: bool
) -> WorkspaceStatus:
    """Remove the conditions that a restore brought back from the deletion of an earlier object. This function is pure.

    `Deleting` would count as an accepted request, and the result of a destroy as the result of this object's destroy.
    """
    conditions = status.conditions or ()
    seen = next((one for one in conditions if (one.type, one.status) == (types.DELETING, types.TRUE)), None)
    if seen is None:
        return status
    since = seen.last_transition_time
    if deleting and (created is None or since is None or since >= created):
        return status
    outdated = {types.DELETING}
    result = stored_observations(status).get(types.APPLY_JOB_SUCCEEDED, _ABSENT)
    if names.job_op(owner.kind, owner.name, result.job) == "destroy":
        outdated.add(types.APPLY_JOB_SUCCEEDED)
    kept = tuple(one for one in conditions if one.type not in outdated)
    return msgspec.structs.replace(status, conditions=kept)


def read_previous(owner: Owner, status: WorkspaceStatus) -> Previous:
    """Return the facts in a status that this or any earlier release wrote. This function is pure."""
    stored = stored_observations(status)
    changed_at = {one.type: one.last_transition_time for one in status.conditions or ()}
    true_since = {
        one.type: one.last_transition_time for one in status.conditions or () if one.status == types.TRUE
    }
    paused, health = stored.get(types.PAUSED, _ABSENT), stored.get(types.INFRASTRUCTURE_HEALTHY, _ABSENT)
    result = stored.get(types.APPLY_JOB_SUCCEEDED, _ABSENT)
    return Previous(
        paused=types.PAUSED in true_since,
        pause_changed_at=changed_at.get(types.PAUSED),
        cluster_paused_since=true_since.get(types.PAUSED) if paused.cause == CLUSTER.kind else None,
        deleting_since=true_since.get(types.DELETING),
        side_effect=SideEffect(paused.reason, paused.message)
        if paused.reason in reasons.SIDE_EFFECTS
        else None,
        identity_denied=stored.get(types.IDENTITY_ALLOWED, _ABSENT).reason in REFUSALS,
        state_checked=types.STATE_READABLE in stored,
        state_held=stored.get(types.STATE_READABLE, _ABSENT).status == types.FALSE,
        destroy_succeeded=(result.status, result.reason) == (types.TRUE, reasons.DESTROY_SUCCEEDED),
        failed_destroy=_failed_destroy(owner, status, result),
        drift=stored[types.DRIFT_DETECTED].finding if types.DRIFT_DETECTED in true_since else None,
        health=health.reason,
        health_message=health.message,
        outputs_published=types.OUTPUTS_PUBLISHED in stored,
        autoscaling=stored.get(types.AUTOSCALING_ACTIVE, _ABSENT).reason,
    )


def _failed_destroy(owner: Owner, status: WorkspaceStatus, result: Observation) -> FailedJob | None:
    """Return the destroy Job whose failure the status reports, even if a restore has run since."""
    failed = (
        result.status == types.FALSE
        and status.last_run is not None
        and status.last_run.operation in ("destroy", "restore")
        and names.job_op(owner.kind, owner.name, result.job) == "destroy"
    )
    return FailedJob.of(result) if failed else None
