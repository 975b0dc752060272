"""Finds the stored inputs that describe an object's existing infrastructure. All functions are pure."""

from __future__ import annotations

from dataclasses import dataclass

from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.stored_inputs import RunInputs


@dataclass(frozen=True, slots=True)
class AppliedValues:
    """The stored inputs of an earlier apply that a destroy, refresh or drift check runs with.

    Attributes:
        mismatch: why the inputs may differ from those that produced the state, or "" if they match.
    """

    inputs: RunInputs
    mismatch: str = ""


def find_applied_values(ledger: Ledger, state_hash: str) -> AppliedValues | None:
    """Choose the stored inputs that best describe the existing infrastructure, or None if none are usable.

    Normally these are the applied inputs. A later apply takes precedence only if it may have changed resources. An
    apply that stopped for approval, or that failed before its apply step, never affects a destroy.

    Args:
        state_hash: the inputs hash recorded on the state, or "" if there is none.
    """
    choice = _choose_inputs(ledger, state_hash)
    if choice is None:
        return None
    inputs, reason = choice
    if lost := _apply_with_lost_files(ledger):
        return AppliedValues(
            inputs, f"Job {lost.job} may have changed resources, but its inputs were too large to keep"
        )
    if state_hash and state_hash != inputs.inputs_hash:
        return AppliedValues(inputs, reason)
    return AppliedValues(inputs)


def _choose_inputs(ledger: Ledger, state_hash: str) -> tuple[RunInputs, str] | None:
    """Return the inputs to use, and the explanation for users in case they differ from those of the state."""
    applied = _usable(ledger.applied)
    last_run = _last_run(ledger)
    may_have_changed = ledger.unfinished.changed_resources

    if last_run and may_have_changed and (applied is None or last_run.job != applied.job):
        job = last_run.job
        return (
            last_run,
            f"apply Job {job} did not succeed but may have changed resources, so its inputs are used",
        )

    for inputs in (applied, last_run):
        if inputs and state_hash and inputs.inputs_hash == state_hash:
            return inputs, ""  # These inputs produced the state.

    if applied:
        return applied, "those are no longer stored, so the last successful apply is used"

    if ledger.mutable and state_hash and not may_have_changed:
        # The inputs that produced the state are lost. The remaining ones are a later edit that was never applied.
        return None

    if attempted := last_run or _usable(ledger.durable):
        return attempted, "no successful apply is recorded, so the latest attempted apply is used"

    return None


def _last_run(ledger: Ledger) -> RunInputs | None:
    """Return `DurableInputs.last_run`, or None if its files are not stored."""
    return _usable(ledger.durable.last_run) if ledger.durable else None


def _apply_with_lost_files(ledger: Ledger) -> RunInputs | None:
    """Return a failed apply that may have changed resources and whose files are not stored, or None."""
    earlier = ledger.durable.earlier if ledger.durable else None
    if ledger.unfinished.changed_resources and _last_run(ledger) is None:
        return earlier
    return None


def last_run_inputs(ledger: Ledger, state_hash: str = "") -> RunInputs | None:
    """Return the inputs of the last apply that is known to have reached its apply step, or None."""
    found = find_applied_values(ledger, "")
    if found is None:
        return None
    wrote_state = bool(state_hash) and found.inputs.inputs_hash == state_hash
    has_run = ledger.applied is not None or ledger.unfinished.changed_resources or wrote_state
    return found.inputs if has_run else None


def _usable(inputs: RunInputs | None) -> RunInputs | None:
    return inputs if inputs is not None and inputs.has_files else None
