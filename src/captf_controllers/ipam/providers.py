"""Facts about particular IPAM providers, which the IPAM contract does not cover."""

from __future__ import annotations

from typing import Final

from captf_controllers.api.kinds import INFOBLOX_IP_POOL, IPAM_GROUP
from captf_runtime.objects import Object

#: kubernetes-sigs/cluster-api-ipam-provider-in-cluster, api/v1alpha2.
_GLOBAL_POOL: Final = (IPAM_GROUP, "GlobalInClusterIPPool")
#: telekom/cluster-api-ipam-provider-infoblox, api/v1alpha1.
_INFOBLOX_POOL: Final = (IPAM_GROUP, INFOBLOX_IP_POOL.kind)

#: Infoblox reads the name of the host record from this annotation of a claim. It must end with the pool's DNS zone.
#: See `getHostname` in that provider's internal/controllers/ipaddressclaim.go.
HOSTNAME: Final = "ipam.cluster.x-k8s.io/hostname"


def is_cluster_scoped(pool: Object) -> bool:
    """Return whether a pool reference means the same pool in every namespace."""
    return _group_and_kind(pool) == _GLOBAL_POOL


def outlives_move(pool: Object) -> bool:
    """Return whether the source of a `clusterctl move` can still release the pool's addresses.

    clusterctl leaves the IPAddresses of a cluster-scoped pool on the source, and Infoblox stores addresses outside
    Kubernetes. Both providers release a terminating claim whose Cluster is gone: see the in-cluster provider's
    pkg/ipamutil/reconciler.go, which they share.
    """
    return _group_and_kind(pool) in (_GLOBAL_POOL, _INFOBLOX_POOL)


def is_infoblox(pool: Object) -> bool:
    """Return whether a pool reference names an InfobloxIPPool."""
    return _group_and_kind(pool) == _INFOBLOX_POOL


def _group_and_kind(pool: Object) -> tuple[object, object]:
    return pool.get("apiGroup"), pool.get("kind")
