"""The format of `status.instanceHash` and `captf.io/instance-hash`, in which a machine publishes its VM hash. No I/O.

The status has the result of `hash_vm`. The annotation is `<state suffix>/<hash>`, and survives a move and a restore.
The suffix shows whether the annotation was copied from another machine's manifest.
"""

from __future__ import annotations

from captf_controllers.api.kinds import TERRAFORM_MACHINE
from captf_controllers.api.names import state_suffix
from captf_controllers.api.storage_keys import INSTANCE_HASH
from captf_controllers.json_paths import text_at
from captf_runtime.objects import Object, annotations_of, name_of, namespace_of


def hash_status(vm_hash: str) -> dict[str, str | None]:
    """Return the field of `TerraformMachineStatus` that publishes a hash. An empty hash removes the field."""
    return {"instance_hash": vm_hash or None}


def hash_annotations(suffix: str, vm_hash: str) -> dict[str, str | None]:
    """Return the annotation that publishes a hash. An empty hash removes the annotation."""
    return {INSTANCE_HASH: f"{suffix}/{vm_hash}" if vm_hash else None}


def published_hash(machine: Object) -> str:
    """Return the hash that a TerraformMachine has published, or "".

    After a move or a restore, only the annotation has the hash until the machine is unpaused and reconciled.
    """
    return text_at(machine, "status", "instanceHash") or _annotated_hash(machine)


def _annotated_hash(machine: Object) -> str:
    suffix, _, vm_hash = annotations_of(machine).get(INSTANCE_HASH, "").partition("/")
    if vm_hash and suffix == state_suffix(namespace_of(machine), TERRAFORM_MACHINE.kind, name_of(machine)):
        return vm_hash
    return ""
