"""The steps of Cluster API's check `ValidateOwnerReferencesResilience`, for any API server.

The check pauses the Clusters, removes the owner references of every object that `clusterctl move` can see, and resumes
the Clusters. It then expects the earlier references, without forcing a reconcile of a provider's objects.
"""

from __future__ import annotations

from collections.abc import Iterable

from captf_controllers.api.kinds import CAPI_GROUP, CLUSTER, IP_ADDRESS, WORKLOAD_KINDS
from captf_runtime.client import Client
from captf_runtime.objects import CONFIG_MAP, SECRET, Kind, Object, name_of

#: The owner references of each object that has any, by the object's kind and name.
Graph = dict[tuple[Kind, str], list[Object]]


def is_discovered(kind: Kind) -> bool:
    """Return whether `clusterctl move` reads this kind."""
    return kind in (SECRET, CONFIG_MAP) or kind.group.endswith(CAPI_GROUP)


def owner_graph(objects: Iterable[tuple[Kind, Object]]) -> Graph:
    return {
        (kind, name_of(obj)): sorted(references, key=lambda one: one["uid"])
        for kind, obj in objects
        if is_discovered(kind) and (references := obj["metadata"].get("ownerReferences"))
    }


def set_paused(client: Client, namespace: str, paused: bool) -> None:
    for cluster in client.list(CLUSTER, namespace):
        client.patch(CLUSTER, name_of(cluster), {"spec": {"paused": paused}}, namespace)


def remove_references(client: Client, namespace: str, graph: Graph) -> None:
    for kind, name in graph:
        client.patch(kind, name, {"metadata": {"ownerReferences": None}}, namespace)


def restore_foreign_references(client: Client, namespace: str, graph: Graph) -> None:
    """Restore the references that Cluster API and the IPAM provider set. CAPTF must restore all others."""
    for (kind, name), references in graph.items():
        if kind.group == CAPI_GROUP or kind in (*WORKLOAD_KINDS, IP_ADDRESS):
            client.patch(kind, name, {"metadata": {"ownerReferences": references}}, namespace)
