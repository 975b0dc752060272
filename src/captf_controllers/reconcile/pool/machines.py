"""Interprets the Machines that Cluster API creates for the members of a pool. All functions are pure."""

from __future__ import annotations

from captf_controllers.api.kinds import MACHINE_POOL
from captf_controllers.inputs.contract import at
from captf_controllers.observe.owners import owner_reference
from captf_runtime.objects import (
    Object,
    is_deleting,
    name_of,
    uid_of,
)
from captf_runtime.resources.conditions import clamp

#: The reasons of a Machine's `Deleting` condition after Cluster API has drained the Node and run all hooks.
_AFTER_DRAIN = ("WaitingForInfrastructureDeletion", "DeletingNode", "DeletionCompleted")
_MAX_QUOTED_BYTES = 400
_DELETION_TIMEOUTS = (
    "nodeDrainTimeoutSeconds",
    "nodeVolumeDetachTimeoutSeconds",
    "nodeDeletionTimeoutSeconds",
)


def machine_condition(machine: Object, type_: str) -> Object:
    return next((one for one in at(machine, "status", "conditions") or () if one.get("type") == type_), {})


def is_owned(machine: Object, pool: Object) -> bool:
    """Return whether the Machine's owner reference has the UID of the MachinePool."""
    reference = owner_reference(machine, MACHINE_POOL)
    return reference is not None and reference.uid == uid_of(pool)


def is_machine_drained(machine: Object) -> bool:
    """Return whether Cluster API has finished all steps of a Machine's deletion that need the instance."""
    return is_deleting(machine) and machine_condition(machine, "Deleting").get("reason") in _AFTER_DRAIN


def waiting_for_drain(machine: Object) -> str:
    """Return a sentence that names a terminating Machine and quotes what Cluster API waits for."""
    progress = " ".join(str(machine_condition(machine, "Deleting").get("message") or "").split())
    quoted = f" ({clamp(progress, _MAX_QUOTED_BYTES)})" if progress else ""
    return f"Waiting for Cluster API to drain Machine {name_of(machine)}{quoted}"


def deletion_timeouts(machine: Object, machine_spec: Object) -> dict[str, int | None]:
    """Return the changes to a Machine's `spec.deletion` that give it the timeouts of the MachinePool's template.

    A timeout that only the Machine has is removed, except that a user may set one to end a blocked drain, and that
    Cluster API gives every Machine a default for the deletion of its Node.
    """
    changes = {}
    for field in _DELETION_TIMEOUTS:
        wanted = at(machine_spec, "deletion", field)
        keep = wanted is None and (is_deleting(machine) or field == "nodeDeletionTimeoutSeconds")
        if wanted != at(machine, "spec", "deletion", field) and not keep:
            changes[field] = wanted
    return changes
