"""Reads whether a MachineHealthCheck, a `healthCheck` or an autoscaler deletes machines. All functions are pure."""

from __future__ import annotations

from typing import Final

from captf_controllers.api.annotations import AUTOSCALER_MAX_SIZE, AUTOSCALER_MIN_SIZE, KEEP_DATA
from captf_controllers.api.conditions import FALSE, UNKNOWN
from captf_controllers.json_paths import at, integer_at, list_at, mapping_at, text_at
from captf_runtime.objects import Object

#: The variable of the shipped VM modules that adds data disks.
DATA_DISKS: Final = "data_disks_gib"
#: All variables that add data disks. The shipped AWS module takes a map of sizes by device name.
DISK_VARIABLES: Final = (DATA_DISKS, "volumes_gib")

#: Kubernetes sets all of these conditions to Unknown when a kubelet stops reporting.
_KUBELET_CONDITIONS: Final = ("Ready", "MemoryPressure", "DiskPressure", "PIDPressure")
#: Cluster API gives these conditions of a Machine the status of its Node's condition `Ready`.
_MIRRORS_OF_READY: Final = ("NodeReady", "NodeHealthy", "Ready")


def fails_on_node(check: object, ready: str) -> bool:
    """Return whether a Machine fails the check if its Node's condition `Ready` stays `Unknown` or `False`."""
    return node_timeout(check, ready) is not None


def node_timeout(check: object, ready: str) -> int | None:
    """Return the seconds after which such a Machine fails the check, or None if it does not."""
    of_node = {(type_, ready) for type_ in (_KUBELET_CONDITIONS if ready == UNKNOWN else ("Ready",))}
    of_machine = {(type_, ready) for type_ in _MIRRORS_OF_READY} | {("Available", FALSE)}
    timeouts = (
        integer_at(one, "timeoutSeconds") or 0
        for field, failing in (
            ("unhealthyNodeConditions", of_node),
            ("unhealthyMachineConditions", of_machine),
        )
        for one in list_at(check, "checks", field)
        if (text_at(one, "type"), text_at(one, "status")) in failing
    )
    return min(timeouts, default=None)


def is_exposed_to_autoscaler(group: Object) -> bool:
    """Return whether the cluster autoscaler may shrink a group that has not opted out of keeping its data.

    By default, the autoscaler removes a Node that is not Ready after it has been unneeded for 20 minutes, unless the
    group has its minimum size (`--scale-down-unready-enabled`, `--scale-down-unready-time`; checked in its 1.36).

    Args:
        group: a MachineDeployment, a MachinePool, or a worker group of a topology.
    """
    sizes = {
        text_at(group, "metadata", "annotations", key) for key in (AUTOSCALER_MIN_SIZE, AUTOSCALER_MAX_SIZE)
    }
    # A group of a topology has no template, and passes its own annotations on to its Machines.
    of_machines = at(group, "spec", "template") or group
    keeps_data = text_at(of_machines, "metadata", "annotations", KEEP_DATA) != "false"
    return keeps_data and "" not in sizes and len(sizes) > 1


def autoscaler_warning(group: Object, name: str) -> str:
    """Return the warning for a stateful group if it `is_exposed_to_autoscaler`, or ""."""
    if not is_exposed_to_autoscaler(group):
        return ""
    return (
        f"The cluster autoscaler can delete a machine of {name}, with its disks, once its Node is down for 20 minutes "
        "or is unneeded. To keep the data, set replicas and remove the size annotations."
    )


def has_data_disks(variables: object) -> bool:
    """Return whether these variables of a machine module add a data disk."""
    return any(list_at(variables, name) or mapping_at(variables, name) for name in DISK_VARIABLES)
