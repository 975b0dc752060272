"""Installs Cluster API's in-cluster IPAM provider, and creates its pools."""

from __future__ import annotations

import json
import os
from collections.abc import Sequence

from tests.e2e.cluster import Cluster, run

from captf_controllers.api.kinds import IPAM_GROUP
from captf_runtime.objects import Object

_NAMESPACE = "capi-ipam-in-cluster-system"


def install_ipam(cluster: Cluster) -> None:
    """Install the provider unless it is installed. `create_pool` waits until it runs."""
    if cluster.get("namespace", "", _NAMESPACE) is None:
        _clusterctl(cluster, "init", "--ipam=in-cluster")


def uninstall_ipam(*clusters: Cluster) -> None:
    """Delete the provider. No pool may be left."""
    for cluster in clusters:
        _clusterctl(cluster, "delete", "--ipam=in-cluster", "--include-crd", "--include-namespace")
    # Until the namespace is gone, `clusterctl move` requires the provider on its target.
    for cluster in clusters:
        cluster.kubectl("delete", "namespace", _NAMESPACE, "--ignore-not-found", "--timeout=180s")


def create_pool(
    cluster: Cluster,
    namespace: str,
    name: str,
    addresses: Sequence[str],
    prefix: int = 24,
    gateway: str | None = None,
) -> Object:
    """Create or update a pool, and return its entry for `spec.addressesFromPools`.

    Args:
        namespace: The namespace of an InClusterIPPool, or "" for a GlobalInClusterIPPool.
        addresses: Single addresses, ranges or CIDRs.
    """
    kind = "InClusterIPPool" if namespace else "GlobalInClusterIPPool"
    pool = {
        "apiVersion": f"{IPAM_GROUP}/v1alpha2",
        "kind": kind,
        "metadata": {"name": name, "namespace": namespace},
        "spec": {"addresses": list(addresses), "prefix": prefix} | ({"gateway": gateway} if gateway else {}),
    }

    def is_accepted() -> bool:
        cluster.apply(json.dumps(pool))
        return True

    cluster.until("the IPAM provider accepts the pool", is_accepted)
    return {"apiGroup": IPAM_GROUP, "kind": kind, "name": name}


def _clusterctl(cluster: Cluster, *args: str) -> None:
    """Run clusterctl without CAPTF's repository, which the quick start's cluster does not have."""
    config = [f"--config={path}"] if (path := os.environ.get("CLUSTERCTL_CONFIG")) else []
    environment = {"KUBECONFIG": str(cluster.kubeconfig), "CLUSTERCTL_DISABLE_VERSIONCHECK": "true"}
    run("clusterctl", *config, *args, environment=environment)
