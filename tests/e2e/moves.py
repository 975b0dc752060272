"""Waits until a Cluster can be moved, and lists the Jobs that a move must not start."""

from __future__ import annotations

from tests.e2e.cluster import Cluster, is_true
from tests.e2e.real_cluster import RealCluster

from captf_controllers.api import labels
from captf_runtime.objects import labels_of, name_of

#: Operations that change infrastructure.
CHANGES = {"apply", "destroy", "restore"}


def changes(cluster: Cluster, namespace: str) -> set[str]:
    """Return the names of the Jobs that may have changed infrastructure."""
    return {
        name_of(job) for job in cluster.list("job", namespace) if labels_of(job).get(labels.OP) in CHANGES
    }


def until_movable(real: RealCluster, source: Cluster, *targets: Cluster) -> None:
    """Wait until the providers run in these clusters, and `clusterctl move` accepts the Cluster."""
    for cluster in (source, *targets):
        selector = "--selector=cluster.x-k8s.io/provider"
        cluster.kubectl("wait", "deployments", "-A", selector, "--for=condition=Available", "--timeout=9m")
    source.until(
        "the control plane is initialized",
        lambda: is_true(source.get("cluster", real.namespace, real.name), "ControlPlaneInitialized"),
    )
