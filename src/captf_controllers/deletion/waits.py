"""Describes why an object waits: the cause, what ends the wait, and the recovery options. All functions are pure.

The controller writes `Wait.conditions`, and `captf why` prints the other fields of the same `Wait`. A condition has
the cause, the settings that end the wait, and the `captf why` command. Only `captf why` prints the kubectl commands.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, Literal

from captf_controllers import delays
from captf_controllers.advice import messages
from captf_controllers.advice.catalog import options_for
from captf_controllers.advice.recovery import Context, context_of
from captf_controllers.api import annotations as keys
from captf_controllers.api import causes, reasons
from captf_controllers.api import conditions as types
from captf_controllers.api.commands import kubectl
from captf_controllers.api.labels import RETAINED_FROM_UID
from captf_controllers.deletion.facts import Facts
from captf_controllers.jobs.blocker import Blocker
from captf_controllers.jobs.operations import condition_type
from captf_controllers.ledger.marks import ACCEPT_STATE, START_FRESH
from captf_controllers.observe.evidence import (
    BLOCKED_DRAIN_MINUTES,
    DESTROY_HOLDS,
    NO_INPUTS,
    TERMINATING,
    TOO_LARGE,
    Dependent,
    Subject,
)
from captf_controllers.observe.holds import StateHold
from captf_controllers.observe.previous import FailedJob
from captf_controllers.observe.side_effects import SideEffect
from captf_controllers.status.conditions import MAX_NOTE_BYTES, legible, next_attempt, sentence
from captf_controllers.status.observation import Observation
from captf_controllers.status.rejections import REJECTION_ADVICE

#: The credential conditions that can block a Job.
CREDENTIALS: Final = (types.IDENTITY_ALLOWED, types.CREDENTIALS_MIRRORED, types.RUNNER_RBAC_READY)

#: Starts the message of a hold. `captf why` omits it, because its title says the same.
HELD_PREFIX: Final = "Deletion is held: "
_UNKNOWN_FAILURE: Final = FailedJob(
    "", reasons.DESTROY_FAILED, "the last destroy failed", causes.UNKNOWN_FAILURE
)

_blocked = partial(Observation, types.DELETION_BLOCKED, types.TRUE, reasons.DEPENDENTS_EXIST)
_failure = partial(Observation, types.APPLY_JOB_SUCCEEDED, types.FALSE)


@dataclass(frozen=True, slots=True)
class Wait:
    """One wait of an object.

    Attributes:
        reason: the value of the `reason` label in the decision metric.
        requeue_after: the seconds until the controller checks again.
        conditions: the conditions that report the wait. The first one has the cause and the recovery options.
        context: the values that decide which options of `advice.catalog` apply.
        detail: what was found, with any advice that is too long for a condition.
    """

    reason: str
    requeue_after: float
    conditions: tuple[Observation, ...]
    context: Context
    detail: str


def deletion_context(facts: Facts, *, abandonable: bool) -> Context:
    """Return the values that decide how a deletion can finish without a destroy."""
    return {
        "deleting": True,
        "abandonable": abandonable,
        "namespace_terminating": facts.namespace_terminating or facts.retain_loses_state,
        "retain_loses_state": facts.retain_loses_state,
    }


def wait(
    subject: Subject,
    reason: str,
    requeue_after: float,
    condition: Observation,
    context: Context,
    advice: str = "",
) -> Wait:
    """Return the wait whose cause is the message of `condition`. Every other function here builds on this one.

    Args:
        advice: sentences for the condition that are not part of the cause, such as the time of the next attempt.
    """
    cause = condition.message.rstrip(".:; ")
    options = options_for(condition, context_of(subject, **context))
    *others, last = [option.setting for option in options if option.setting] or [""]
    settings = last and f"Recovery options: {' or '.join(filter(None, (', '.join(others), last)))}."
    parts = (f"{cause}.", advice, settings, subject.details)
    reported = condition._replace(message=" ".join(filter(None, parts)), detail=condition.detail or cause)
    return Wait(reason, requeue_after, (reported,), context, f"{cause}.")


def _how_to_shrink(hold: StateHold) -> str:
    if hold.too_many_outputs:
        return "you remove outputs from the state with captf state pull and captf state push"
    return "you make the state smaller with captf state rm"


def _state_condition(hold: StateHold, message: str) -> Observation:
    """Return `StateReadable` for a hold, with the cause and the Job that its advice depends on."""
    cause = {
        ACCEPT_STATE: causes.OUTDATED,
        START_FRESH: causes.ANNOTATION_ONLY,
        keys.DESTROYS_RETAINED: causes.NOT_CONFIRMED,
    }.get(hold.annotation, "")
    if hold.reason == reasons.STATE_CORRUPT:
        cause = causes.TOO_LARGE if hold.too_large else causes.DAMAGED
    if hold.too_many_outputs:
        cause = causes.TOO_MANY_OUTPUTS
    return Observation(types.STATE_READABLE, types.FALSE, hold.reason, message, hold.job, cause)


# Objects that are not being deleted


def for_state(subject: Subject, hold: StateHold) -> Wait:
    """Return the wait of an object whose state is lost, unreadable or incomplete."""
    until = "the state is restored, from a backup or with the management cluster"
    if hold.job or hold.too_large:
        until = "this is resolved" if hold.job else _how_to_shrink(hold)
    condition = _state_condition(hold, sentence(hold.detail))
    return wait(subject, "StateHeld", delays.STATE, condition, {}, f"No Job runs until {until}.")


def for_retained_state(subject: Subject, retaining_uid: str) -> Wait:
    """Return the wait of a new object that finds the state of an earlier object with the same name."""
    cause = (
        f"An earlier object with the same name retained its state ({RETAINED_FROM_UID}={retaining_uid}), so no "
        "Job runs"
    )
    condition = Observation(types.STATE_READABLE, types.FALSE, reasons.RETAINED_STATE_FOUND, cause)
    advice = "To start fresh and leave that infrastructure unmanaged, delete the Secrets with that label."
    return wait(subject, condition.reason, delays.STATE, condition, {}, advice)


# Deletions, in the order in which `deletion.decision` checks them


def for_dependents(facts: Facts, remaining: Sequence[Dependent]) -> Wait:
    """Return the wait of a TerraformCluster for its machines and pools."""
    if facts.side_effect is None:
        return _for_remaining(facts, remaining)
    blocked = _blocked(
        f"Cluster {facts.cluster_name} still has {messages.dependents(remaining)}. Do not delete their Machines or "
        "MachinePools if the cluster is in use: see the Deleting condition"
    )
    # The state is not read yet, so assume that a terminating namespace would take one with it.
    held = for_side_effect(replace(facts, retain_loses_state=facts.namespace_terminating), facts.side_effect)
    return replace(
        held, reason=blocked.reason, requeue_after=delays.GATE, conditions=(*held.conditions, blocked)
    )


def _for_remaining(facts: Facts, remaining: Sequence[Dependent]) -> Wait:
    """Advise how to delete the machines and pools, or how to keep them if only the TerraformCluster was deleted."""
    subject, cluster, listed = facts.subject, facts.cluster_name, messages.dependents(remaining)
    waiting = _blocked(f"Waiting for {listed} of Cluster {cluster} to be deleted")
    if facts.namespace_terminating:
        # Kubernetes has already deleted their Machines.
        advice = (
            f"Namespace {subject.namespace} is terminating, so no destroy Job can start. Use captf rescue."
        )
        found = wait(subject, waiting.reason, delays.GATE, waiting._replace(cause=TERMINATING), {}, advice)
        return replace(found, detail=f"{found.detail} {advice}")
    live = sorted((one for one in remaining if not one.deleting), key=lambda one: (one.kind, one.name))
    unowned = [one for one in live if not one.owned]
    in_use = facts.owner_is_live and len(live) > len(unowned)
    advice = "Delete their Machines or MachinePools." if len(remaining) > len(unowned) else ""
    deletes = (
        kubectl("delete", one.kind.lower(), subject.namespace, one.name, "--wait=false") for one in unowned
    )
    context = {"in_use": in_use, "delete_unowned": "\n".join(deletes)}
    if in_use:
        advice = (
            "The Cluster is not being deleted. To keep it, replace this object with one that has "
            "spec.adoptRetainedState: true. To destroy it, delete the Cluster."
        )
    elif unowned:
        advice = (
            f"{advice} Without an owner, {messages.dependents(unowned)} must be deleted directly.".strip()
        )
    found = wait(subject, waiting.reason, delays.GATE, waiting, context, advice)
    return replace(found, detail=f"{found.detail} {advice}".strip())


def for_rescue(subject: Subject, *, can_abandon: bool = True) -> Wait:
    """Return the wait for a user to move the object out of a terminating namespace, which would delete its state."""
    cause = (
        f"{HELD_PREFIX}the state is to be retained, but namespace {subject.namespace} is terminating and would "
        "delete it"
    )
    context = deletion_context(Facts(subject=subject, retain_loses_state=True), abandonable=can_abandon)
    condition = messages.deleting(cause, causes.AWAITING_RESCUE)
    return wait(subject, condition.cause, delays.STATE, condition, context)


def for_hold(facts: Facts, hold: StateHold) -> Wait:
    """Return the wait of a deletion whose state is lost, unreadable or incomplete.

    It also reports an abandon annotation whose value is not the UID, which is otherwise silently ignored.
    """
    ignored = ""
    if facts.abandon is not None and not facts.abandon_requested:
        ignored = f"The value {messages.quoted(facts.abandon)} of {keys.ABANDON_INFRASTRUCTURE} is ignored."
    advice = f"No destroy runs until {_how_to_shrink(hold)}. {ignored}".strip() if hold.too_large else ignored
    condition = _state_condition(hold, f"{HELD_PREFIX}{hold.detail}")
    context = deletion_context(facts, abandonable=True)
    held = wait(facts.subject, "DeletionHeld", delays.STATE, condition, context, advice)
    if problem := facts.restore.not_found:
        type_ = types.RESTORE_JOB_SUCCEEDED
        missing = Observation(type_, types.FALSE, reasons.RESTORE_BACKUP_NOT_FOUND, problem)
        return replace(held, conditions=(*held.conditions, missing))
    return held


def for_side_effect(facts: Facts, side_effect: SideEffect) -> Wait:
    """Return the wait of a deletion that a move, a restore or an uninstall may have caused."""
    condition = messages.deleting(f"{HELD_PREFIX}{side_effect.message}", side_effect.reason)
    # An abandon does not skip the wait for a cluster's machines and pools.
    context = deletion_context(facts, abandonable=not facts.dependents)
    advice = "Save the manifest: after Retain, a new object with spec.adoptRetainedState: true takes over."
    moved = side_effect.reason == reasons.LEFT_BEHIND
    return wait(facts.subject, side_effect.reason, delays.STATE, condition, context, "" if moved else advice)


def for_stale_edit(facts: Facts, *, abandonable: bool) -> Wait:
    """Return the wait of a deletion whose edit of the state can no longer be stored."""
    condition = messages.deleting(facts.restore.not_found, causes.STALE_EDIT)
    context = deletion_context(facts, abandonable=abandonable)
    return wait(facts.subject, "DeletionHeld", delays.STATE, condition, context, "No destroy runs meanwhile.")


def for_backoff(facts: Facts) -> Wait:
    """Return the wait of a deletion between a failed destroy and the next attempt."""
    failed = facts.failed_destroy or _UNKNOWN_FAILURE
    # A Job that misses resources can also reach its deadline. That reason has its own recovery options.
    misses_resources = facts.resources_missing and failed.reason == reasons.DESTROY_FAILED
    cause, error = failed.cause, failed.error
    if misses_resources and facts.missing is not None:
        cause, error = facts.missing.cause, facts.missing.after(error)
    elif misses_resources and cause not in causes.OF_MISSING:
        cause = causes.RESOURCES_MISSING
    condition = _failure(failed.reason, error, failed.name, cause, moved_providers=failed.moved_providers)
    context = {**deletion_context(facts, abandonable=failed.permits_abandon), "in_backoff": True}
    retry = next_attempt(facts.next_attempt)
    return wait(facts.subject, "DeletingBackoff", facts.destroy_backoff, condition, context, retry)


def for_blocker(
    facts: Facts, operation: Literal["destroy", "restore"], blocker: Blocker, *, abandonable: bool
) -> Wait:
    """Return the wait of a deletion whose Job cannot start."""
    reason, detail, advice = blocker.reason, blocker.detail, ""
    context = deletion_context(facts, abandonable=abandonable)
    if blocker.refusal is not None and operation == "destroy":
        reason, why = reasons.IDENTITY_NOT_ALLOWED, f" ({blocker.refusal})" if blocker.refusal else ""
        condition = _failure(reason, f"Destroy waits until the identity allows this namespace again{why}")
    elif reason in (causes.NO_CREDENTIALS, TERMINATING):
        cause = f"The {operation} Job waits for its credentials: {detail}"
        if reason == TERMINATING:
            # The missing credentials are only a consequence, so `captf why` names the namespace instead.
            detail = f"Namespace {facts.subject.namespace} is terminating, so no {operation} Job can start."
            advice = "To destroy from another namespace, use captf rescue."
        condition = messages.deleting(cause, reason, detail)
    elif reason in DESTROY_HOLDS:
        condition = messages.deleting(f"{HELD_PREFIX}{detail}", reason, detail)
    elif reason == NO_INPUTS:
        reason = reasons.DESTROY_FAILED
        cause = (
            "The destroy cannot start: the durable inputs Secret is missing, and so is the applied inputs Secret "
            f"({detail}), so the applied values are unknown"
        )
        condition = _failure(reason, cause, cause=NO_INPUTS)
    elif reason in (reasons.DESTROY_FAILED, TOO_LARGE):
        condition = _failure(reason, detail)
    else:
        has_failed = facts.failed_destroy is not None and facts.failed_destroy.permits_abandon
        cause = blocker.cause or (reasons.DESTROY_FAILED if has_failed else "")
        condition = Observation(condition_type(operation), types.UNKNOWN, reason, detail, cause=cause)
        if reason == reasons.WAITING_FOR_DRAIN and facts.abandon_requested and not facts.drain:
            advice = f"The abandon takes effect if a drain lasts {BLOCKED_DRAIN_MINUTES} minutes."
    found = wait(facts.subject, reason, blocker.requeue_after, condition, context, advice)
    return replace(found, detail=detail) if reason == TERMINATING else found


def for_rejected_start(subject: Subject, operation: str, why: str, context: Context) -> Wait:
    """Return the wait of a deletion whose Job was postponed or rejected, for example by a quota."""
    cause = messages.cannot_start(operation, legible(why, MAX_NOTE_BYTES))
    condition = messages.deleting(cause, causes.NOT_STARTED)
    advice = "The controller will retry."
    if context.get("rejected"):
        advice += f" To let the Job run, {REJECTION_ADVICE}."
    return wait(subject, causes.NOT_STARTED, delays.LAG, condition, context, advice)
