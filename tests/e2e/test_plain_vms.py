"""Follows the tutorial: nodes that boot with cloud-init, take their addresses from claims, and share a virtual IP.

With ON_REQUEST=1, the cluster loses one of its three control plane nodes. With OLD_NODE_VERSION it is also upgraded.
"""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest
from tests.e2e.artifacts import Artifacts
from tests.e2e.cluster import Cluster, Report, status
from tests.e2e.conftest import make_namespace
from tests.e2e.ipam import install_ipam
from tests.e2e.real_cluster import (
    CONTROL_PLANE,
    NEW_VERSION,
    OLD_VERSION,
    WORKERS,
    RealCluster,
    docker,
    needs_two_versions,
)
from tests.e2e.test_logs import problems_in_logs
from tests.e2e.tutorial import COMMANDS, NAME, PACKAGE_REPOSITORY, Reader

from captf_runtime.objects import name_of

pytestmark = pytest.mark.real_nodes

#: The tutorial's pool has one spare address, so the upgrade depends on those that destroyed machines release.
MACHINES = 4
VIRTUAL_IP = "172.18.200.10"


@pytest.fixture(scope="module")
def reader(real: RealCluster, pod_image: str, tmp_path_factory: pytest.TempPathFactory) -> Reader:
    if "/" not in pod_image:
        pytest.skip("captf module build needs a registry: set REGISTRY, IMAGE_COMMAND or POD_IMAGE")
    return Reader(tmp_path_factory.mktemp(NAME), real, pod_image)


@pytest.fixture(scope="module")
def vms(real: RealCluster, reader: Reader, report: Report) -> Iterator[RealCluster]:
    """Create the tutorial's cluster on the management cluster of the quick start."""
    report("build the VM images")
    reader.prepare()
    report("captf module init --wrap, and captf module build")
    reader.run(COMMANDS.wrap)
    reader.build()

    report("clusterctl generate cluster --flavor vms, and kubectl apply")
    vms = RealCluster(NAME, real.management.kubeconfig, found_captf_installed=True)
    make_namespace(vms.management, NAME)
    install_ipam(vms.management)
    try:
        vms.management.until("the IPAM provider accepts the pool", lambda: reader.run(COMMANDS.pool))
        reader.create()
        vms.workload = Cluster(reader.folder / f"{NAME}.kubeconfig")
        yield vms
    finally:
        for left in containers():
            report(docker("logs", "--tail=30", left))
        vms.kubectl("delete", "cluster", NAME, "--ignore-not-found", "--timeout=5m")
        vms.kubectl("delete", "namespace", NAME, "--timeout=3m")


def test_nodes_join_with_their_claimed_addresses(vms: RealCluster, report: Report) -> None:
    until_complete(vms, OLD_VERSION)
    for node in vms.nodes():
        assert "status: done" in docker("exec", node, "cloud-init", "status", "--wait")
    report(f"{MACHINES} Nodes are Ready, and {holder_among(vms, vms.nodes())} has the virtual IP")


def test_every_node_has_the_ssh_key_and_the_name_server(vms: RealCluster) -> None:
    for node in vms.nodes():
        assert (
            docker("exec", "--user=captf", node, "sh", "-c", "cat ~/.ssh/authorized_keys")
            == "ssh-ed25519 AAAA...\n"
        )
        assert docker("exec", node, "cat", "/etc/resolv.conf") == "nameserver 172.18.0.1\n"


@pytest.mark.skipif(not PACKAGE_REPOSITORY, reason="stock images need PACKAGE_REPOSITORY")
def test_only_stock_images_install_packages(vms: RealCluster) -> None:
    for node in vms.nodes(CONTROL_PLANE):
        assert docker("exec", node, "apt-mark", "showhold").split() == ["kubeadm", "kubectl", "kubelet"]
        assert "SystemdCgroup = true" in docker("exec", node, "containerd", "config", "dump")
    (worker,) = vms.nodes(WORKERS)
    assert (
        docker("exec", worker, "find", "/etc/apt", "/etc/containerd", "-newer", "/etc/captf/first-boot.sh")
        == ""
    )


@pytest.mark.on_request
def test_virtual_ip_leaves_a_node_whose_api_server_is_down(vms: RealCluster, report: Report) -> None:
    holder = holder_among(vms, vms.nodes(CONTROL_PLANE))
    rule = ("INPUT", "--protocol", "tcp", "--dport", "6443", "--jump", "DROP")
    report(f"the API server of {holder} becomes unreachable")
    docker("exec", holder, "iptables", "--insert", *rule)
    until_failover(vms, holder, report)
    assert not has_virtual_ip(holder)
    docker("exec", holder, "iptables", "--delete", *rule)
    until_complete(vms, OLD_VERSION)


@pytest.mark.on_request
def test_cluster_survives_the_loss_of_the_node_with_the_virtual_ip(vms: RealCluster, report: Report) -> None:
    holder = holder_among(vms, vms.nodes(CONTROL_PLANE))
    report(f"docker rm --force {holder}")
    docker("rm", "--force", "--volumes", holder)
    until_failover(vms, holder, report)
    vms.management.until("the dead Machine is deleted", lambda: holder not in vms.machines())
    until_complete(vms, OLD_VERSION)
    report("the Machine was replaced")


@needs_two_versions
def test_upgrade_replaces_every_vm(vms: RealCluster, reader: Reader, report: Report) -> None:
    before = vms.nodes()
    report(f"the cluster is upgraded to {NEW_VERSION}")
    reader.build_vm_images(NEW_VERSION)
    reader.run(COMMANDS.upgrade, KUBERNETES_VERSION=NEW_VERSION)
    until_complete(vms, NEW_VERSION)
    assert not before & vms.nodes()


def test_deleted_cluster_leaves_no_vm_or_claim(
    vms: RealCluster, reader: Reader, artifacts: Artifacts, report: Report
) -> None:
    report(COMMANDS.delete.strip())
    reader.run(COMMANDS.delete)
    assert containers() == set()
    assert vms.management.list("secret", NAME, "tfstate=true") == []
    vms.management.until("no claim is left", lambda: not vms.management.list("ipaddressclaim", NAME))
    assert problems_in_logs(artifacts) == []
    report("no VM or claim is left")


def until_complete(vms: RealCluster, version: str) -> None:
    """Wait for all Nodes, and check that the VMs, the Nodes and the claimed addresses correspond."""
    vms.until_running("", MACHINES, version)
    assert containers() == vms.nodes() == set(vms.machines())
    claimed = {
        address["spec"]["address"]: address["spec"]["claimRef"]["name"]
        for address in vms.management.list("ipaddresses.ipam.cluster.x-k8s.io", NAME)
    }
    assert len(claimed) == MACHINES
    for node in vms.workload.until("the Nodes are listed", lambda: vms.workload.list("node")):
        (address,) = [item["address"] for item in status(node)["addresses"] if item["type"] == "InternalIP"]
        assert name_of(node) in claimed[address]
        assert node["spec"]["providerID"] == f"captf://{name_of(node)}"


def until_failover(vms: RealCluster, failed: str, report: Report) -> None:
    started = time.monotonic()
    successor = holder_among(vms, vms.nodes(CONTROL_PLANE) - {failed})
    write = ("annotate", "namespace", "default", "--overwrite", f"failed={failed}", "--request-timeout=5s")
    vms.workload.until("the virtual IP accepts a write", lambda: vms.workload.kubectl(*write))
    report(f"{successor} has the virtual IP, and accepted a write after {time.monotonic() - started:.0f} s")


def holder_among(vms: RealCluster, nodes: set[str]) -> str:
    """Wait until exactly one of the nodes has the virtual IP, and return its name."""

    def only_holder() -> str:
        holders = list(filter(has_virtual_ip, nodes))
        assert len(holders) == 1, f"these nodes have it: {holders}"
        return holders[0]

    return vms.management.until("one node has the virtual IP", only_holder)


def has_virtual_ip(node: str) -> bool:
    return bool(docker("exec", node, "ip", "-oneline", "address", "show", "to", VIRTUAL_IP))


def containers() -> set[str]:
    return set(
        docker("ps", "--all", f"--filter=label=captf_io_namespace={NAME}", "--format={{.Names}}").split()
    )
