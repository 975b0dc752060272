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
    durable, changed = ledger.durable, ledger.unfinished.changed_resources
    applied, ran = _usable(ledger.applied), _usable(durable.last_run if durable else None)
    if ran and changed and (applied is None or ran.job != applied.job):
        inputs = ran
        why = f"apply Job {ran.job} did not succeed but may have changed resources, so its inputs are used"
    elif matching := [one for one in (applied, ran) if one and state_hash and one.inputs_hash == state_hash]:
        inputs, why = matching[0], ""
    elif applied:
        inputs = applied
        why = "no stored inputs match the state's inputs hash, so the last successful apply is used"
    elif ledger.mutable and state_hash and not changed:
        return None  # The inputs that produced the state are lost, and the durable inputs were never applied.
    elif last := ran or _usable(durable):
        inputs, why = last, "no successful apply is recorded, so the latest attempted apply is used"
    else:
        return None
    if changed and durable and durable.earlier and not ran:
        lost = f"Job {durable.earlier.job} may have changed resources, but its inputs were too large to keep"
        return AppliedValues(inputs, lost)
    return AppliedValues(inputs, why if state_hash not in ("", inputs.inputs_hash) else "")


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
