"""Detects machines of one cluster that report the same instance. All functions are pure.

Two parallel applies can get the same ID from a hypervisor, and both succeed. Both states then list one VM. The machines
stay Ready, because a remediation of either one would drain the Node of the other.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence, Set

from captf_controllers.advice.messages import NAMES_SHOWN
from captf_controllers.api.kinds import TERRAFORM_MACHINE
from captf_controllers.api.names import state_suffix
from captf_controllers.api.storage_keys import INSTANCE_HASH
from captf_controllers.json_paths import text_at
from captf_controllers.text import join_first
from captf_runtime.objects import Object, annotations_of, is_deleting, name_of, namespace_of


def instance_keys(machine: Object) -> set[str]:
    """Return the values that identify a machine's instance: its provider ID, and the hash of the VM in its state.

    After a move or a restore, only the annotation has the hash until the machine is unpaused and reconciled.
    """
    vm_hash = text_at(machine, "status", "instanceHash") or _annotated_hash(machine)
    return {text_at(machine, "spec", "providerID"), vm_hash} - {""}


def _annotated_hash(machine: Object) -> str:
    """Return the hash in the machine's annotation, or "" if that was copied from another machine's manifest."""
    suffix, _, vm_hash = annotations_of(machine).get(INSTANCE_HASH, "").partition("/")
    if vm_hash and suffix == state_suffix(namespace_of(machine), TERRAFORM_MACHINE.kind, name_of(machine)):
        return vm_hash
    return ""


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
