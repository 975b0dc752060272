"""The findings of ``captf why`` about the Cluster API owner of an object.

The infrastructure can be healthy according to its module while the Machine, MachinePool or Cluster does not work.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from datetime import datetime

from captf_controllers.advice.recovery import RecoveryOption
from captf_controllers.api.conditions import FALSE, TRUE
from captf_controllers.api.kinds import TERRAFORM_CLUSTER, TERRAFORM_MACHINE
from captf_controllers.capi.machine_problems import kubelet_mismatch, provisioned_at
from captf_controllers.capi.node_health import (
    CONNECTION_DOWN,
    UnhealthyNode,
    node_name,
    owner_condition,
    unhealthy_node,
)
from captf_controllers.cli.inspection import Inspection
from captf_controllers.cli.why.control_plane import component_findings, is_irreplaceable
from captf_controllers.cli.why.diagnosis import Finding, when
from captf_controllers.cli.why.first_boot import manual_replacement, missing_node_advice
from captf_controllers.cli.why.network_plugin import missing_network_plugin
from captf_controllers.cli.why.owner_deletion import owner_deleting
from captf_controllers.json_paths import mapping_at
from captf_controllers.observe.exemptions import is_exempt
from captf_controllers.status.conditions import legible
from captf_runtime.objects import Object, is_deleting, name_of, parse_time

_NOT_REPLACED = "the Node recovers; nothing replaces this Machine while no other control plane Machine works"
_RESTART_KUBELET = (
    "The instance is adopted, and Cluster API has deleted its Node with the earlier Machine. Restart its kubelet, "
    "which registers the Node again. Deleting the Machine instead erases the instance's disks."
)


def owner_findings(inspection: Inspection) -> Iterator[Finding]:
    """Yield the problems that Cluster API reports in the status of an object's owner."""
    owner = inspection.owners.owner
    if owner is None:
        return
    if is_deleting(owner):
        yield owner_deleting(inspection, owner)
        return
    if owner.get("status") and inspection.provisioned:
        yield from _provisioned(inspection, owner)
    if inspection.kind == TERRAFORM_MACHINE and (
        option := manual_replacement(inspection.obj, owner, inspection.owners.cluster or {})
    ):
        yield Finding(
            "OwnerUnhealthy",
            f"a change of the settings does not replace control plane Machine {name_of(owner)}",
            "The control plane starts no rollout while one of its Machines has no Node.",
            options=(option,),
        )


def _provisioned(inspection: Inspection, owner: Object) -> Iterator[Finding]:
    if inspection.kind == TERRAFORM_MACHINE:
        yield from _machine(inspection, owner)
    elif inspection.kind == TERRAFORM_CLUSTER:
        yield from _cluster(inspection, owner)
    else:
        yield from _pool(inspection, owner)


def _machine(inspection: Inspection, machine: Object) -> Iterator[Finding]:
    name, check = name_of(machine), owner_condition(machine, "HealthCheckSucceeded")
    describe = describe_option(inspection, "machine", name)
    if node := unhealthy_node(machine):
        yield from missing_network_plugin(inspection, [machine])
        yield _unhealthy_node(inspection, machine, node, has_health_check=bool(check))
    elif not node_name(machine):
        is_replaced = check and not (is_irreplaceable(inspection) or is_exempt(machine))
        replaced = (
            ", or a MachineHealthCheck replaces the Machine after its startup timeout" if is_replaced else ""
        )
        advice = missing_node_advice(inspection.obj, machine, inspection.owners.cluster or {})
        yield Finding(
            "WaitingForNode",
            f"the instance is provisioned, but Machine {name} has no Node",
            _RESTART_KUBELET if inspection.has_adopted_state else "\n".join(advice),
            since=provisioned_at(machine),
            ends=f"the Node joins{replaced}",
            options=(describe,),
        )
    elif (unreachable := owner_condition(machine, "NodeReady")).get("reason") == CONNECTION_DOWN:
        yield Finding(
            "OwnerUnhealthy",
            f"Cluster API cannot reach the workload cluster to check the Node of Machine {name}",
            quote_condition(unreachable),
            since=_since(unreachable),
            ends="the workload cluster's API server is reachable again",
            options=(describe_option(inspection, "cluster", inspection.cluster_name),),
        )
    yield from component_findings(machine)
    if mismatch := kubelet_mismatch(machine):
        yield Finding(
            "KubeletVersionMismatch",
            f"Machine {name} is not up to date: {mismatch}",
            "Cluster API 1.14 requires the same version, including the patch release. It does not replace the Machine, "
            "but the health checks of Flux and Argo CD do not pass, and a topology's upgrade does not finish.\n"
            "Use a machine image with that kubelet, or set the version of the control plane, the MachineDeployment or "
            "the topology to the kubelet's.",
            since=_since(owner_condition(machine, "UpToDate")),
            ends="a Machine whose two versions are equal has replaced this one",
            options=(describe,),
        )
    if check.get("status") == FALSE:
        remediation = owner_condition(machine, "OwnerRemediated")
        yield Finding(
            "OwnerUnhealthy",
            f"Machine {name} failed its MachineHealthCheck",
            "\n".join(map(quote_condition, filter(None, (check, remediation)))),
            since=_since(check),
            ends=_NOT_REPLACED
            if is_irreplaceable(inspection)
            else "Cluster API replaces the Machine; it does not while too many Machines are unhealthy",
            options=(describe, _list_health_checks(inspection)),
        )


def _unhealthy_node(
    inspection: Inspection, machine: Object, node: UnhealthyNode, *, has_health_check: bool
) -> Finding:
    refreshed, name = inspection.status.last_refresh, name_of(machine)
    lines = [quote_condition(node.condition)]
    if refreshed is not None and refreshed >= node.since:
        lines.append(f"The module last checked the instance at {when(refreshed, inspection.now)}.")
    else:
        lines.append(
            "The module has not checked the instance since then, so the Ready condition may be outdated."
        )
    is_stuck = is_irreplaceable(inspection)
    ends = "the Node recovers, or a MachineHealthCheck replaces the Machine"
    if is_stuck:
        ends = _NOT_REPLACED
    elif is_exempt(machine):
        ends = "the Node recovers; no MachineHealthCheck replaces this Machine"
    elif not has_health_check:
        lines.append("No MachineHealthCheck has reported on this Machine. Without one, it is not replaced.")
    describe = describe_option(inspection, "machine", name)
    return Finding(
        "NodeUnhealthy",
        f"Node {node_name(machine)} of Machine {name} is unhealthy",
        "\n".join(lines),
        since=node.since,
        ends=ends,
        options=(describe,)
        if is_stuck or is_exempt(machine)
        else (describe, _list_health_checks(inspection)),
    )


def _cluster(inspection: Inspection, cluster: Object) -> Iterator[Finding]:
    available = owner_condition(cluster, "Available")
    if available and available.get("status") != TRUE:
        yield Finding(
            "OwnerUnhealthy",
            f"the infrastructure is provisioned, but Cluster {name_of(cluster)} is not available",
            quote_condition(available),
            since=_since(available),
            ends="the control plane and the workers are available",
            options=(describe_option(inspection, "cluster", name_of(cluster)),),
        )


def _pool(inspection: Inspection, pool: Object) -> Iterator[Finding]:
    status = mapping_at(pool, "status")
    replicas = status.get("replicas") or 0
    # For a pool without Machines, Cluster API counts the ready Nodes only in the deprecated status. It omits a zero.
    ready = (mapping_at(status, "deprecated", "v1beta1") or status).get("readyReplicas") or 0
    if ready < replicas:
        yield Finding(
            "OwnerUnhealthy",
            f"only {ready} of the {replicas} members of MachinePool {name_of(pool)} have a ready Node",
            ends="each member has a ready Node with its provider ID",
            options=(describe_option(inspection, "machinepool", name_of(pool)),),
        )


def quote_condition(condition: Object) -> str:
    """Return the status, the reason and the message of a Cluster API condition."""
    summary = f"{condition.get('type')} is {condition.get('status')} ({condition.get('reason')})"
    message = legible(str(condition.get("message") or ""))
    return f"{summary}:\n{message}" if message else f"{summary}."


def _since(condition: Object) -> datetime | None:
    time = condition.get("lastTransitionTime")
    return parse_time(time) if time else None


def describe_option(inspection: Inspection, resource: str, name: str) -> RecoveryOption:
    """Return the option to describe an object of Cluster API."""
    command = f"kubectl describe {resource}.cluster.x-k8s.io -n {inspection.namespace} {shlex.quote(name)}"
    return RecoveryOption("see the conditions and events of Cluster API", (command,))


def _list_health_checks(inspection: Inspection) -> RecoveryOption:
    command = f"kubectl get machinehealthchecks -n {inspection.namespace}"
    return RecoveryOption("list the MachineHealthChecks", (command,))
