"""Finds a Machine whose deletion `clusterctl move` would cancel.

clusterctl creates a terminating Machine on the target as an ordinary one. Its owner then has one Machine too many, and
may delete a healthy one instead.
"""

from __future__ import annotations

from captf_controllers.api import labels, names
from captf_controllers.api.kinds import MACHINE, TERRAFORM_MACHINE, TERRAFORM_MACHINE_POOL
from captf_controllers.capi.owners import Owners
from captf_runtime.client import Reader
from captf_runtime.client.errors import NotFound
from captf_runtime.objects import Kind, Object, is_deleting, name_of, namespace_of


def find_terminating_machine(reader: Reader, kind: Kind, owners: Owners) -> str:
    """Return the name of a terminating Machine of an object of this kind, or "" if there is none.

    A TerraformCluster has all Machines of its Cluster, because a Machine outlives its infrastructure object.
    The Machines of a terminating Cluster do not count, so that a Cluster that was deleted by mistake can be moved.
    """
    if owners.owner is None or owners.cluster is None or is_deleting(owners.cluster):
        return ""
    try:
        machines = _read_machines(reader, kind, owners.owner, name_of(owners.cluster))
    except NotFound:  # The Machine or its CRD was deleted.
        return ""
    return min((name_of(machine) for machine in machines if is_deleting(machine)), default="")


def _read_machines(reader: Reader, kind: Kind, owner: Object, cluster_name: str) -> list[Object]:
    if kind == TERRAFORM_MACHINE:
        return [reader.get(MACHINE, name_of(owner), namespace_of(owner))]
    selector = f"{labels.CLUSTER_NAME}={names.label_value(cluster_name)}"
    if kind == TERRAFORM_MACHINE_POOL:
        selector += f",{labels.POOL_NAME}={names.pool_label_value(name_of(owner))}"
    return list(reader.list(MACHINE, namespace_of(owner), label_selector=selector))
