"""A worker is a real QEMU VM, which the shipped libvirt modules create. The control plane is a container.

The VM's image has no containerd and no Kubernetes, so its first boot installs them from a local repository.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator

import pytest
import yaml
from hack import release
from hack.quickstart.module_images import copy_provider
from tests.e2e import libvirt_guests
from tests.e2e.cluster import Report, kubeconfig, run, status
from tests.e2e.conftest import is_installed, make_namespace
from tests.e2e.ipam import create_pool, install_ipam
from tests.e2e.libvirt_guests import (
    CAPTF,
    GATEWAY,
    HOSTS,
    install_network_plugin,
    push_libvirt_modules,
    push_module,
)
from tests.e2e.real_cluster import DOCKER_ENDPOINT, OLD_VERSION, WORKERS, RealCluster, docker
from tests.e2e.tutorial import COMMANDS, PACKAGE_REPOSITORY, SLOW_HOST_SETTINGS
from tests.e2e.workloads import NAMESPACE, applied, pod
from tests.support.libvirt_host import Host, host_command, running_host
from tests.support.paths import REPOSITORY

pytestmark = libvirt_guests.MARKS

NAME = "libvirt"
VIRTUAL_IP = "172.18.210.10"
POOL = "172.18.210.11-172.18.210.13"


@pytest.fixture(scope="module")
def host() -> Iterator[Host]:
    with running_host() as host:
        host_command("attach")
        yield host


@pytest.fixture(scope="module")
def module_images(pod_image: str, tmp_path_factory: pytest.TempPathFactory, report: Report) -> dict[str, str]:
    """Push the two libvirt modules, without a base image, and the example VM's wrapper for the control plane."""
    report("captf module build")
    folder = tmp_path_factory.mktemp("modules")
    wrap = f'cd "$0"; cp -r "$1" vm; {COMMANDS.wrap}'
    path = {"PATH": f"{CAPTF.parent}:{os.environ['PATH']}"}
    run("bash", "-euc", wrap, folder, REPOSITORY / "examples/vm/terraform", environment=path)
    copy_provider(folder / "providers")
    options = (f"--providers={folder}/providers", f"--base={pod_image}")
    container = push_module(pod_image, "container", folder / "platform/machine", *options)
    return push_libvirt_modules(pod_image) | {"container": container}


@pytest.fixture(scope="module")
def vms(
    host: Host,
    module_images: dict[str, str],
    request: pytest.FixtureRequest,
    tmp_path_factory: pytest.TempPathFactory,
    report: Report,
) -> Iterator[RealCluster]:
    """Create a cluster of the flavor vms with a control plane, and no worker yet."""
    folder = tmp_path_factory.mktemp(NAME)
    vms = RealCluster(NAME, kubeconfig("KUBECONFIG"), found_captf_installed=True)
    if not is_installed(vms.management):
        request.getfixturevalue("management")
    image = f"captf-vm:{OLD_VERSION}"
    docker("build", f"--build-arg=VERSION={OLD_VERSION}", f"--tag={image}", f"{REPOSITORY}/examples/vm/image")
    install_ipam(vms.management)
    make_namespace(vms.management, NAME)
    try:
        report("create the control plane")
        create_pool(vms.management, NAME, "nodes", [POOL], prefix=16, gateway=GATEWAY)
        credentials = (f"--from-file={host.credentials}", f"--from-literal=DOCKER_HOST={DOCKER_ENDPOINT}")
        vms.kubectl("create", "secret", "generic", f"{NAME}-credentials", *credentials)
        vms.management.apply(manifests(module_images))
        vms.kubectl("wait", "cluster", NAME, "--for=condition=ControlPlaneInitialized", "--timeout=9m")
        install_network_plugin(vms, folder)
        vms.until_running("", 1)
        yield vms
    finally:
        vms.kubectl("delete", "cluster", NAME, "--ignore-not-found", "--timeout=9m")
        vms.kubectl("delete", "namespace", NAME, "--timeout=3m")


def manifests(images: dict[str, str]) -> str:
    """Generate the flavor, and give the control plane the module that creates a container."""
    guest = {"image": libvirt_guests.IMAGE, "domain_type": "qemu", "cpus": 1, "memory_mib": 2048}
    settings = {
        "CLUSTER_MODULE_IMAGE": images["cluster"],
        "MACHINE_MODULE_IMAGE": images["machine"],
        "CLUSTER_VARIABLES": flow({"hosts": HOSTS}),
        "WORKER_MACHINE_VARIABLES": flow(guest),
        "IP_POOL_NAME": "nodes",
        "NAME_SERVERS": GATEWAY,
        "PACKAGE_REPOSITORY": PACKAGE_REPOSITORY,
        "CONTROL_PLANE_ENDPOINT_IP": VIRTUAL_IP,
        "CLUSTERCTL_DISABLE_VERSIONCHECK": "true",
    }
    printed = run(
        *("clusterctl", "generate", "cluster", NAME, "--from=-", f"--target-namespace={NAME}"),
        *(
            f"--kubernetes-version={OLD_VERSION}",
            "--control-plane-machine-count=1",
            "--worker-machine-count=0",
        ),
        stdin=release.template("cluster-template-vms.yaml"),
        environment=settings,
    )
    objects = {(obj["kind"], obj["metadata"]["name"]): obj for obj in yaml.safe_load_all(printed)}
    template = objects["TerraformMachineTemplate", f"{NAME}-control-plane"]["spec"]["template"]
    template["spec"]["source"]["image"] = images["container"]
    control_plane = objects["KubeadmControlPlane", f"{NAME}-control-plane"]
    control_plane["spec"]["kubeadmConfigSpec"]["clusterConfiguration"] = SLOW_HOST_SETTINGS
    return yaml.safe_dump_all(objects.values())


def flow(value: object) -> str:
    return yaml.safe_dump(value, default_flow_style=True, width=1000).strip()


def until_worker_runs(vms: RealCluster, host: Host, report: Report) -> str:
    """Wait for the only worker, check that its VM, Node and claim correspond, and return its name."""
    started = time.monotonic()
    vms.management.until("the VM exists", host.domains)
    report(f"the VM exists after {time.monotonic() - started:.0f} s")
    vms.management.until("the worker has a Node", lambda: vms.nodes(WORKERS), timeout=1800)
    vms.until_running(WORKERS, 1)
    ((name, machine),) = vms.machines(WORKERS).items()
    report(
        f"the Node is Ready after {time.monotonic() - started:.0f} s, by {status(machine).get('failureDomain')}"
    )

    assert host.domains() == [f"{NAME}_{name}"]
    assert host.volumes() == [f"{NAME}_{name}-seed.iso", f"{NAME}_{name}.qcow2"]
    claimed = vms.management.get("ipaddresses.ipam.cluster.x-k8s.io", NAME, f"captf-ip0-{name}")
    assert claimed
    node = vms.workload.get("node", "", name)
    assert {"type": "InternalIP", "address": claimed["spec"]["address"]} in status(node)["addresses"]
    return name


def test_vm_joins_with_its_claimed_address_and_runs_a_pod(
    vms: RealCluster, host: Host, report: Report
) -> None:
    report("add a worker")
    vms.patch(f"machinedeployment/{NAME}-workers", {"spec": {"replicas": 1}})
    name = until_worker_runs(vms, host, report)
    # The guest has this image, and its kernel is not the one of this machine.
    with applied(vms.workload, pod("kernel", name, "captf.invalid/plane:1", "uname", "-r")):
        vms.workload.until(
            "the pod has succeeded",
            lambda: status(vms.workload.get("pod", NAMESPACE, "kernel")).get("phase") == "Succeeded",
        )
        assert (
            vms.workload.kubectl("logs", "kernel", f"--namespace={NAMESPACE}")
            .strip()
            .endswith("-cloud-amd64")
        )
    report("a pod has run")


def test_vm_that_is_removed_by_hand_is_replaced(vms: RealCluster, host: Host, report: Report) -> None:
    (removed,) = vms.machines(WORKERS)
    report("virsh destroy, and virsh undefine")
    host.remove_domain(f"{NAME}_{removed}")
    vms.management.until("the Machine is deleted", lambda: removed not in vms.machines(), timeout=900)
    report("the Machine is deleted")
    assert until_worker_runs(vms, host, report) != removed


def test_deleted_cluster_leaves_no_domain_volume_or_claim(
    vms: RealCluster, host: Host, report: Report
) -> None:
    report("kubectl delete cluster")
    vms.kubectl("delete", "cluster", NAME, "--timeout=9m")
    assert (host.domains(), host.volumes()) == ([], [])
    vms.until_addresses_are_released()
    report("no domain, volume or claim is left")
