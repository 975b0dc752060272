"""Detects machines of one cluster that report the same instance. All functions are pure.

Two parallel applies can get the same ID from a hypervisor, and both succeed. Both states then list one VM. The machines
stay Ready, because a remediation of either one would drain the Node of the other.

A replacement may get an identifier of a machine whose VM is missing or terminated. The old machine's destroy runs if
the replacement's VM has another ID, UUID or MAC address, even with the same provider ID or name. It is held if the
states cannot show that the VMs differ:

* The VM IDs are equal, and the platform has no UUID or MAC address that is compared.
* The provider IDs are equal, and the old state has no VM of a known type, or its ID is sensitive.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence, Set

from captf_controllers.advice.messages import NAMES_SHOWN
from captf_controllers.json_paths import text_at
from captf_controllers.observe.instance_hash import published_hash
from captf_controllers.text import join_first
from captf_runtime.objects import Object, is_deleting, name_of


def instance_keys(machine: Object, vm_hash: str | None = None) -> set[str]:
    """Return the values that identify a machine's instance: its provider ID, and the hash of the VM in its state.

    Args:
        vm_hash: the hash from the machine's state, if the caller has read that. The default is the published hash,
            which is missing after a failed first apply.
    """
    if vm_hash is None:
        vm_hash = published_hash(machine)
    return {text_at(machine, "spec", "providerID"), vm_hash} - {""}


def machines_sharing_instance(name: str, keys: Set[str], candidates: Iterable[Object]) -> list[str]:
    """Return the sorted names of the TerraformMachines, other than `name`, that have one of these `instance_keys`.

    A terminating machine does not count. An unhealthy one does, because a check can miss an instance that exists.
    """
    return sorted(
        name_of(other)
        for other in candidates
        if keys & instance_keys(other) and name_of(other) != name and not is_deleting(other)
    )


def shared_instance_message(others: Sequence[str]) -> str:
    """Describe the conflict with the result of `machines_sharing_instance`."""
    return (
        f"The instance also belongs to TerraformMachine {join_first(others, NAMES_SHOWN)}. Deleting either Machine "
        "can drain the Node of the other"
    )
