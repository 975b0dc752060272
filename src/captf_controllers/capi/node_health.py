"""Reads the health and the drain of a Node from its Machine. CAPTF never connects to a workload cluster."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Final, NamedTuple

from captf_controllers.api.annotations import PAUSED
from captf_controllers.api.conditions import FALSE, TRUE
from captf_controllers.api.labels import CONTROL_PLANE
from captf_controllers.json_paths import mapping_at
from captf_controllers.status.conditions import clamp
from captf_runtime.objects import (
    Object,
    annotations_of,
    creation_timestamp_of,
    has_finalizer,
    is_deleting,
    labels_of,
    name_of,
    parse_time,
)

#: The Machine conditions that describe its Node, the more important one first.
_NODE_CONDITIONS: Final = ("NodeReady", "NodeHealthy")
_HEALTH_CHECK: Final = "HealthCheckSucceeded"
#: Cluster API cannot reach the workload cluster's API server.
CONNECTION_DOWN: Final = "ConnectionDown"
#: With these reasons, Cluster API could not read the Node.
_NOT_INSPECTED: Final = frozenset({CONNECTION_DOWN, "InspectionFailed", "InternalError"})
#: With these reasons, the kubelet still reports. Every new Node is not ready until its network plugin has started.
_KUBELET_REPORTS: Final = frozenset({"NodeNotReady", "NodeNotHealthy"})
#: The reasons of a Machine's `Deleting` condition once Cluster API no longer needs the instance.
_AFTER_DRAIN: Final = ("WaitingForInfrastructureDeletion", "DeletingNode", "DeletionCompleted")
#: The start of that condition's message if Cluster API has tried to delete the infrastructure object and failed.
_DELETE_REQUEST_FAILED: Final = "Failed to delete "
_MACHINE_FINALIZER: Final = "machine.cluster.x-k8s.io"
_MAX_QUOTED_BYTES: Final = 400
#: A kubelet that reports a problem often recovers, for example once the network plugin has started.
_NOT_READY_TIMEOUT: Final = timedelta(minutes=30)


class UnhealthyNode(NamedTuple):
    """The Machine condition that reports an unhealthy Node, and the time of its last transition."""

    condition: Object
    since: datetime

    @property
    def kubelet_reports(self) -> bool:
        """Whether the kubelet itself reported the problem, which shows that the instance is running."""
        return self.condition.get("reason") in _KUBELET_REPORTS


def owner_condition(owner: Object, type_: str) -> Object:
    """Return a condition of a Cluster API object, or an empty mapping."""
    conditions = mapping_at(owner, "status").get("conditions") or ()
    return next((one for one in conditions if one.get("type") == type_), {})


def node_name(machine: Object) -> str:
    """Return the name of a Machine's Node, or "" if it never had one."""
    return str(mapping_at(machine, "status", "nodeRef").get("name") or "")


def unhealthy_node(machine: Object) -> UnhealthyNode | None:
    """Return the problem of a Machine's Node. Return None if the Machine has no Node yet or is terminating.

    A lost connection to the workload cluster counts only for control plane Machines, because they may be its cause.
    """
    if not node_name(machine) or is_deleting(machine):
        return None
    ignored = _NOT_INSPECTED - {CONNECTION_DOWN} if CONTROL_PLANE in labels_of(machine) else _NOT_INSPECTED
    for type_ in _NODE_CONDITIONS:
        condition = owner_condition(machine, type_)
        since = condition.get("lastTransitionTime")
        if since and condition.get("status") != TRUE and condition.get("reason") not in ignored:
            return UnhealthyNode(condition, parse_time(since))
    return None


def silent_node(machine: Object) -> UnhealthyNode | None:
    """Return the problem of a Machine's Node, unless its kubelet has reported that problem and therefore still runs."""
    node = unhealthy_node(machine)
    return None if node is None or node.kubelet_reports or is_node_ready(machine) else node


def not_ready_deadline(machine: Object) -> datetime | None:
    """Return from when a Node whose kubelet reports that it is not Ready counts as failed, or None for another Node."""
    node = unhealthy_node(machine)
    if node is None or not node.kubelet_reports or node.condition["type"] != "NodeReady":
        return None
    return node.since + _NOT_READY_TIMEOUT


def is_node_ready(machine: Object) -> bool:
    """Return whether Cluster API reports that a Machine's Node is Ready. It does so for a terminating Machine too."""
    return owner_condition(machine, "NodeReady").get("status") == TRUE


def has_failed_check(machine: Object) -> bool:
    """Return whether a MachineHealthCheck reports the Machine as unhealthy."""
    return owner_condition(machine, _HEALTH_CHECK).get("status") == FALSE


def node_became_ready(machine: Object) -> datetime | None:
    """Return the time of the transition of a Machine's Node to Ready, or None if it is not Ready."""
    since = owner_condition(machine, "NodeReady").get("lastTransitionTime")
    return parse_time(since) if since and is_node_ready(machine) else None


def is_node_down(machine: Object) -> bool:
    """Return whether Cluster API has seen that a Machine's kubelet stopped reporting, or that its Node was deleted."""
    node = silent_node(machine)
    return node is not None and node.condition.get("reason") != CONNECTION_DOWN


def node_alive_until(machine: Object, now: datetime) -> datetime:
    """Return the last time at which a Machine's Node may have been alive, which is `now` for a Ready one.

    `NodeReady` has its time from the workload cluster's clock, and `NodeHealthy` from the management cluster's, so the
    later one counts. Cluster API does not update a paused Machine. One without conditions may just have been moved.
    """
    if is_node_ready(machine) or PAUSED in annotations_of(machine):
        return now
    changes = filter(
        None, (owner_condition(machine, one).get("lastTransitionTime") for one in _NODE_CONDITIONS)
    )
    return min(max(map(parse_time, changes), default=creation_timestamp_of(machine) or now), now)


def is_machine_drained(machine: Object) -> bool:
    """Return whether Cluster API has finished all steps of a Machine's deletion that need the instance."""
    deleting = owner_condition(machine, "Deleting")
    was_denied = str(deleting.get("message")).startswith(_DELETE_REQUEST_FAILED)
    return is_deleting(machine) and (deleting.get("reason") in _AFTER_DRAIN or was_denied)


def is_machine_draining(machine: Object) -> bool:
    """Return whether Cluster API is deleting a Machine and still needs its instance, for the drain or for a hook."""
    return (
        is_deleting(machine)
        and has_finalizer(machine, _MACHINE_FINALIZER)
        and not is_machine_drained(machine)
    )


def waiting_for_drain(machine: Object) -> str:
    """Return a sentence that names a terminating Machine and quotes what Cluster API waits for."""
    progress = " ".join(str(owner_condition(machine, "Deleting").get("message") or "").split())
    quoted = f" ({clamp(progress, _MAX_QUOTED_BYTES)})" if progress else ""
    return f"Waiting for Cluster API to drain Machine {name_of(machine)}{quoted}"


def trim_machine(machine: Object) -> Object:
    """Drop the parts of a Machine's status that no reconcile reads."""
    conditions: list[Object] = []
    if is_deleting(machine):
        conditions.append(owner_condition(machine, "Deleting"))
    elif node := unhealthy_node(machine):
        conditions.append(node.condition)
    of_node = ("NodeReady",) if is_node_ready(machine) else _NODE_CONDITIONS
    for type_ in (*of_node, _HEALTH_CHECK, "OwnerRemediated"):
        if (found := owner_condition(machine, type_)) and found not in conditions:
            conditions.append(
                {key: found.get(key) for key in ("type", "status", "reason", "lastTransitionTime")}
            )
    status: Object = {"nodeRef": {"name": name}} if (name := node_name(machine)) else {}
    return machine | {"status": status | {"conditions": conditions} if conditions else status}
