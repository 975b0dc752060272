"""Decide the next step of a terminating object. Pure functions over gathered facts.

The order of the checks is part of the product's contract:

1. A destroy that succeeded leads to the cleanup.
2. A cluster waits for its machines and pools.
3. The retained state of another object is never used or deleted.
4. Retain takes precedence over abandon. In a terminating namespace it waits for `captf rescue`.
5. Abandon takes precedence over a restore and a destroy, but only where a destroy cannot do the work.
6. The deletion is held if the state is unreadable, or if it is a side effect of a move, a restore or an uninstall.
   It also waits while the destroy would delete a resource that `captf state rm` was to keep.
7. A machine waits until Cluster API has drained its Node.
8. A destroy starts.

:func:`decide` covers everything up to the start of a Job, and :func:`decide_blocked` a start that is blocked.
Two kinds of objects can skip these checks: see :func:`decide_without_owner` and :func:`decide_externally_managed`.

Only this module creates a :class:`Cleanup`, and the manager removes the finalizer of a cluster, machine or pool only
after one.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal

from captf_controllers.advice.recovery import Context
from captf_controllers.api import causes, reasons
from captf_controllers.deletion import waits
from captf_controllers.deletion.facts import Facts
from captf_controllers.deletion.waits import Wait
from captf_controllers.jobs.blocker import Blocker
from captf_controllers.observe.evidence import NO_INPUTS, TERMINATING
from captf_controllers.observe.holds import CheckedState, StateHold
from captf_controllers.status.observation import Observation

CleanupMode = Literal["destroyed", "no-state", "abandoned", "retained", "released"]


@dataclass(frozen=True, slots=True)
class Cleanup:
    """The deletion step that deletes or retains the object's Secrets and then removes the finalizer.

    ``detail`` is the reason why an abandon applies. In mode ``released`` the Secrets belong to the earlier object with
    the UID ``retaining_uid`` and are not changed.
    """

    mode: CleanupMode
    detail: str = ""
    retaining_uid: str = ""


@dataclass(frozen=True, slots=True)
class AdoptRetained:
    """The deletion step that removes the retained label from the Secrets of an earlier object with this name.

    The next reconcile takes ownership of them.
    """

    retaining_uid: str


@dataclass(frozen=True, slots=True)
class Start:
    """The deletion step that starts a Job for ``operation``: a destroy, or a restore of the state.

    ``conditions`` are set even if the Job cannot start. ``context`` selects the recovery options until it runs.
    """

    operation: Literal["destroy", "restore"]
    conditions: tuple[Observation, ...] = ()
    context: Context = field(default_factory=dict)


Step = Cleanup | AdoptRetained | Wait | Start


def decide_without_owner(facts: Facts, state: CheckedState | None) -> Cleanup | None:
    """Return the cleanup of an object that Cluster API never owned and that has nothing to destroy.

    A pause does not delay it, because `clusterctl move` copies no object without an owner. With None, the deletion
    takes the usual steps, whose events also name a failed creation or the earlier object that retained the Secrets.

    Args:
        state: None if the state was not checked.
    """
    if facts.dependents or facts.failed_creations or state is None:
        return None
    return None if state.has_state or state.hold is not None or state.retained_by else Cleanup("no-state")


def decide_externally_managed(facts: Facts) -> Cleanup | Wait:
    """Return the next step of an externally managed object. Its state is retained, whatever its policy is."""
    if facts.retain_loses_state:
        return waits.for_rescue(facts.subject, can_abandon=False)
    return Cleanup("retained")


def decide_before_state(facts: Facts) -> Cleanup | Wait | None:
    """Return the next step of a deletion if it does not depend on the Terraform state, or else None.

    A TerraformCluster waits for its machines and pools. If its deletion is a side effect of a move, a restore or an
    uninstall, Retain does not wait for those that are not being deleted: they belong to a running cluster, and the
    recovery must not require deleting them.
    """
    if facts.destroy_succeeded:
        return Cleanup("destroyed")
    side_effect, blocking = facts.side_effect, facts.dependents
    if side_effect is not None and facts.policy == "Retain":
        blocking = [dependent for dependent in blocking if dependent.deleting]
    return waits.for_dependents(facts, blocking) if blocking else None


def decide(facts: Facts, state: CheckedState) -> Step:
    """Return the next step of a deletion whose state was read and checked."""
    if early := decide_before_state(facts):
        return early
    if uid := state.retained_by:
        return AdoptRetained(uid) if facts.adopt_retained else Cleanup("released", retaining_uid=uid)
    if facts.policy == "Retain":
        return waits.for_rescue(facts.subject) if facts.retain_loses_state else Cleanup("retained")
    why = _why_abandonable(facts, state)
    if facts.abandon_requested and why:
        return Cleanup("abandoned", why)
    if state.hold is not None:
        return _held(facts, state.hold)
    if not state.has_state:
        return Cleanup("no-state")
    if facts.side_effect is not None:
        return waits.for_side_effect(facts, facts.side_effect)
    if facts.restore.blocks_destroy:
        return waits.for_stale_edit(facts, abandonable=bool(why))
    if facts.drain:
        draining = Blocker(reasons.WAITING_FOR_DRAIN, facts.drain)
        return waits.for_blocker(facts, "destroy", draining, abandonable=bool(why))
    if facts.destroy_backoff > 0:
        return waits.for_backoff(facts)
    return Start("destroy", context=waits.deletion_context(facts, abandonable=bool(why)))


def decide_blocked(
    facts: Facts, state: CheckedState, operation: Literal["destroy", "restore"], blocker: Blocker
) -> Cleanup | Wait:
    """Return the next step of a deletion whose Job could not start in this reconcile because of ``blocker``.

    A user's request to abandon the infrastructure because of a blocker is only checked here, so that the destroy runs
    if the blocker has disappeared. Waiting for other Jobs (a concurrency limit or a Lease), a drain that has not lasted
    long, and oversized inputs are no cause for an abandon.
    """
    why = {
        causes.NO_CREDENTIALS: f"it waits for its credentials: {blocker.detail}",
        TERMINATING: f"it waits for its credentials: {blocker.detail}",
        NO_INPUTS: "the durable inputs Secret is missing",
        reasons.DESTROY_FAILED: "the applied values are unknown",
        causes.SHARED_INSTANCE: "another machine has the same instance",
        causes.UNANSWERED_CREATION: "a member may have an untracked VM",
    }.get(blocker.reason)
    if blocker.cause == causes.DRAIN_BLOCKED:
        why = "the drain of its members is blocked"
    if facts.abandon_requested and why:
        return Cleanup("abandoned", f"the destroy cannot start: {why}")
    return waits.for_blocker(
        facts, operation, blocker, abandonable=bool(why or _why_abandonable(facts, state))
    )


def _why_abandonable(facts: Facts, state: CheckedState) -> str | None:
    """Return why the infrastructure may be abandoned without first trying to start a destroy Job, or None."""
    if state.hold is not None:
        return f"StateReadable {state.hold.reason}"
    if facts.side_effect is not None and state.has_state:
        if facts.side_effect.reason == reasons.LEFT_BEHIND:
            return "clusterctl move may have left this object behind"
        return f"Paused {facts.side_effect.reason}"
    if facts.failed_destroy and facts.failed_destroy.permits_abandon:
        return f"the last destroy failed: ApplyJobSucceeded {facts.failed_destroy.reason}"
    return None


def _held(facts: Facts, hold: StateHold) -> Step:
    held = waits.for_hold(facts, hold)
    if facts.restore.start is None:
        return held
    return Start("restore", held.conditions[:1], waits.deletion_context(facts, abandonable=True))
