"""Detects machines of one cluster that report the same instance. All functions are pure.

Two parallel applies can get the same ID from a hypervisor, and both succeed. Both states then list one VM. The machines
stay Ready, because a remediation of either one would drain the Node of the other.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from captf_controllers.advice.messages import NAMES_SHOWN
from captf_controllers.api import conditions as types
from captf_controllers.api import reasons
from captf_controllers.capi.node_health import owner_condition
from captf_controllers.json_paths import text_at
from captf_controllers.text import join_first
from captf_runtime.objects import Object, is_deleting, name_of

#: The health reasons of an instance that exists.
_FOUND = (reasons.HEALTHY, reasons.INSTANCE_STOPPED, reasons.INSTANCE_UNHEALTHY)


def instance_keys(machine: Object) -> set[str]:
    """Return the values that identify a machine's instance: its provider ID, and the hash of the VM in its state."""
    return {text_at(machine, "spec", "providerID"), text_at(machine, "status", "instanceHash")} - {""}


def machines_sharing_instance(machine: Object, candidates: Iterable[Object]) -> list[str]:
    """Return the sorted names of the other TerraformMachines that have this machine's instance.

    Some platforms reuse the ID of a deleted instance, so a machine counts only if its last check has found the
    instance. A terminating machine does not count either.
    """
    own = instance_keys(machine)
    return sorted(
        name_of(other)
        for other in candidates
        if own & instance_keys(other)
        and name_of(other) != name_of(machine)
        and not is_deleting(other)
        and owner_condition(other, types.INFRASTRUCTURE_HEALTHY).get("reason") in _FOUND
    )


def shared_instance_message(others: Sequence[str]) -> str:
    """Describe the conflict with the result of `machines_sharing_instance`."""
    return (
        f"The instance also belongs to TerraformMachine {join_first(others, NAMES_SHOWN)}. Deleting either Machine "
        "can drain the Node of the other"
    )
