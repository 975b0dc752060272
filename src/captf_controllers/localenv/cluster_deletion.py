"""Deletes a Cluster in Cluster API's order, because its controllers do not run in the local environment.

It imitates `reconcileDelete` of the Cluster, Machine and MachinePool controllers, without drains and control planes.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from captf_controllers.api import labels
from captf_controllers.api.kinds import CLUSTER, MACHINE, MACHINE_POOL, workload_kind
from captf_controllers.api.references import infrastructure_reference
from captf_runtime.client import Client, NotFound
from captf_runtime.objects import Kind, Object, is_deleting, name_of, namespace_of

_FINALIZER: Final = "captf.io/local-environment"


def add_cluster_finalizer(client: Client, name: str, namespace: str) -> None:
    """Keep a Cluster after its deletion, until `continue_cluster_deletion` has finished."""
    client.patch(CLUSTER, name, {"metadata": {"finalizers": [_FINALIZER]}}, namespace)


def continue_cluster_deletion(client: Client, name: str, namespace: str) -> None:
    """Take the next step for a terminating Cluster. The TerraformCluster is deleted after the machines."""
    try:
        cluster = client.get(CLUSTER, name, namespace)
    except NotFound:
        return
    if not is_deleting(cluster):
        return
    has_dependents = False
    for kind in (MACHINE, MACHINE_POOL):
        with suppress(NotFound):  # The CRD is not installed.
            for owner in client.list(kind, namespace, label_selector=f"{labels.CLUSTER_NAME}={name}"):
                if _delete_infrastructure(client, kind, owner):
                    has_dependents = True
                else:
                    client.delete(kind, name_of(owner), namespace, propagation_policy="Background")
    if not has_dependents and not _delete_infrastructure(client, CLUSTER, cluster):
        client.patch(CLUSTER, name, {"metadata": {"finalizers": None}}, namespace)


def _delete_infrastructure(client: Client, kind: Kind, owner: Object) -> bool:
    """Request the deletion of an owner's Terraform object, and return whether that object still existed."""
    reference = infrastructure_reference(owner, kind)
    try:
        client.delete(
            workload_kind(reference["kind"]),
            reference["name"],
            namespace_of(owner),
            propagation_policy="Background",
        )
    except NotFound:
        return False
    return True
