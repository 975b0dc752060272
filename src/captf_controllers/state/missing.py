"""Reads the list of missing resources from a state."""

from __future__ import annotations

from captf_controllers.api.stored_json import try_decode
from captf_controllers.runner.missing.entries import MissingList
from captf_controllers.runner.plan.summary import MISSING_OUTPUT
from captf_controllers.state.parsing import MAX_RESOURCES, State


def missing_in(state: State | None) -> MissingList:
    """Return the missing resources of a state. A malformed or oversized list counts as empty, and releases nothing."""
    output = state.outputs.get(MISSING_OUTPUT) if state is not None else None
    if output is None or output.value.count(b",") > MAX_RESOURCES:
        return MissingList()
    return MissingList.of(try_decode(output.value, dict[str, object]))
