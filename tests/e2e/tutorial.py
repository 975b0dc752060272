"""Runs the commands of docs/tutorial-module.md, with examples/vm as the platform."""

from __future__ import annotations

import json
import os
import re
import sys
from pathlib import Path
from typing import NamedTuple

import yaml
from hack import release
from hack.clusterctl_repository import Repository
from hack.quickstart.module_images import copy_provider
from tests.e2e.cluster import Cluster, run
from tests.e2e.real_cluster import (
    DOCKER_ENDPOINT,
    OLD_VERSION,
    ON_KIND,
    OUTPUT,
    TEMPLATE_VARIABLES,
    RealCluster,
    docker,
)
from tests.support.modules import write_files
from tests.support.paths import REPOSITORY

#: The name of the Cluster, and of its namespace.
NAME = "tutorial"
#: The URL from `hack/cluster/cloud packages`. With it, the control plane boots from an image without Kubernetes.
PACKAGE_REPOSITORY = os.environ.get("PACKAGE_REPOSITORY", "")
STOCK_IMAGE = "captf-stock-vm"


class Commands(NamedTuple):
    """The shell blocks of the tutorial, in order."""

    settings: str
    pool: str
    #: The last three blocks replace this one, which needs a libvirt host.
    libvirt: str
    generate: str
    create: str
    upgrade: str
    delete: str
    wrap: str
    build: str
    credentials: str


def shell_blocks(page: str) -> list[str]:
    return re.findall(r"```sh\n(.*?)```", (REPOSITORY / page).read_text(), re.DOTALL)


COMMANDS = Commands(*shell_blocks("docs/tutorial-module.md"))
BUILD_VM_IMAGE, PREPARE_FILES = shell_blocks("examples/vm/README.md")


class Reader:
    """The shell of a reader who follows the tutorial on the quick start's management cluster.

    Args:
        base_image: An image with a C library. The module images are pushed to its registry.
    """

    def __init__(self, folder: Path, quickstart: RealCluster, base_image: str) -> None:
        self.folder = folder
        self._quickstart = quickstart
        self._base_image = base_image
        self._repository = publish_flavor(folder / "repository", quickstart.management)
        # A node would not pull a tag again that it has from an earlier run.
        registry = f"{base_image.rpartition('/')[0]}/{NAME}-{os.getpid()}"
        self._settings = COMMANDS.settings.replace("registry.example.com", registry)
        if PACKAGE_REPOSITORY:
            self._settings += f"export CONTROL_PLANE_MACHINE_VARIABLES='{{image: {STOCK_IMAGE}}}'\n"

    def run(self, commands: str, **variables: str) -> str:
        """Run a block of commands until one fails, and return the output."""
        environment = TEMPLATE_VARIABLES | {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "KUBECONFIG": str(self.folder / "management.kubeconfig"),
            "CLUSTERCTL_DISABLE_VERSIONCHECK": "true",
            "KUBERNETES_VERSION": OLD_VERSION,
            "CONFIG_FILE": str(self._repository.config),
        }
        if not ON_KIND:
            environment["DOCKER_HOST"] = DOCKER_ENDPOINT
        setup = 'cd "$0"\nclusterctl() { command clusterctl --config "$CONFIG_FILE" "$@"; }\n'
        script = setup + self._settings + commands
        return run("bash", "-euc", script, self.folder, environment=environment | variables, timeout=1800)

    def prepare(self) -> None:
        """Create the files and the VM images that the tutorial requires."""
        (self.folder / "management.kubeconfig").write_text(self._quickstart.management.kubeconfig.read_text())
        self.run(f"kubectl config set-context --current --namespace {NAME}")
        (self.folder / "examples").symlink_to(REPOSITORY / "examples")
        self.build_vm_images(OLD_VERSION)
        self.run(PREPARE_FILES)

    def build_vm_images(self, version: str) -> None:
        """Build the example's image, and derive one without containerd, Kubernetes and keepalived from it."""
        self.run(BUILD_VM_IMAGE, KUBERNETES_VERSION=version)
        if PACKAGE_REPOSITORY:
            arguments = (
                f"--build-arg=VERSION={version}",
                f"--build-arg=PACKAGE_REPOSITORY={PACKAGE_REPOSITORY}",
            )
            docker(
                "build",
                *arguments,
                f"--tag={STOCK_IMAGE}:{version}",
                str(REPOSITORY / "hack/cluster/stock-node"),
            )

    def build(self) -> None:
        """Build the images offline, with the quick start's provider, which needs a C library."""
        copy_provider(self.folder / "providers")
        options = f"--push --providers providers --base {self._base_image}"
        if os.environ.get("PLAIN_HTTP_REGISTRY"):
            options += " --plain-http"
        self.run(COMMANDS.build.replace("--push", options))

    def create(self) -> None:
        """Generate the manifests and create the cluster."""
        self.run(COMMANDS.generate)
        tolerate_slow_host(self.folder / "cluster.yaml")
        credentials = {"DOCKER_HOST": DOCKER_ENDPOINT}
        if ON_KIND:
            credentials = json.loads((OUTPUT / f"{self._quickstart.name}.engine.json").read_text())
        # Certificates have several lines. For a key without a value, kubectl reads the environment.
        (self.folder / "credentials.env").write_text("\n".join(credentials))
        self.run(COMMANDS.credentials, **credentials)
        self.run(COMMANDS.create)


def publish_flavor(folder: Path, management: Cluster) -> Repository:
    """Return a provider repository with the files that `clusterctl generate cluster` reads."""
    template = "cluster-template-vms.yaml"
    files = {
        template: release.template(template),
        "metadata.yaml": (REPOSITORY / "metadata.yaml").read_text(),
    }
    repository = Repository(folder)
    (installed,) = management.list("providers.clusterctl.cluster.x-k8s.io", "captf-system")
    repository.add(installed["version"], write_files(folder / "release", files))
    return repository


def tolerate_slow_host(manifests: Path) -> None:
    """Lengthen the timeouts of the control plane, whose nodes share the CPUs and the disk of one host."""
    objects = list(yaml.safe_load_all(manifests.read_text()))
    (config,) = [obj["spec"]["kubeadmConfigSpec"] for obj in objects if obj["kind"] == "KubeadmControlPlane"]
    election = extra_args({"leader-elect-lease-duration": "45s", "leader-elect-renew-deadline": "40s"})
    etcd = extra_args({"heartbeat-interval": "300", "election-timeout": "3000", "unsafe-no-fsync": "true"})
    config["clusterConfiguration"] = {
        "controllerManager": election,
        "scheduler": election,
        "etcd": {"local": etcd},
    }
    manifests.write_text(yaml.safe_dump_all(objects))


def extra_args(flags: dict[str, str]) -> dict[str, object]:
    return {"extraArgs": [{"name": name, "value": value} for name, value in flags.items()]}
