"""Follows the tutorial: nodes that boot with cloud-init, take their addresses from claims, and share a virtual IP.

With ON_REQUEST=1, the control plane survives a mistyped flag, is rolled out, gets its recipes, is restored from a
snapshot, grows to three nodes, and loses one and then two. With OLD_NODE_VERSION it is also upgraded.
"""

from __future__ import annotations

import base64
import re
import time

import pytest
import trustme
from hack.management import KIND_CLUSTER
from tests.e2e.artifacts import Artifacts
from tests.e2e.cluster import Cluster, CommandFailed, Report, run, status
from tests.e2e.control_plane import (
    CONTROL_PLANE_RECIPES,
    RUNBOOKS,
    SNAPSHOT_RECIPE,
    SNAPSHOT_URL,
    api_server_flag,
    etcd_members,
    stored_value,
)
from tests.e2e.log_problems import problems_in_logs
from tests.e2e.plain_vms import (
    containers,
    has_object,
    lose_and_restore_control_plane,
    reader,
    roll_out_control_plane,
    snapshots,
    until_complete,
    until_written,
    vms,
)
from tests.e2e.real_cluster import (
    CONTROL_PLANE,
    NEW_VERSION,
    OLD_VERSION,
    ON_KIND,
    WORKERS,
    RealCluster,
    docker,
    needs_two_versions,
)
from tests.e2e.snapshot_server import SnapshotServer
from tests.e2e.tutorial import (
    COMMANDS,
    KEY,
    NAME,
    NAMESPACE,
    PACKAGE_REPOSITORY,
    VIRTUAL_IP,
    Reader,
    example,
)

from captf_runtime.objects import labels_of

__all__ = ["reader", "snapshots", "vms"]


pytestmark = [
    pytest.mark.real_nodes,
    pytest.mark.skipif(not ON_KIND, reason="the tutorial creates a kind cluster: set QUICKSTART_ON_KIND=1"),
]

NEW_KEY = f"ssh-ed25519 AAAA{'C' * 64} new"
ZONE = "topology.kubernetes.io/zone"


def test_typo_on_the_first_machine_is_corrected_by_an_edit(
    vms: RealCluster, reader: Reader, report: Report
) -> None:
    report("kubectl apply, with cpu in place of cpus")
    reader.edit("cpus:", "cpu:")
    vms.management.until("the file is accepted", lambda: reader.run(COMMANDS.change))

    def explanation() -> str:
        printed = vms.captf("why", "cluster", NAME)
        return printed if '"cpu"' in printed else ""

    report(vms.management.until("captf why names the variable", explanation))
    (machine,) = vms.machines(CONTROL_PLANE)
    reader.edit("cpu:", "cpus:")
    reader.run(COMMANDS.change)
    advice = vms.captf("why", f"terraformmachine/{machine}")
    report(advice)
    (command,) = re.findall(r"kubectl delete machine\S* .*", advice)
    reader.run(command)

    report("wait until the file alone has made the cluster Available")
    reader.run(COMMANDS.create)
    vms.workload = Cluster(reader.folder / f"{NAME}.kubeconfig")
    assert machine not in vms.machines()


def test_nodes_join_with_their_claimed_addresses(vms: RealCluster, report: Report) -> None:
    until_complete(vms, 2)
    for node in vms.nodes():
        assert "status: done" in docker("exec", node, "cloud-init", "status", "--wait")
    report(f"the Nodes are Ready, and {holder_among(vms, vms.nodes())} has the virtual IP")


def test_every_node_has_the_ssh_key_and_the_name_server(vms: RealCluster) -> None:
    for node in vms.nodes():
        assert authorized_keys(node) == [KEY]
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


def test_bootstrap_data_fits_into_32_kib(vms: RealCluster) -> None:
    (first,) = vms.machines(CONTROL_PLANE)
    data = vms.kubectl("get", "secret", first, "--output=jsonpath={.data.value}")
    size = len(base64.b64decode(data))
    assert size < 32 * 1024


@pytest.mark.on_request
def test_mistyped_flag_leaves_the_cluster_working(vms: RealCluster, reader: Reader, report: Report) -> None:
    (old,) = vms.nodes(CONTROL_PLANE)
    report("the API server gets the flag audit-log-maxag")
    reader.override_for_control_plane(api_server_flag("audit-log-maxag", "7"))
    reader.run(COMMANDS.change)
    (new,) = vms.management.until("the new machine has a Node", lambda: vms.nodes(CONTROL_PLANE) - {old})
    # From here on, Cluster API would remove the member before it destroys the machine.
    vms.management.until("it is a member of etcd", lambda: etcd_members(old) == {old, new})

    def explanation() -> str:
        printed = " ".join(vms.captf("why", "cluster", NAME).split())
        return (
            printed if re.search(f"{new}: it failed to join .* kube-apiserver keeps exiting", printed) else ""
        )

    report(vms.management.until("captf why names the failed join", explanation))
    until_written(vms, "during-the-join")
    logs = ("logs", "--namespace=kube-system", f"kube-apiserver-{new}")
    vms.workload.until("the log has the error", lambda: "unknown flag" in vms.workload.kubectl(*logs))
    report("end kubeadm, instead of waiting four minutes for its timeout")
    end_boot = "kill $(pidof kubeadm); cloud-init status --wait; ls /run/cluster-api"
    if "bootstrap-success.complete" in docker("exec", new, "sh", "-c", end_boot):
        # Later releases of kubeadm check the machine's own API server: kubernetes/kubernetes#134265.
        assert [*map(int, OLD_VERSION[1:].split("."))] < [1, 34, 2]
        assert etcd_members(old) == {old, new}
    else:
        until_left_etcd(vms, new)
        assert etcd_members(old) == {old}
    until_written(vms, "after-the-join")


@pytest.mark.on_request
def test_edit_of_the_flag_the_size_and_the_ssh_key_replaces_the_vms(
    vms: RealCluster, reader: Reader, report: Report
) -> None:
    before = vms.nodes()
    report("the correct flag, four CPUs, and another SSH key")
    reader.edit("audit-log-maxag", "audit-log-maxage")
    reader.edit("cpus: 2", "cpus: 4")
    reader.edit(KEY, NEW_KEY)
    reader.run(COMMANDS.change)
    vms.management.until("the old Machines are deleted", lambda: not before & set(vms.machines()))
    until_complete(vms, 2)
    for node in vms.nodes():
        assert authorized_keys(node) == [NEW_KEY]
        assert docker("inspect", "--format={{.HostConfig.CpuShares}}", node) == "2048\n"
    assert has_object(vms, "during-the-join")
    report(f"both VMs are replaced, and {holder_among(vms, vms.nodes())} has the virtual IP")


def test_edit_customizes_the_nodes_of_one_group(vms: RealCluster, reader: Reader, report: Report) -> None:
    control_plane = vms.nodes(CONTROL_PLANE)
    (old_worker,) = vms.nodes(WORKERS)
    values = {each["name"]: each["value"] for each in example("vms.md", "node-customization")}
    (file,) = values["files"]
    (taint,) = values["nodeRegistration"]["taints"]
    ca = trustme.CA().cert_pem.bytes().decode()
    # The offline repository has few packages. The edit also gives the worker the stock image, which lacks this one.
    (package,) = values["packages"] = ["keepalived" if PACKAGE_REPOSITORY else "hello"]
    values["files"].append({"path": "/usr/local/share/ca-certificates/company.crt", "content": ca})
    values["nodeRegistration"]["kubeletExtraArgs"] = [{"name": "node-labels", "value": f"{ZONE}=pve1"}]
    values["kubeletConfiguration"] = {"maxPods": 77}
    values["preKubeadmCommands"] = [
        'word="{{ a }}"\ntest ! -e /etc/kubernetes/kubelet.conf\necho "${#word}" >/root/log'
    ]
    values["postKubeadmCommands"] = ["ls /etc/kubernetes/kubelet.conf >>/root/log"]
    report(f"the workers get {', '.join(values)}")
    reader.override_for_workers([{"name": name, "value": value} for name, value in values.items()])
    reader.run(COMMANDS.change)
    vms.management.until("the old worker is deleted", lambda: old_worker not in vms.machines())
    until_complete(vms, 2)

    (worker,) = vms.nodes(WORKERS)
    assert "status: done" in docker("exec", worker, "cloud-init", "status", "--wait")
    assert "install ok installed" in docker("exec", worker, "dpkg", "--status", package)
    assert docker("exec", worker, "cat", file["path"]) == file["content"]
    assert ca in docker("exec", worker, "cat", "/etc/ssl/certs/ca-certificates.crt")
    assert docker("exec", worker, "cat", "/root/log").split() == ["7", "/etc/kubernetes/kubelet.conf"]
    node = vms.workload.until("the Node is read", lambda: vms.workload.get("node", "", worker))
    assert taint in node["spec"]["taints"]
    assert labels_of(node)[ZONE] == "pve1"
    assert status(node)["capacity"]["pods"] == "77"
    assert vms.nodes(CONTROL_PLANE) == control_plane
    report("only the worker is replaced, and it has all of them")


@pytest.mark.on_request
@pytest.mark.parametrize("by_hand", [False, True])
def test_machine_that_gets_no_node_leaves_etcd(
    vms: RealCluster, reader: Reader, report: Report, by_hand: bool
) -> None:
    (old,) = vms.nodes(CONTROL_PLANE)
    report("the new API server runs, but rejects the token of its own kubelet")
    reader.edit("audit-log-maxage", "enable-bootstrap-token-auth")
    reader.edit("value: '7'", "value: 'false'")
    reader.run(COMMANDS.change)
    (new,) = vms.management.until("a Machine is created", lambda: set(vms.machines(CONTROL_PLANE)) - {old})
    vms.management.until("it is a member of etcd", lambda: etcd_members(old) == {old, new})
    if by_hand:
        report("the machine does not leave etcd by itself, so the runbook removes its member")
        docker("exec", new, "sh", "-c", "systemctl stop captf-watch-join && kill $(pidof kubeadm)")
        members = reader.run(RUNBOOKS["members"], cluster=NAME, node=old)
        (id_,) = re.findall(f"^(\\w+), started, {new},", members, re.MULTILINE)
        remove = RUNBOOKS["members"] + RUNBOOKS["remove-member"]
        # etcd rejects the removal until the two members have been connected for five seconds.
        vms.management.until("it is removed", lambda: reader.run(remove, cluster=NAME, node=old, id=id_))
    else:
        until_left_etcd(vms, new)
    assert etcd_members(old) == {old}
    assert vms.nodes(CONTROL_PLANE) == {old}

    report("the edit is reverted")
    reader.override_for_control_plane(api_server_flag("audit-log-maxage", "7"))
    reader.run(COMMANDS.change)
    until_complete(vms, 2)
    until_written(vms, "after-the-revert")
    assert etcd_members(old) == {old}


@pytest.mark.on_request
def test_recipes_configure_the_control_plane(
    vms: RealCluster, reader: Reader, snapshots: SnapshotServer, report: Report
) -> None:
    report("all recipes for the control plane, and snapshots")
    reader.run(RUNBOOKS["secret"] + RUNBOOKS["encryption-key"])
    vms.workload.kubectl("create", "secret", "generic", "old", "--from-literal=text=readable")
    reader.override_for_control_plane(*CONTROL_PLANE_RECIPES, SNAPSHOT_RECIPE)
    reader.edit(SNAPSHOT_URL, snapshots.url)
    node = roll_out_control_plane(vms, reader)
    assert vms.workload.kubectl("get", "--raw=/readyz", "--tls-server-name=k8s.example.com") == "ok"
    assert '"kind":"Event"' in docker("exec", node, "head", "-n1", "/var/log/kubernetes/audit.log")
    (worker,) = vms.nodes(WORKERS)
    for url in (
        f"https://{node}:10257/healthz",
        f"https://{node}:10259/healthz",
        f"http://{node}:2381/metrics",
    ):
        docker("exec", worker, "curl", "-fsSk", url.replace(node, address_of(vms, node)))
    assert "encryption" not in docker("exec", worker, "ls", "/etc/kubernetes/pki")

    report("the second edit for encryption")
    reader.edit("key: read", "key: write")
    node = roll_out_control_plane(vms, reader)
    assert b"readable" in stored_value(node, "/registry/secrets/default/old")
    reader.run(f"export KUBECONFIG={NAME}.kubeconfig; kubectl get secrets -A -o json | kubectl replace -f -")
    assert stored_value(node, "/registry/secrets/default/old").startswith(b"k8s:enc:secretbox:")
    vms.management.until(
        "the timer uploads a snapshot", lambda: any(node in name for name in snapshots.files)
    )


@pytest.mark.on_request
def test_lost_control_plane_is_restored_from_a_snapshot(
    vms: RealCluster, reader: Reader, snapshots: SnapshotServer, report: Report
) -> None:
    snapshot = lose_and_restore_control_plane(vms, reader, snapshots, report, "first")
    assert (
        base64.b64decode(vms.workload.kubectl("get", "secret/old", "-ojsonpath={.data.text}")) == b"readable"
    )
    until_written(vms, "after-the-restore")
    # A user may forget to clear the name.
    vms.patch(f"secret/{NAME}-snapshots", {"stringData": {"restore": snapshot}})


@pytest.mark.on_request
def test_scaled_control_plane_keeps_its_vms_and_its_data(
    vms: RealCluster, reader: Reader, snapshots: SnapshotServer, report: Report
) -> None:
    before = vms.nodes()
    report("three control plane nodes")
    reader.edit("controlPlane:\n      replicas: 1", "controlPlane:\n      replicas: 3")
    reader.run(COMMANDS.change)
    until_complete(vms, 4)
    assert before < vms.nodes()
    assert len(snapshots.downloads) == 1
    assert has_object(vms, "after-the-restore")


@pytest.mark.on_request
def test_virtual_ip_leaves_a_node_whose_api_server_is_down(vms: RealCluster, report: Report) -> None:
    holder = holder_among(vms, vms.nodes(CONTROL_PLANE))
    rule = ("INPUT", "--protocol", "tcp", "--dport", "6443", "--jump", "DROP")
    report(f"the API server of {holder} becomes unreachable")
    docker("exec", holder, "iptables", "--insert", *rule)
    until_failover(vms, holder, report)
    assert not has_virtual_ip(holder)
    docker("exec", holder, "iptables", "--delete", *rule)
    until_complete(vms, 4)


@pytest.mark.on_request
def test_cluster_survives_the_loss_of_the_node_with_the_virtual_ip(vms: RealCluster, report: Report) -> None:
    holder = holder_among(vms, vms.nodes(CONTROL_PLANE))
    report(f"docker rm --force {holder}")
    docker("rm", "--force", "--volumes", holder)
    until_failover(vms, holder, report)
    vms.management.until("the dead Machine is deleted", lambda: holder not in vms.machines(), timeout=900)
    until_complete(vms, 4)
    report("the Machine was replaced")


@pytest.mark.on_request
def test_cluster_recovers_from_the_loss_of_two_members(
    vms: RealCluster, reader: Reader, report: Report
) -> None:
    survivor, *lost = sorted(vms.nodes(CONTROL_PLANE))
    until_written(vms, "before-the-loss")
    report(f"docker rm --force {' '.join(lost)}")
    docker("rm", "--force", "--volumes", *lost)
    # The image has no sudo.
    docker("exec", survivor, "bash", "-ec", f'sudo() {{ "$@"; }}\n{RUNBOOKS["survivor"]}')
    reader.run(RUNBOOKS["replace"], lost=" ".join(lost))
    until_complete(vms, 4)
    assert etcd_members(survivor) == vms.nodes(CONTROL_PLANE)
    assert has_object(vms, "before-the-loss")


@needs_two_versions
def test_upgrade_replaces_every_vm(vms: RealCluster, reader: Reader, report: Report) -> None:
    before = vms.nodes()
    report(f"the cluster is upgraded to {NEW_VERSION}")
    reader.build_vm_images(NEW_VERSION)
    reader.edit(f"version: {OLD_VERSION}", f"version: {NEW_VERSION}")
    reader.run(COMMANDS.change)
    vms.management.until(
        "the old Machines are deleted", lambda: not before & set(vms.machines()), timeout=1500
    )
    until_complete(vms, len(before), NEW_VERSION)


def test_management_cluster_stays_while_it_has_a_cluster(vms: RealCluster, reader: Reader) -> None:
    with pytest.raises(CommandFailed, match=f"it still has Cluster {NAMESPACE}/{NAME}"):
        reader.run("make management-clean")
    assert vms.machines()


def test_deleted_cluster_leaves_no_vm_or_claim(
    vms: RealCluster, reader: Reader, artifacts: Artifacts, report: Report
) -> None:
    delete, clean = COMMANDS.delete.splitlines()
    report(delete)
    reader.run(delete)
    assert containers() == set()
    assert vms.management.list("secret", NAMESPACE, "tfstate=true") == []
    vms.until_addresses_are_released()
    assert problems_in_logs(artifacts) == []
    report(clean)
    reader.run(clean)
    assert KIND_CLUSTER not in run("kind", "get", "clusters").split()


def until_left_etcd(vms: RealCluster, node: str) -> None:
    log = ("exec", node, "cat", "/var/log/cloud-init-output.log")
    vms.management.until(f"{node} has left etcd", lambda: "has left etcd" in docker(*log))


def address_of(vms: RealCluster, node: str) -> str:
    addresses = status(vms.workload.get("node", "", node))["addresses"]
    return next(item["address"] for item in addresses if item["type"] == "InternalIP")


def authorized_keys(node: str) -> list[str]:
    return docker("exec", "--user=captf", node, "sh", "-c", "cat ~/.ssh/authorized_keys").splitlines()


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
