"""Denies a change that gives a group of machines with data disks to the cluster autoscaler.

Either the size annotations or the disks may come last, so both the group and its infrastructure object are checked.
A group that has both already stays editable, and so does its copy in a move or a restore. `captf why` reports it.

A group of another ClusterClass than `terraform-vms` is not denied, because the manager does not know that class's
variables.
"""

from __future__ import annotations

from typing import Final

from captf_controllers.api import kinds, labels, names
from captf_controllers.api.annotations import KEEP_DATA
from captf_controllers.capi.health_checks import has_data_disks, is_exposed_to_autoscaler
from captf_controllers.capi.owners import is_cluster_paused
from captf_controllers.capi.vms_class import autoscaled_groups_with_disks, is_topology_owned
from captf_controllers.json_paths import at, text_at
from captf_controllers.observe.exemptions import is_exempt_for_data
from captf_controllers.observe.lookup import find
from captf_controllers.webhooks.deletion import cluster_name_of, is_overridden
from captf_controllers.webhooks.policy import forbidden
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import Kind, Object, is_deleting, labels_of, name_of, namespace_of
from captf_runtime.webhook import Violation

#: The kind of a group's infrastructure object, and the label of the group's Machines.
GROUPS: Final = {
    kinds.MACHINE_DEPLOYMENT: (kinds.TERRAFORM_MACHINE_TEMPLATE, labels.DEPLOYMENT_NAME),
    kinds.MACHINE_POOL: (kinds.TERRAFORM_MACHINE_POOL, labels.POOL_NAME),
}
_RESTORED_BY_VELERO: Final = "velero.io/restore-name"


def check_topology(new: Object, old: Object | None) -> list[Violation]:
    """Check the worker groups of a Cluster of the class `terraform-vms`. Pure."""
    if _is_exempt(new, old) or (old is None and is_cluster_paused(new)):
        return []
    before = set(autoscaled_groups_with_disks(old or {}))
    return [
        _violation("spec.topology.workers", name, "its metadata.annotations")
        for name in autoscaled_groups_with_disks(new)
        if name not in before
    ]


def check_group(kind: Kind, client: Verbs, new: Object, old: Object | None) -> list[Violation]:
    """Check a MachineDeployment or a MachinePool."""
    if _is_exempt(new, old) or not is_exposed_to_autoscaler(new):
        return []
    was_exposed = is_exposed_to_autoscaler(old or {})
    if was_exposed and _infrastructure_name(old or {}) == _infrastructure_name(new):
        return []
    if old is None and _is_copy(client, new):
        return []
    had_disks = _refers_to_disks(kind, client, old or {}) or _has_machine_with_data(kind, client, new)
    is_new_risk = not was_exposed if had_disks else _refers_to_disks(kind, client, new)
    return [_violation("metadata.annotations", name_of(new))] if is_new_risk else []


def gets_data_disks(kind: Kind, new: Object, old: Object | None) -> bool:
    """Return whether a write adds data disks to a TerraformMachineTemplate or a TerraformMachinePool. Pure."""
    return _has_disks(kind, new) and not _has_disks(kind, old or {})


def check_infrastructure(kind: Kind, client: Verbs, new: Object, old: Object | None) -> list[Violation]:
    """Check the groups that name an object that `gets_data_disks`."""
    if _is_exempt(new, old):
        return []
    group_kind = next(one for one, (infrastructure, _) in GROUPS.items() if infrastructure == kind)
    return [
        _violation("spec", name_of(group))
        for group in client.list(group_kind, namespace_of(new))
        if text_at(group, "spec", "template", "spec", "infrastructureRef", "kind") == kind.kind
        and _infrastructure_name(group) == name_of(new)
        and is_exposed_to_autoscaler(group)
        and not is_overridden(group)
        and not (old is None and _is_copy(client, group))
        and not _has_machine_with_data(group_kind, client, group)
    ]


def _is_exempt(new: Object, old: Object | None) -> bool:
    """A denial would stop the topology controller for the whole Cluster, so its objects are exempt."""
    is_restored = old is None and _RESTORED_BY_VELERO in labels_of(new)
    return is_restored or is_overridden(new) or is_deleting(new) or is_topology_owned(new)


def _is_copy(client: Verbs, group: Object) -> bool:
    """Return whether the group's Cluster is paused, as it is while a move or a restore creates its objects."""
    return is_cluster_paused(find(client, kinds.CLUSTER, cluster_name_of(group), namespace_of(group)))


def _infrastructure_name(group: Object) -> str:
    return text_at(group, "spec", "template", "spec", "infrastructureRef", "name")


def _refers_to_disks(kind: Kind, client: Verbs, group: Object) -> bool:
    infrastructure, _ = GROUPS[kind]
    found = find(client, infrastructure, _infrastructure_name(group), namespace_of(group))
    return _has_disks(infrastructure, found or {})


def _has_disks(kind: Kind, obj: Object) -> bool:
    """The cluster autoscaler cannot scale a pool without Machines."""
    if kind == kinds.TERRAFORM_MACHINE_TEMPLATE:
        return has_data_disks(at(obj, "spec", "template", "spec", "variables"))
    has_machines = kind == kinds.TERRAFORM_MACHINE_POOL and bool(at(obj, "spec", "machinePoolMachines"))
    return has_machines and has_data_disks(at(obj, "spec", "variables"))


def _has_machine_with_data(kind: Kind, client: Verbs, group: Object) -> bool:
    """Find the disks of an earlier spec, and those from `variablesFrom`."""
    _, label = GROUPS[kind]
    selector = f"{label}={names.label_value(name_of(group))}"
    pages = client.pages(kinds.MACHINE, namespace_of(group), label_selector=selector, metadata_only=True)
    return any(is_exempt_for_data(machine) for page in pages for machine in page)


def _violation(field: str, group: str, where: str = "its spec.template.metadata.annotations") -> Violation:
    message = (
        f"the group {group} would have data disks and the size annotations of the cluster autoscaler, which deletes "
        "a machine with its disks once its Node is unneeded or down for 20 minutes. Set replicas and remove these "
        f'annotations. If the disks hold only a cache, add {KEEP_DATA}: "false" to {where}'
    )
    return forbidden(field, message)
