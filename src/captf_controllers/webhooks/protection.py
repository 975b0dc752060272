"""Denies the deletion of a Cluster that a user has protected, and of the parts of its manifest that have VMs.

`kubectl delete -f` and a GitOps prune delete each object of a manifest, whatever happens to the Cluster. Templates stay
deletable, because a rollout replaces them. The admission policy `deletion-protection` covers the Cluster's namespace
and its Machines without a group, because all others of these two kinds must be deletable while no manager runs. It also
covers the deletion of a collection, which must pass without a manager if the namespace is terminating.

The parts are the TerraformCluster, the control plane, the MachineDeployments, the MachineSets, the MachinePools and the
TerraformMachinePools. The admission policy is not in force during the first seconds of an API server.
"""

from __future__ import annotations

from typing import Final

from captf_controllers.api import kinds
from captf_controllers.api.annotations import DELETION_PROTECTION
from captf_controllers.api.commands import kubectl
from captf_controllers.capi.owners import owner_reference
from captf_controllers.capi.vms_class import is_topology_owned
from captf_controllers.json_paths import at, list_at, text_at
from captf_controllers.webhooks.deletion import Deletion, is_protected
from captf_runtime.objects import labels_of, name_of

#: By the kind of a group: its list in `spec.topology.workers`, and the label that has its name in that list.
_TOPOLOGY_GROUPS: Final = {
    kinds.MACHINE_DEPLOYMENT.kind: ("machineDeployments", "topology.cluster.x-k8s.io/deployment-name"),
    kinds.MACHINE_POOL.kind: ("machinePools", "topology.cluster.x-k8s.io/pool-name"),
}


def check_protection(deletion: Deletion) -> str:
    """Return why the object of a protected Cluster must stay, or ""."""
    if deletion.is_a(kinds.MACHINE) or _is_old_revision(deletion):
        return ""
    if not is_protected(deletion.cluster) or not _is_in_use(deletion) or deletion.continues_another():
        return ""
    name = name_of(deletion.cluster)
    removal = kubectl("annotate", kinds.CLUSTER.resource, deletion.namespace, name, f"{DELETION_PROTECTION}-")
    message = (
        f"Cluster {name} is protected, and this deletion would remove its infrastructure. "
        f"To end the protection, run: {removal}"
    )
    if deletion.is_a(kinds.CLUSTER):
        return message
    return f"{message}. To delete only this object, first run: {deletion.override_command()}"


def _is_old_revision(deletion: Deletion) -> bool:
    """Return whether the object is a MachineSet that its MachineDeployment has scaled to zero, as in a rollout."""
    is_revision = deletion.is_a(kinds.MACHINE_SET) and owner_reference(deletion.obj, kinds.MACHINE_DEPLOYMENT)
    return bool(is_revision) and at(deletion.obj, "spec", "replicas") == 0


def _is_in_use(deletion: Deletion) -> bool:
    """Return False for a group that a user has removed from the Cluster's topology.

    The same holds for an object that only has the Cluster's label, such as one of `captf state destroy`.
    """
    if deletion.is_a(kinds.MACHINE_DEPLOYMENT, kinds.MACHINE_POOL) and is_topology_owned(deletion.obj):
        field, label = _TOPOLOGY_GROUPS[deletion.request.kind]
        groups = list_at(deletion.cluster, "spec", "topology", "workers", field)
        return labels_of(deletion.obj).get(label) in {text_at(group, "name") for group in groups}
    if deletion.is_a(kinds.TERRAFORM_MACHINE_POOL):
        return owner_reference(deletion.obj, kinds.MACHINE_POOL) is not None
    if deletion.is_a(kinds.TERRAFORM_CLUSTER):
        return text_at(deletion.cluster, "spec", "infrastructureRef", "name") == name_of(deletion.obj)
    return True
