"""Builds the states in which a Job keeps its missing resources. All functions are pure.

Each result is the next serial of its state. Only `before_restore` keeps the serial.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from captf_controllers.json_paths import at, mapping_at
from captf_controllers.runner.missing.entries import MissingList
from captf_controllers.runner.missing.resources import has_new_name_or_serial, ids_in
from captf_controllers.runner.plan.provider_table import FALSELY_MISSING
from captf_controllers.runner.plan.refresh_result import RefreshResult, State, addresses_in, without_instances
from captf_controllers.runner.plan.summary import MISSING_OUTPUT

#: The outputs that follow the refresh while resources are missing. All others keep their last complete values.
_OBSERVED_OUTPUTS = ("health", "provider_id_list", "instances", "replicas", "desired_replicas")
_DEGRADED = {
    "value": {"state": "degraded", "healthy": False, "message": "Resources of the module were not found"},
    "type": ["object", {"state": "string", "healthy": "bool", "message": "string"}],
}


def list_in(state: State) -> MissingList:
    return MissingList.of(at(state, "outputs", MISSING_OUTPUT, "value"))


def with_list(state: State, listed: MissingList, *, without: Collection[str] = ()) -> dict[str, Any]:
    """Return a state with another list, and `without` some of its resources."""
    outputs = {name: one for name, one in mapping_at(state, "outputs").items() if name != MISSING_OUTPUT}
    if output := listed.to_output():
        outputs[MISSING_OUTPUT] = output
    resources = without_instances(state, without) if without else state["resources"]
    return {**state, "serial": state["serial"] + 1, "outputs": outputs, "resources": resources}


def before_restore(backup: State, current: MissingList) -> dict[str, Any] | None:
    """Return a backup with the current entries of its resources, or None if it already has them.

    The state is the only memory of a miss. With an older backup, a VM that has moved would otherwise look deleted.
    """
    listed = list_in(backup)
    kept = current.applied_to(ids_in(backup))
    if set(listed.entries).issuperset(kept.values()):
        return None
    entries = {entry.address: entry for entry in listed.entries} | kept
    restored = with_list(backup, listed._replace(entries=tuple(sorted(entries.values()))))
    return restored | {"serial": backup["serial"]}


def after_check(
    refreshed: RefreshResult, listed: MissingList, *, has_ready_node: bool
) -> dict[str, Any] | None:
    """Return the refreshed state with the missing resources put back, or None if no output, name or serial has changed.

    With missing resources, this needs `refreshed.outputs`.
    """
    missing = tuple(entry.address for entry in listed.entries)
    state = dict(refreshed.after)
    if missing:
        outputs = dict(mapping_at(refreshed.before, "outputs"))
        if not has_ready_node:
            outputs["health"] = _DEGRADED  # The module's own value may be unknown without the resources.
        outputs |= {name: one for name in _OBSERVED_OUTPUTS if (one := at(refreshed.outputs, name))}
        state |= {"outputs": outputs, "resources": refreshed.put_back(state, missing)}
    state = with_list(state, MissingList(listed.entries, reported=missing))
    has_changed = has_new_name_or_serial(refreshed) or state["outputs"] != refreshed.before.get("outputs")
    return state if has_changed else None


def after_partial_apply(
    state: State, listed: MissingList, left_out: Collection[str]
) -> dict[str, Any] | None:
    """Return the state whose list has only the members that an apply has left out, or None if that is the case."""
    entries = tuple(entry for entry in listed.entries if entry.machine in left_out)
    # The apply has not read these members, so its outputs may still lack them.
    remaining = MissingList(entries, reported=tuple(entry.address for entry in entries))
    return None if list_in(state) == remaining else with_list(state, remaining)


def after_failed_apply(refreshed: RefreshResult, state: State) -> dict[str, Any] | None:
    """Return the state with the dropped resources whose provider may only have failed to look them up, or None.

    If such a resource exists after all, every later attempt to create it would fail.
    """
    if dropped := falsely_missing(refreshed) - addresses_in(state):
        return {**state, "serial": state["serial"] + 1, "resources": refreshed.put_back(state, dropped)}
    return None


def falsely_missing(refreshed: RefreshResult) -> set[str]:
    return {address for address in refreshed.not_found if refreshed.types[address].name in FALSELY_MISSING}
