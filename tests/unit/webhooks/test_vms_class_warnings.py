"""A Cluster of the class `terraform-vms` that cannot work gets a warning, and a correct one gets none."""

from __future__ import annotations

import pytest
from tests.support.class_clusters import cluster, overrides

from captf_controllers.capi.vms_class import cluster_warnings
from captf_runtime.objects import Object

POOL = [{"name": "nodes"}]
DUAL_STACK = ["10.244.0.0/16", "fd00::/56"]


@pytest.mark.parametrize(
    ("impossible", "message"),
    [
        (cluster("prod.example"), "The Cluster's name has a dot."),
        (cluster(workers={"name": "v1.34".ljust(63, "x")}), "xx has a dot."),
        (cluster(pods=["192.168.0.0/16"]), "pods 192.168.0.0/16 contains the nodes' virtual IP"),
        (cluster(services=["192.168.0.0/16"]), "services 192.168.0.0/16 contains the nodes' virtual IP"),
        (cluster(pods=["10.128.0.0/16"]), "overlaps spec.clusterNetwork.services 10.128.0.0/12"),
        (cluster(pods=["10.244.0.0/23"]), "at least 4 nodes during a rollout"),
        (cluster(pods=["10.244.0.0/22"], workers={"replicas": 3}), "at least 5 nodes during a rollout"),
        (cluster(pods=["10.244.0.0/16", "fd00::/64"], dualStack=True), "fd00::/64 is too small"),
        (cluster(pods=DUAL_STACK), "Set the variable dualStack"),
        (cluster(pods=DUAL_STACK, control_plane=overrides(dualStack=True)), "Set the variable dualStack"),
        (cluster(services=["fd01::/108", "10.128.0.0/12"], dualStack=True), "List the IPv4 network first"),
        (cluster(services=["11.0.0.0/11"]), "Choose a /12"),
        (cluster(services=["10.128.0.0/12", "fd01::/64"], dualStack=True), "Choose a /108"),
        (cluster(addressesFromPools=POOL), "Set the variable nameServers"),
        (cluster(workers=overrides(addressesFromPools=POOL)), "Set the variable nameServers"),
        (cluster(control_plane=overrides(virtualIP={"address": "192.168.200.9"})), "Remove the override"),
    ],
)
def test_impossible_cluster_gets_one_warning_that_kubectl_shows_whole(
    impossible: Object, message: str
) -> None:
    (warning,) = cluster_warnings(impossible)
    assert message in warning
    assert len(warning) <= 256


@pytest.mark.parametrize(
    "correct",
    [
        cluster(),
        cluster(pods=["10.244.0.0/22"]),
        cluster(pods=DUAL_STACK, services=["10.128.0.0/12", "fd01::/108"], dualStack=True),
        cluster(virtualIP={"enabled": False}, pods=[], services=[]),
        cluster(addressesFromPools=POOL, nameServers=["192.168.200.1"]),
        cluster(addressesFromPools=POOL, proxy={"url": "http://192.168.200.1:3128"}),
        cluster(addressesFromPools=POOL, machineVariables={"name_servers": ["192.168.200.1"]}),
        cluster(control_plane=overrides(virtualIP={"address": "192.168.200.10", "routerID": 7})),
        # Cluster API rejects these values, but it may call its own webhook second.
        cluster(pods=["pods"], virtualIP="192.168.200.10", machineVariables=4),
        {"metadata": {"name": "prod.example"}, "spec": {"topology": {"classRef": {"name": "other"}}}},
        {"metadata": {"name": "prod.example"}},
    ],
)
def test_other_clusters_get_no_warning(correct: Object) -> None:
    assert cluster_warnings(correct) == []
