"""Follows docs/move.md: the tutorial's cluster moves into itself, replaces its own machines, and moves out.

The scenarios run in order. The last one creates the cluster again, and destroys it from a backup.
"""

from __future__ import annotations

import json
import os
import shutil

import pytest
from hack.management import KIND_CLUSTER
from tests.e2e.artifacts import Artifacts
from tests.e2e.cluster import Cluster, CommandFailed, Report, is_true, run
from tests.e2e.control_plane import api_server_flag
from tests.e2e.moves import changes, until_movable
from tests.e2e.plain_vms import containers, reader, roll_out_control_plane, until_complete, vms
from tests.e2e.real_cluster import CONTROL_PLANE, ON_KIND, WORKERS, RealCluster, docker
from tests.e2e.tutorial import COMMANDS, KUBECONFIG, NAME, NAMESPACE, Reader, example
from tests.support.paths import REPOSITORY
from tests.support.runbooks import runbooks_of

from captf_controllers.api.reasons import EVENT_IMAGE_PULL_FALLBACK

#: The tutorial's fixtures.
__all__ = ["reader", "vms"]

pytestmark = [
    pytest.mark.real_nodes,
    pytest.mark.on_request,
    pytest.mark.skipif(not ON_KIND, reason="the tutorial creates a kind cluster: set QUICKSTART_ON_KIND=1"),
    pytest.mark.timeout(3600),
]

RUNBOOKS = runbooks_of(REPOSITORY / "docs/move.md")
PAGE_REGISTRY = "registry.example.com"
#: The example VM has its own configuration of containerd, which may not read the files of `registryMirrors`.
READ_MIRRORS = """
config=/etc/containerd/config.toml
if ! grep -q certs.d $config; then
  sed -i '/registry.mirrors/,+1d' $config
  printf '[plugins."io.containerd.grpc.v1.cri".registry]\\nconfig_path = "/etc/containerd/certs.d"\\n' >>$config
  systemctl restart containerd
fi
"""


class Page:
    """Runs the page's commands with the example VM as the platform, and the registry of the pod image."""

    def __init__(
        self, vms: RealCluster, reader: Reader, registry: str, artifacts: Artifacts, report: Report
    ) -> None:
        self._vms = vms
        self._reader = reader
        self._registry = registry
        self._artifacts = artifacts
        self._report = report
        (reader.folder / "backups").mkdir(exist_ok=True)

    def run(self, runbook: str) -> str:
        """Run a block, and return its output."""
        commands = (
            RUNBOOKS[runbook]
            .replace("PLATFORM=libvirt", 'PLATFORM="$PWD/platform" ARGS="$BUILD_OPTIONS"')
            .replace(PAGE_REGISTRY, self._registry)
            .replace("-C /home/me/captf", '-C "$CHECKOUT"')
            .replace("/home/me/captf", '"$PWD"')
            .replace("/mnt/other-host/captf", '"$PWD/backups"')
        )
        self._report(commands)
        output = self._reader.run(commands, BUILD_OPTIONS=self._reader.build_options(), YES="1")
        self._report(output)
        return output

    def set_mirror(self) -> None:
        """Add the page's variable to the tutorial's file. CI's images of Cluster API use the same mirror."""
        (variable,) = example("move.md", "mirror")
        host, _, path = self._registry.partition("/")
        scheme = "http" if os.environ.get("PLAIN_HTTP_REGISTRY") else "https"
        url = f"{scheme}://{host}/v2/{path}" if path else f"{scheme}://{host}"
        variable["value"] = dict.fromkeys([*variable["value"], "captf.invalid"], url)
        self._reader.add_variables(variable, {"name": "preKubeadmCommands", "value": [READ_MIRRORS]})

    def create_and_move_in(self) -> None:
        """Create the tutorial's cluster from kind, move it into itself, and check that this changes no VM."""
        vms, reader = self._vms, self._reader
        vms.management.until("the file is accepted", lambda: reader.run(COMMANDS.change))
        reader.run(COMMANDS.create)
        itself = vms.workload = Cluster(reader.folder / f"{NAME}.kubeconfig")
        until_complete(vms, 2)
        nodes = vms.nodes()
        if prepare := shutil.which("prepare-offline-cluster"):
            run(prepare, itself.kubeconfig, self._registry)
        resolve_docker_proxy(itself)

        self.run("install")
        until_movable(vms, vms.management, itself)
        self.run("move-in")
        assert KIND_CLUSTER not in run("kind", "get", "clusters").split()
        vms.management = itself
        self._artifacts.follow(itself, f"{NAME}-itself")
        until_complete(vms, 2)
        assert vms.nodes() == nodes
        assert changes(itself, NAMESPACE) == set()

    def use_new_kind_cluster(self, name: str) -> None:
        self._vms.management = Cluster(KUBECONFIG)
        self._artifacts.follow(self._vms.management, f"{NAME}-{name}")


@pytest.fixture(scope="module")
def page(vms: RealCluster, reader: Reader, pod_image: str, artifacts: Artifacts, report: Report) -> Page:
    page = Page(vms, reader, pod_image.rpartition("/")[0], artifacts, report)
    page.set_mirror()
    page.create_and_move_in()
    return page


def test_cluster_replaces_its_only_worker(page: Page, vms: RealCluster) -> None:
    (worker,) = vms.nodes(WORKERS)
    # With a cordon, the new worker's apply can run only on the control plane.
    vms.workload.kubectl("cordon", worker)
    vms.kubectl("delete", "machines.cluster.x-k8s.io", worker, "--wait=false")
    vms.management.until("the Machine is deleted", lambda: worker not in vms.machines())
    until_complete(vms, 2)


def test_cluster_recovers_from_the_loss_of_the_node_of_its_managers(page: Page, vms: RealCluster) -> None:
    """Until a manager runs again, the API server rejects the deletion and the creation of TerraformMachines."""
    (control_plane,), (worker,) = vms.nodes(CONTROL_PLANE), vms.nodes(WORKERS)
    management = vms.management
    management.kubectl("cordon", control_plane)
    management.kubectl("delete", "pods", "--all", "--namespace=captf-system")

    def are_on_worker() -> bool:
        pods = management.list("pod", "captf-system")
        return bool(pods) and all(is_true(pod, "Ready") and pod["spec"]["nodeName"] == worker for pod in pods)

    management.until("every manager runs on the worker", are_on_worker)
    management.kubectl("uncordon", control_plane)
    docker("kill", worker)
    # An earlier drain would evict a manager that still counts as Ready, and so end the outage before it is noticed.
    management.until(
        "no manager is Ready",
        lambda: not any(is_true(pod, "Ready") for pod in management.list("pod", "captf-system")),
    )
    with pytest.raises(CommandFailed, match='failed calling webhook "drain'):
        vms.kubectl("delete", "terraformmachines", "--all", "--dry-run=server")
    vms.kubectl("delete", "machines.cluster.x-k8s.io", worker, "--wait=false", "--ignore-not-found")
    # The drain evicts the managers. If Cluster API ran on the same Node, Kubernetes evicts it only after five minutes.
    management.until("the Machine is deleted", lambda: worker not in vms.machines(), timeout=1200)
    until_complete(vms, 2)


def test_cluster_replaces_its_control_plane(page: Page, vms: RealCluster, reader: Reader) -> None:
    workers = vms.nodes(WORKERS)
    reader.override_for_control_plane(api_server_flag("audit-log-maxage", "7"))
    roll_out_control_plane(vms, reader)
    assert vms.nodes(WORKERS) == workers


def test_upgrade_of_captf_replaces_no_machine(page: Page, vms: RealCluster) -> None:
    nodes = vms.nodes()
    # `make management` takes this for an interrupted upgrade.
    manager = ("deployment/captf-controller-manager", "--namespace=captf-system")
    vms.management.kubectl("scale", *manager, "--replicas=0")
    assert "Upgrading CAPTF" in page.run("upgrade")
    until_complete(vms, 2)
    assert vms.nodes() == nodes


def test_cluster_rejects_its_own_deletion(page: Page, vms: RealCluster) -> None:
    with pytest.raises(CommandFailed, match="this Cluster manages itself"):
        vms.kubectl("delete", "cluster", NAME, "--wait=false")
    until_complete(vms, 2)


def test_cluster_moves_out_and_is_deleted_without_a_leftover(
    page: Page, vms: RealCluster, reader: Reader
) -> None:
    nodes = vms.nodes()
    until_movable(vms, vms.management)
    page.run("move-out")
    page.use_new_kind_cluster("moved-out")
    until_complete(vms, 2)
    assert vms.nodes() == nodes
    delete, _clean = COMMANDS.delete.splitlines()
    reader.run(delete)
    assert_nothing_is_left(vms)


def test_cluster_that_lost_its_control_plane_is_destroyed_from_the_backup(
    page: Page, vms: RealCluster
) -> None:
    page.create_and_move_in()
    page.run("backup")
    (control_plane,) = vms.nodes(CONTROL_PLANE)
    docker("kill", *vms.nodes(WORKERS))
    docker("rm", "--force", "--volumes", control_plane)
    with pytest.raises(CommandFailed, match="stays paused"):
        page.run("restore")
    page.use_new_kind_cluster("rebuilt")
    page.run("destroy")
    assert_nothing_is_left(vms)


def assert_nothing_is_left(vms: RealCluster) -> None:
    """Check the VMs, the states and the addresses, and that no destroy has waited for a digest."""
    assert containers() == set()
    assert vms.management.list("secret", NAMESPACE, "tfstate=true") == []
    vms.until_addresses_are_released()
    assert not vms.kubectl(
        "get", "events", f"--field-selector=reason={EVENT_IMAGE_PULL_FALLBACK}", "--output=name"
    )


def resolve_docker_proxy(cluster: Cluster) -> None:
    """Let the Jobs resolve the name in their credentials. The example VMs do not use Docker's DNS server."""
    proxy = f"captf-{NAME}-docker"
    address = docker("inspect", "--format={{.NetworkSettings.Networks.kind.IPAddress}}", proxy).strip()
    hosts = f"hosts {{\n  {address} {proxy}\n  fallthrough\n }}"
    corefile = f".:53 {{\n health\n ready\n kubernetes cluster.local\n {hosts}\n}}\n"
    system = "--namespace=kube-system"
    cluster.kubectl(
        "patch", "configmap/coredns", system, f"--patch={json.dumps({'data': {'Corefile': corefile}})}"
    )
    cluster.kubectl("rollout", "restart", "deployment/coredns", system)
    cluster.kubectl("rollout", "status", "deployment/coredns", system, "--timeout=5m")
