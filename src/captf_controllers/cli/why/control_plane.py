"""The findings of ``captf why`` about a control plane: its loss, its components, and which Machines must stay."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import Final

from captf_controllers.advice.ended_vms import is_control_plane_machine
from captf_controllers.advice.recovery import RecoveryOption
from captf_controllers.api.kinds import MACHINE, TERRAFORM_CLUSTER, TERRAFORM_MACHINE
from captf_controllers.api.labels import CONTROL_PLANE
from captf_controllers.capi.machine_problems import component_failure, failed_pods, has_unhealthy_member
from captf_controllers.capi.node_health import is_node_ready, node_name, silent_node
from captf_controllers.cli.inspection import Inspection
from captf_controllers.cli.why.diagnosis import Finding
from captf_controllers.cli.why.first_boot import may_hold_cluster_data
from captf_runtime.objects import Object, is_deleting, labels_of, name_of

_RECOVERIES: Final = (
    RecoveryOption(
        "start the VMs or repair the network to them, if they still exist. Check that first, because a network "
        "fault looks the same to Cluster API"
    ),
    RecoveryOption(
        'otherwise follow the runbook "Restore a control plane" (docs/restore.md in '
        "CAPTF's repository). It recovers from a surviving VM, or from a snapshot of etcd with the release file "
        "restore-control-plane. The restore of a snapshot destroys what is left of the control plane's VMs, and loses "
        "every change since the snapshot. It keeps the workers and their disks"
    ),
)


def lost_control_plane(inspection: Inspection) -> Iterator[Finding]:
    """Yield a finding if no control plane Machine of the inspected cluster or machine has a working Node."""
    if not (lost := _lost_machines(inspection)):
        return
    yield Finding(
        "OwnerUnhealthy",
        "the control plane is down: none of its Machines has a working Node",
        f"Nothing replaces these Machines, not even a MachineHealthCheck: {', '.join(map(name_of, lost))}.\n"
        "Do not delete them. That destroys their disks, which have the cluster's only data, and creates no new "
        "control plane.",
        since=max(node.since for node in map(silent_node, lost) if node),
        ends="a control plane Node works again, or you restore the control plane",
        options=_RECOVERIES,
    )


def deletion_warnings(inspection: Inspection) -> Iterator[str]:
    """Yield a note if the deletion of the object's Machine would destroy its cluster, unless a finding says so."""
    machine = inspection.owners.owner
    if machine is None or is_deleting(machine) or not is_only_control_plane_machine(inspection):
        return
    if _lost_machines(inspection):
        return
    yield (
        f"do not delete Machine {name_of(machine)}: it is the only control plane machine that can hold the cluster's "
        "data, and Cluster API creates no replacement. To replace it, first scale the control plane to three "
        "machines, or change its settings to start a rollout. Both need a working Node on this machine."
    )


def is_only_control_plane_machine(inspection: Inspection) -> bool:
    """Return whether the machine may hold the data of a cluster in which no other control plane machine stays."""
    machine, cluster = inspection.owners.owner or {}, inspection.owners.cluster or {}
    if not is_control_plane_machine(inspection) or is_deleting(cluster):
        return False
    if not may_hold_cluster_data(inspection.obj, machine, cluster):
        return False
    return bool(_machines(inspection)) and not any(
        node_name(other) and not is_deleting(other) and not has_unhealthy_member(other)
        for other in _other_machines(inspection)
    )


def is_irreplaceable(inspection: Inspection) -> bool:
    """Return whether Cluster API cannot replace the machine, because no other control plane machine works."""
    return is_control_plane_machine(inspection) and (
        is_only_control_plane_machine(inspection) or bool(_lost_machines(inspection))
    )


def can_delete_machine(inspection: Inspection) -> bool:
    """Return whether the object's Machine is a worker, or etcd is known to keep working without it."""
    if not is_control_plane_machine(inspection):
        return inspection.kind == TERRAFORM_MACHINE
    return _works_without(inspection, inspection.owners.owner or {})


def can_delete(inspection: Inspection, machine: Object) -> bool:
    """Return the same as `can_delete_machine`, for any Machine of the inspected cluster."""
    return CONTROL_PLANE not in labels_of(machine) or _works_without(inspection, machine)


def _works_without(inspection: Inspection, machine: Object) -> bool:
    others = [one for one in _machines(inspection) if name_of(one) != name_of(machine)]
    return bool(others) and all(
        is_node_ready(other) and not is_deleting(other) and not has_unhealthy_member(other)
        for other in others
    )


def _machines(inspection: Inspection) -> list[Object]:
    return [one for one in inspection.objects_of_cluster(MACHINE) if CONTROL_PLANE in labels_of(one)]


def _other_machines(inspection: Inspection) -> list[Object]:
    own_name = name_of(inspection.owners.owner or {})
    return [one for one in _machines(inspection) if name_of(one) != own_name]


def _lost_machines(inspection: Inspection) -> list[Object]:
    """Return the control plane Machines whose Nodes are silent, or none if any control plane Node still reports."""
    if inspection.kind == TERRAFORM_CLUSTER:
        is_affected = bool(inspection.cluster_name)
    else:
        machine = inspection.owners.owner or {}
        is_affected = (
            inspection.kind == TERRAFORM_MACHINE and bool(node_name(machine)) and not is_node_ready(machine)
        )
    if not is_affected or is_deleting(inspection.owners.cluster or {}):
        return []
    joined = [one for one in _machines(inspection) if node_name(one)]
    staying = [one for one in joined if not is_deleting(one)]
    is_lost = all(map(silent_node, staying)) and not any(map(is_node_ready, joined))
    return staying if is_lost else []


def component_findings(machine: Object) -> Iterator[Finding]:
    """Yield a finding if a component of a control plane Machine has failed."""
    if not (failure := component_failure(machine)):
        return
    pods = [shlex.quote(f"{pod}-{node_name(machine)}") for pod in failed_pods(machine)]
    commands = tuple(f"kubectl logs -n kube-system {pod}" for pod in pods)
    yield Finding(
        "OwnerUnhealthy",
        f"control plane Machine {name_of(machine)} does not work",
        f"{failure[0].upper()}{failure[1:]}.\n"
        "If an edit caused this, such as a mistyped flag, correct it. Cluster API then replaces this Machine first.",
        ends="the components recover, or Cluster API replaces the Machine",
        options=(RecoveryOption("read the error, on the workload cluster", commands),) if commands else (),
    )
