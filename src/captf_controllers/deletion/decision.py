"""Decide the next step of a terminating object. Pure functions over gathered facts.

The order of the checks is part of the product's contract:

1. A destroy that succeeded leads to the cleanup.
2. A cluster waits for its machines and pools.
3. The retained state of another object is never used or deleted.
4. Retain takes precedence over abandon. In a terminating namespace it waits for `captf rescue`.
5. Abandon takes precedence over a restore and a destroy, but only where a destroy cannot do the work.
6. The deletion is held if the state is unreadable, or if it is a side effect of a move, a restore or an uninstall.
7. A destroy starts.

:func:`decide` covers everything up to the start of a Job, and :func:`decide_blocked` a start that is blocked.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import partial
from typing import Literal

from captf_controllers import delays
from captf_controllers.api import reasons
from captf_controllers.jobs.operations import condition_type
from captf_controllers.observe import messages, recovery
from captf_controllers.observe.evidence import (
    NO_CREDENTIALS,
    NO_INPUTS,
    TERMINATING,
    TOO_LARGE,
    Blocker,
    Facts,
    Subject,
)
from captf_controllers.observe.holds import Hold
from captf_controllers.observe.previous import FailedJob
from captf_controllers.observe.recovery import RecoveryOption
from captf_controllers.observe.side_effects import SideEffect
from captf_controllers.status.conditions import next_attempt
from captf_controllers.status.observation import Observation

CleanupMode = Literal["destroyed", "no-state", "abandoned", "retained", "released"]


@dataclass(frozen=True, slots=True)
class Cleanup:
    """The deletion step that deletes or retains the object's Secrets and then removes the finalizer.

    ``cause`` is the reason why an abandon applies. In mode ``released`` the Secrets belong to the earlier object with
    the UID ``retaining_uid`` and are not changed.
    """

    mode: CleanupMode
    cause: str = ""
    retaining_uid: str = ""


@dataclass(frozen=True, slots=True)
class AdoptRetained:
    """The deletion step that removes the retained label from the Secrets of an earlier object with this name.

    The next reconcile takes ownership of them.
    """

    retaining_uid: str


@dataclass(frozen=True, slots=True)
class Wait:
    """Requeue after ``requeue_after`` seconds, and report in ``conditions`` what the deletion waits for.

    ``options`` are the recovery options that the condition messages list.
    """

    reason: str
    requeue_after: float
    conditions: tuple[Observation, ...] = ()
    options: tuple[RecoveryOption, ...] = ()


@dataclass(frozen=True, slots=True)
class Start:
    """The deletion step that starts a Job for ``operation``: a destroy, or a restore of the state.

    ``conditions`` are set even if the Job cannot start. ``options`` are the recovery options that apply until it runs.
    """

    operation: Literal["destroy", "restore"]
    conditions: tuple[Observation, ...] = ()
    options: tuple[RecoveryOption, ...] = ()


#: The reason of a `Wait`, and the cause of `Deleting`, while Retain would lose the state with the namespace.
AWAITING_RESCUE = "AwaitingRescue"

Step = Cleanup | AdoptRetained | Wait | Start

_failure = partial(Observation, "ApplyJobSucceeded", "False")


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
    if not blocking:
        return None
    message = messages.dependents(blocking, facts.cluster_name, side_effect=side_effect is not None)
    blocked = Observation("DeletionBlocked", "True", "DependentsExist", message)
    if side_effect is None:
        return Wait("DependentsExist", delays.GATE, (blocked,))
    # The state is not read yet, so assume that a terminating namespace would take one with it.
    held = _held_as_side_effect(replace(facts, retain_loses_state=facts.namespace_terminating), side_effect)
    return Wait("DependentsExist", delays.GATE, (*held.conditions, blocked), held.options)


def decide(facts: Facts) -> Step:
    """Return the next step of a deletion whose state was read."""
    if early := decide_before_state(facts):
        return early
    if uid := facts.retained_by:
        return AdoptRetained(uid) if facts.adopt_retained else Cleanup("released", retaining_uid=uid)
    if facts.policy == "Retain":
        return wait_for_rescue(facts.subject) if facts.retain_loses_state else Cleanup("retained")
    cause = _abandon_cause(facts)
    if facts.abandon_requested and cause:
        return Cleanup("abandoned", cause)
    if facts.hold is not None:
        return _held(facts, facts.hold)
    if not facts.has_state:
        return Cleanup("no-state")
    if facts.side_effect is not None:
        return _held_as_side_effect(facts, facts.side_effect)
    if facts.destroy_backoff > 0:
        return _backoff(facts)
    return Start("destroy", options=recovery.without_destroy(facts, abandonable=bool(cause)))


def wait_for_rescue(subject: Subject, *, can_abandon: bool = True) -> Wait:
    """Return the step that waits for a user to move the object out of its terminating namespace.

    The state is to be retained, but would be deleted with the namespace. `captf rescue` moves it.
    """
    message = (
        f"Deletion is held: the state is to be retained, but namespace {subject.namespace} is terminating and would "
        "delete it."
    )
    options = (recovery.rescue_and_retain(subject), *([recovery.discard(subject)] if can_abandon else []))
    return _wait(AWAITING_RESCUE, delays.STATE, messages.deleting(message, AWAITING_RESCUE), options)


def decide_blocked(
    facts: Facts, operation: Literal["destroy", "restore"], blocker: Blocker
) -> Cleanup | Wait:
    """Return the next step of a deletion whose Job could not start in this reconcile because of ``blocker``.

    A user's request to abandon the infrastructure because of a blocker is only checked here, so that the destroy runs
    if the blocker has disappeared. Waiting for other Jobs (a concurrency limit or a Lease) and oversized inputs are no
    cause for an abandon.
    """
    reason, detail, cause = blocker.reason, blocker.detail, ""
    if reason in (NO_CREDENTIALS, TERMINATING):
        cause = f"it waits for its credentials: {detail}"
        condition = messages.deleting(
            f"The {operation} Job waits for its credentials: {detail}.", reason, detail
        )
        if blocker.refusal is not None and operation == "destroy":
            reason, why = "IdentityNotAllowed", f" ({blocker.refusal})" if blocker.refusal else ""
            condition = _failure(
                reason, f"Destroy waits until the identity allows this namespace again{why}."
            )
    elif reason == NO_INPUTS:
        reason, cause = "DestroyFailed", "the durable inputs Secret is missing"
        rest = f"and so is the applied inputs Secret ({detail}), so the applied values are unknown"
        condition = _failure(reason, f"The destroy cannot start: {cause}, {rest}.")
    elif reason == "DestroyFailed":
        cause, condition = "the applied values are unknown", _failure(reason, f"{detail}.", detail=detail)
    elif reason == TOO_LARGE:
        condition = _failure(reason, f"{detail}.", detail=detail)
    else:
        cause = "it waits for the drain of its members" if reason == reasons.WAITING_FOR_DRAIN else ""
        retry = "DestroyFailed" if facts.failed_destroy else ""
        condition = Observation(condition_type(operation), "Unknown", reason, f"{detail}.", "", retry, detail)
    if facts.abandon_requested and cause:
        return Cleanup("abandoned", f"the destroy cannot start: {cause}")
    options = recovery.without_destroy(facts, abandonable=bool(cause or _abandon_cause(facts)))
    if reason == TERMINATING:
        options = (recovery.rescue(facts.subject), *options)
    return _wait(reason, blocker.requeue_after, condition, options)


def _abandon_cause(facts: Facts) -> str | None:
    """Return why the infrastructure may be abandoned without first trying to start a destroy Job, or None."""
    if facts.hold is not None:
        return f"StateReadable {facts.hold.reason}"
    if facts.side_effect is not None and facts.has_state:
        if facts.side_effect.reason == reasons.LEFT_BEHIND:
            return "clusterctl move may have left this object behind"
        return f"Paused {facts.side_effect.reason}"
    if facts.failed_destroy:
        return f"the last destroy failed: ApplyJobSucceeded {facts.failed_destroy.reason}"
    return None


def _held(facts: Facts, hold: Hold) -> Step:
    conditions = [Observation("StateReadable", "False", hold.reason, messages.held(facts, hold))]
    if facts.restore.start is not None:
        return Start("restore", tuple(conditions), recovery.without_destroy(facts))
    if problem := facts.restore.not_found:
        conditions.append(Observation("RestoreJobSucceeded", "False", "RestoreBackupNotFound", problem))
    return Wait("DeletionHeld", delays.STATE, tuple(conditions), recovery.for_hold(facts, hold))


def _held_as_side_effect(facts: Facts, side_effect: SideEffect) -> Wait:
    condition = messages.deleting(messages.held_as_side_effect(facts, side_effect), side_effect.reason)
    return _wait(side_effect.reason, delays.STATE, condition, recovery.for_side_effect(facts, side_effect))


def _backoff(facts: Facts) -> Wait:
    failed = facts.failed_destroy or FailedJob("", "DestroyFailed", "the last destroy failed")
    error = failed.error.rstrip(".:; ")
    condition = _failure(
        failed.reason, f"{error}.{next_attempt(facts.next_attempt)}", failed.name, detail=error
    )
    options = (recovery.retry(facts.subject), *recovery.without_destroy(facts))
    return _wait("DeletingBackoff", facts.destroy_backoff, condition, options)


def _wait(reason: str, delay: float, condition: Observation, options: tuple[RecoveryOption, ...]) -> Wait:
    return Wait(
        reason,
        delay,
        (condition._replace(message=f"{condition.message} {recovery.describe(*options)}."),),
        options,
    )
