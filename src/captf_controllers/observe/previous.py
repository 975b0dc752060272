"""Reads the facts that earlier reconciles recorded in `status.pause`, `status.deletion` and `status.lastObserved`.

A few observations cannot be repeated, such as "the Cluster was paused when its Machine disappeared". The fields are
written in one patch with the conditions, so a crash loses both or neither. A move, and most restores, drop the status.
Every decision is therefore safe with the defaults, or uses the ledger too.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any, NamedTuple

from captf_controllers import delays
from captf_controllers.api import reasons
from captf_controllers.api.workspace import (
    DeletionStatus,
    DestroyResult,
    LastObserved,
    PauseStatus,
    WorkspaceStatus,
)
from captf_controllers.jobs.blocker import Blocker
from captf_controllers.migrations.status_fields import with_typed_fields
from captf_controllers.observe.side_effects import SideEffect
from captf_controllers.status.observation import Moves, Observation, stored_moves
from captf_runtime.objects import is_deleting, uid_of
from captf_runtime.resources import status_of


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
    #: The start of a pause during which the Cluster was paused, or None if it was last seen unpaused.
    cluster_paused_since: datetime | None = None
    #: The record of this object's own deletion, or None if the controller has not seen that.
    deletion: DeletionStatus | None = None
    #: The move, restore or uninstall that was found to have caused the deletion. It also counts if a restore has
    #: brought it back from an earlier object, because it can only hold a destroy.
    side_effect: SideEffect | None = None
    #: The object was ready.
    ready: bool = False
    #: The identity was missing or did not allow the namespace.
    identity_denied: bool = False
    #: A reconcile has tried to read the state.
    state_checked: bool = False
    #: The state was lost, unreadable or incomplete.
    state_held: bool = False
    #: The description of the drift that is not remediated yet, or None if there is none.
    drift: str | None = None
    #: The last health of the infrastructure, such as `InstancePending`.
    health: str = ""
    #: A Secret or ConfigMap of `spec.outputs` may exist.
    outputs_published: bool = False
    #: The autoscaling mode of a pool, such as `ReplicasManagedByModule`.
    autoscaling: str = ""

    @property
    def deleting_since(self) -> datetime | None:
        """When the controller first saw the deletion, or None if it has not seen it."""
        return self.deletion.observed_at if self.deletion else None

    @property
    def destroy_succeeded(self) -> bool:
        """True if the last destroy Job succeeded. The record outlives the Job."""
        return self._destroy is not None and self._destroy.outcome == "Succeeded"

    @property
    def successful_destroy(self) -> str:
        """The name of the last destroy Job if it succeeded, or ""."""
        return (self._destroy.job or "") if self._destroy and self.destroy_succeeded else ""

    @property
    def failed_destroy(self) -> FailedJob | None:
        """The last destroy Job if it failed, with the error from its pod."""
        if (destroy := self._destroy) is None or destroy.outcome != "Failed":
            return None
        return FailedJob(
            destroy.job or "",
            destroy.reason or reasons.DESTROY_FAILED,
            destroy.error or "",
            destroy.cause or "",
            stored_moves(destroy.moved_providers),
        )

    @property
    def _destroy(self) -> DestroyResult | None:
        return self.deletion.destroy if self.deletion else None

    def blocker(self, operation: str) -> Blocker | None:
        """Return the blocker that stopped the controller's last attempt to start this Job of a terminating object.

        Only an attempt shows whether a Job can start, so `captf` reports this result and does not repeat the checks.
        """
        stored = self.deletion.blocker if self.deletion else None
        if stored is None or stored.operation != operation:
            return None
        delay = delays.RETRY.cap if stored.reason == reasons.DURABLE_INPUTS_MISSING else delays.GATE
        return Blocker(
            stored.reason, stored.detail, delay, refusal=stored.identity_denial, cause=stored.cause or ""
        )


def read_previous(obj: Mapping[str, Any], status: WorkspaceStatus | None = None) -> Previous:
    """Return the facts in the status of a cluster, machine or pool, of any release. This function is pure.

    Args:
        status: the object's status, if the caller has already decoded it.

    Raises:
        ObjectShapeError: the status is malformed.
    """
    status = with_typed_fields(obj, status or status_of(obj, WorkspaceStatus))
    pause, observed = status.pause or PauseStatus(), status.last_observed or LastObserved()
    deletion = status.deletion or DeletionStatus()
    side_effect = deletion.side_effect
    return Previous(
        paused=bool(pause.paused),
        pause_changed_at=pause.changed_at,
        cluster_paused_since=pause.changed_at if pause.by_cluster else None,
        deletion=deletion if is_deleting(obj) and deletion.uid == uid_of(obj) else None,
        side_effect=SideEffect(side_effect.reason, side_effect.message) if side_effect else None,
        ready=bool(observed.ready),
        identity_denied=bool(observed.identity_denied),
        state_checked=observed.state is not None,
        state_held=observed.state == "Held",
        drift=observed.drift,
        health=observed.health or "",
        outputs_published=bool(observed.outputs_published),
        autoscaling=observed.autoscaling or "",
    )
