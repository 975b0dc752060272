"""Interprets the Machines that Cluster API creates for the members of a pool. All functions are pure."""

from __future__ import annotations

from captf_controllers.api.kinds import MACHINE_POOL
from captf_controllers.capi.owners import owner_reference
from captf_controllers.json_paths import at
from captf_runtime.objects import Object, is_deleting, uid_of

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
