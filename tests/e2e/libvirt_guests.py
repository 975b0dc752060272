"""The setup of the scenarios whose nodes are QEMU VMs, which the shipped libvirt modules create.

An emulated CPU needs minutes for each boot, so these scenarios run on request: `.ci/run libvirt-guest`.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest
from tests.e2e.cluster import Cluster, run
from tests.e2e.real_cluster import OLD_VERSION, RealCluster, docker
from tests.support.libvirt_host import remote_uris
from tests.support.paths import REPOSITORY
from tests.support.provider_mirror import provider_mirror

#: The disk image from `hack/libvirt/host guest`.
IMAGE = os.environ.get("LIBVIRT_GUEST", "")
MARKS = [
    pytest.mark.on_request,
    pytest.mark.skipif(not IMAGE, reason="this needs the stage libvirt-guest"),
    pytest.mark.timeout(5400),
]
GATEWAY = "172.18.0.1"
HOSTS = remote_uris("172.18.210.1", "/var/run/captf/credentials")
CAPTF = Path(sys.executable).with_name("captf")


def push_module(pod_image: str, name: str, *arguments: str | Path) -> str:
    """Build a module, push it to the registry of the pod image, and return its reference."""
    # A node would not pull a tag again that it has from an earlier run.
    image = f"{pod_image.rpartition('/')[0]}/libvirt-{os.getpid()}/{name}:v1"
    run(CAPTF, "module", "build", *arguments, f"--tag={image}", "--push", "--plain-http")
    return image


def push_libvirt_modules(pod_image: str) -> dict[str, str]:
    """Push the two libvirt modules, without a base image, and return their references by role."""
    folder = REPOSITORY / "examples/modules/libvirt"
    mirror = provider_mirror()
    providers = [f"--providers={mirror}"] if mirror else []
    return {
        "cluster": push_module(pod_image, "cluster", folder / "cluster"),
        "machine": push_module(pod_image, "machine", folder / "machine", *providers),
    }


def install_network_plugin(vms: RealCluster, folder: Path) -> None:
    """Connect to the workload cluster with a kubeconfig in the folder, and apply the tests' network plugin."""
    access = run("clusterctl", "get", "kubeconfig", vms.name, f"--namespace={vms.namespace}")
    (folder / "kubeconfig").write_text(access)
    vms.workload = Cluster(folder / "kubeconfig")
    read_manifest = ("--entrypoint=cat", f"kindest/node:{OLD_VERSION}", "/kind/manifests/default-cni.yaml")
    network = docker("run", "--rm", *read_manifest).replace("{{ .PodSubnet }}", "10.244.0.0/16")
    vms.workload.until("the network plugin is applied", lambda: vms.workload.apply(network) is None)
