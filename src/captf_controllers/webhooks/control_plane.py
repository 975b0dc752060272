"""Denies the deletion of the control plane Machine that has the only copy of etcd.

Cluster API neither drains nor protects that Machine, and creates no replacement for it.
"""

from __future__ import annotations

from captf_controllers.api import labels, names
from captf_controllers.api.annotations import HAD_NODE
from captf_controllers.api.kinds import CLUSTER, KUBEADM_CONTROL_PLANE, MACHINE
from captf_controllers.capi.node_health import node_name
from captf_controllers.capi.owners import owner_reference
from captf_controllers.webhooks.deletion import GARBAGE_COLLECTOR, Deletion
from captf_runtime.objects import Object, annotations_of, is_deleting, labels_of, name_of, owner_references


def check_only_control_plane_machine(deletion: Deletion) -> str:
    """Return why a Machine must stay if it has a Node and no other control plane Machine has one, or ""."""
    machine = deletion.obj
    if not (deletion.is_a(MACHINE) and labels.CONTROL_PLANE in labels_of(machine) and _has_node(machine)):
        return ""
    if _is_deleted_by_owner(deletion) or deletion.continues_another():
        return ""
    cluster = name_of(deletion.cluster)
    selector = f"{labels.CLUSTER_NAME}={names.label_value(cluster)},{labels.CONTROL_PLANE}"
    for other in deletion.client.list(MACHINE, deletion.namespace, label_selector=selector):
        if name_of(other) != name_of(machine) and _has_node(other) and not is_deleting(other):
            return ""
    if not deletion.destroys():
        return ""
    return (
        f"this is the only control plane Machine of Cluster {cluster} with a Node. Its deletion would destroy the "
        "only copy of etcd, and Cluster API creates no replacement. To replace it, start a rollout or first scale the "
        "control plane to three. If its VM is lost, restore a snapshot with restore-control-plane. "
        f"To delete it anyway, first run: {deletion.override_command()}"
    )


def _has_node(machine: Object) -> bool:
    """A move drops the `nodeRef`, but not the annotation."""
    return bool(node_name(machine)) or HAD_NODE in annotations_of(machine)


def _is_deleted_by_owner(deletion: Deletion) -> bool:
    """Return whether the control plane provider or the garbage collector has sent the request.

    The manager knows neither the user of another provider than kubeadm's, nor whether its control plane is terminating.
    Every request without a propagation policy therefore counts as that provider's.
    """
    if owner_reference(deletion.obj, KUBEADM_CONTROL_PLANE):
        return deletion.is_by_cluster_api
    if all(owner.kind == CLUSTER.kind for owner in owner_references(deletion.obj)):
        return False
    request = deletion.request
    return "propagationPolicy" not in (request.options or {}) or request.user.username in GARBAGE_COLLECTOR
