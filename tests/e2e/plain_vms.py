"""The tutorial's cluster of plain VMs: its fixtures, a rollout, and the recovery of its control plane."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from hack.management import KIND_CLUSTER
from tests.e2e.artifacts import Artifacts
from tests.e2e.cluster import Report, run, status
from tests.e2e.control_plane import RUNBOOKS
from tests.e2e.real_cluster import CONTROL_PLANE, OLD_VERSION, WORKERS, RealCluster, docker
from tests.e2e.snapshot_server import SnapshotServer, serve_snapshots
from tests.e2e.tutorial import COMMANDS, KUBECONFIG, NAME, NAMESPACE, Reader

from captf_runtime.objects import name_of


@pytest.fixture(scope="module")
def reader(pod_image: str, tmp_path_factory: pytest.TempPathFactory) -> Reader:
    if "/" not in pod_image:
        pytest.skip("the modules need a base image in a registry: set REGISTRY, IMAGE_COMMAND or POD_IMAGE")
    return Reader(tmp_path_factory.mktemp(NAME), pod_image)


@pytest.fixture(scope="module")
def vms(reader: Reader, artifacts: Artifacts, report: Report) -> Iterator[RealCluster]:
    """Create the tutorial's management cluster and its file."""
    assert KIND_CLUSTER not in run("kind", "get", "clusters").split(), "run `make management-clean` first"
    report("build the VM images")
    reader.prepare()
    report("captf module init --wrap, and make management")
    reader.run(COMMANDS.wrap)
    try:
        report(reader.create_management_cluster())
        vms = RealCluster(NAME, KUBECONFIG, found_captf_installed=True, namespace=NAMESPACE)
        artifacts.follow(vms.management, NAME)
        reader.create_credentials()
        reader.write_cluster()
        yield vms
    finally:
        for left in containers():
            report(docker("logs", "--tail=30", left))
            docker("rm", "--force", "--volumes", left)
        reader.remove_leftovers()


@pytest.fixture(scope="module")
def snapshots(vms: RealCluster) -> Iterator[SnapshotServer]:
    with serve_snapshots("172.18.0.1") as server:
        yield server


def roll_out_control_plane(vms: RealCluster, reader: Reader) -> str:
    """Apply the file, wait until the only control plane machine is replaced, and return the new one."""
    (old,) = vms.machines(CONTROL_PLANE)
    reader.run(COMMANDS.change)
    vms.management.until("the old Machine is deleted", lambda: old not in vms.machines())
    until_complete(vms, 2)
    (new,) = vms.nodes(CONTROL_PLANE)
    return new


def lose_and_restore_control_plane(
    vms: RealCluster, reader: Reader, snapshots: SnapshotServer, report: Report, name: str
) -> str:
    """Take a snapshot, remove the only control plane VM, follow the runbook, and return the snapshot's name.

    `name` distinguishes the objects of several restores.
    """
    (lost,) = vms.nodes(CONTROL_PLANE)
    workers = vms.nodes(WORKERS)
    # A start of the service would join a run that is still active, whose snapshot is too old.
    vms.management.until(
        "the timer uploads a snapshot", lambda: any(lost in file for file in snapshots.files)
    )
    until_written(vms, f"before-{name}")
    docker("exec", lost, "systemctl", "start", "etcd-snapshot")
    snapshot = max(snapshots.files)
    until_written(vms, f"after-{name}")
    report(f"docker rm --force {lost}, and restore {snapshot}")
    docker("rm", "--force", "--volumes", lost)
    (reader.folder / snapshot).write_bytes(snapshots.files[snapshot])
    reader.run(f"kubectl wait cluster {NAME} --for condition=RemoteConnectionProbe=False --timeout 5m")
    restore = RUNBOOKS["restore-snapshot"].rstrip()
    report(reader.run(f'"$CHECKOUT"/{restore} --yes', cluster=NAME, snapshot=snapshot))

    until_complete(vms, 2)
    noted = vms.management.list("ipaddressclaim", NAMESPACE, "captf.io/not-found")
    assert any(lost in name_of(claim) for claim in noted)
    assert vms.nodes(WORKERS) == workers
    assert has_object(vms, f"before-{name}")
    assert not has_object(vms, f"after-{name}")
    return snapshot


def until_written(vms: RealCluster, name: str) -> None:
    manifest = f"{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}}}"
    apply = ("apply", "--server-side", "--request-timeout=10s", "--filename=-")
    vms.workload.until("a write is accepted", lambda: vms.workload.kubectl(*apply, stdin=f"---\n{manifest}"))


def has_object(vms: RealCluster, name: str) -> bool:
    listed = vms.workload.until(
        "the ConfigMaps are listed", lambda: vms.workload.list("configmap", "default")
    )
    return name in map(name_of, listed)


def until_complete(vms: RealCluster, machines: int, version: str = OLD_VERSION) -> None:
    """Wait for all Nodes, and check that the VMs, the Nodes and the claimed addresses correspond."""
    vms.until_running("", machines, version)
    assert containers() == vms.nodes() == set(vms.machines())
    claimed = {
        address["spec"]["address"]: address["spec"]["claimRef"]["name"]
        for address in vms.management.list("ipaddresses.ipam.cluster.x-k8s.io", NAMESPACE)
    }
    # The note of a VM that a scenario has removed by hand keeps its address.
    noted = vms.management.list("ipaddressclaim", NAMESPACE, "captf.io/not-found")
    assert len(claimed) == machines + len(noted)
    for node in vms.workload.until("the Nodes are listed", lambda: vms.workload.list("node")):
        (address,) = [item["address"] for item in status(node)["addresses"] if item["type"] == "InternalIP"]
        assert name_of(node) in claimed[address]
        assert node["spec"]["providerID"] == f"captf://{name_of(node)}"


def containers() -> set[str]:
    return set(
        docker("ps", "--all", f"--filter=label=captf_io_cluster={NAME}", "--format={{.Names}}").split()
    )
