"""Chooses the status that a restore keeps. All functions are pure.

Cluster API rebuilds most of a status from the management cluster. The rest needs a workload cluster that responds, and
Cluster API acts before it has connected:

* It deletes a Machine that has no `nodeRef` without a drain, and prefers such a Machine in a scale-down.
* A control plane that is not initialized has no quorum to protect. Its health check does not read the Nodes, so after
  the startup timeout even the only machine is replaced.
* It leaves the Nodes of a MachinePool's removed instances behind if the pool has no `nodeRefs`.

No condition is kept. An outdated one could request a remediation, or show a Ready Node that no longer exists.
"""

from __future__ import annotations

from typing import Final

from captf_controllers.api.kinds import MACHINE, MACHINE_POOL
from captf_controllers.api.references import reference_group
from captf_controllers.backup.contents import Key, is_a
from captf_controllers.json_paths import at, members, text_at
from captf_runtime.objects import Object, namespace_of

#: `deprecated` and `v1beta2` contain the conditions of another API version.
_OUTDATED_FIELDS: Final = frozenset({"conditions", "deprecated", "v1beta2", "observedGeneration"})


def control_plane_of(cluster: Object) -> Key:
    """Return the control plane of a Cluster, of any provider. Its name is "" if the Cluster has none."""
    reference = members(at(cluster, "spec", "controlPlaneRef"))
    kind = text_at(reference, "kind")
    return Key(reference_group(reference), kind, namespace_of(cluster), text_at(reference, "name"))


def missing_status(saved: Object, existing: Object) -> Object:
    """Return the kept status that a restored Machine, MachinePool or control plane still lacks, as a merge patch."""
    if at(saved, "spec", "providerID") not in (None, at(existing, "spec", "providerID")):
        return {}  # Another Machine has got the name since the restore.
    return _lacking(_kept_status(saved), existing.get("status"))


def _kept_status(saved: Object) -> Object:
    status = members(saved.get("status"))
    if is_a(saved, MACHINE):
        return {"nodeRef": status.get("nodeRef")}
    if is_a(saved, MACHINE_POOL):
        return {"nodeRefs": status.get("nodeRefs")}
    # Each control plane provider has its own fields for what it has done, such as `initialized` or `bootstrapped`.
    return {field: value for field, value in status.items() if field not in _OUTDATED_FIELDS}


def _lacking(kept: Object, existing: object) -> Object:
    """Return the fields that `existing` lacks. A provider may already have written zero values, such as `false`."""
    patch = {}
    for field, value in kept.items():
        present = at(existing, field)
        if isinstance(value, dict) and isinstance(present, dict):
            if nested := _lacking(value, present):
                patch[field] = nested
        elif value is not None and not present and value != present:
            patch[field] = value
    return patch
