"""Runs the commands of docs/tutorial-module.md and docs/own-module.md, with examples/vm as the platform."""

from __future__ import annotations

import os
import re
import shutil
import sys
from pathlib import Path
from typing import Any, NamedTuple

import yaml
from hack.management import KIND_CLUSTER
from hack.quickstart.engine import Engine
from hack.quickstart.kind import Kind
from hack.quickstart.module_images import copy_provider
from hack.quickstart.settings import Files
from tests.e2e.cluster import run
from tests.e2e.real_cluster import OLD_VERSION, docker
from tests.support.modules import write_files
from tests.support.paths import REPOSITORY
from tests.support.runbooks import examples_of, runbooks_of

from captf_runtime.objects import Object

NAME = "tutorial"
NAMESPACE = "default"
KUBECONFIG = REPOSITORY / "dist/management/kubeconfig"
KEY = f"ssh-ed25519 AAAA{'B' * 64} first"
VIRTUAL_IP = "172.18.200.10"
#: The URL from `hack/cluster/cloud packages`. With it, the control plane boots from an image without Kubernetes.
PACKAGE_REPOSITORY = os.environ.get("PACKAGE_REPOSITORY", "")
STOCK_IMAGE = "captf-stock-vm"


def extra_args(flags: dict[str, str]) -> Object:
    return {"extraArgs": [{"name": name, "value": value} for name, value in flags.items()]}


_ELECTION = {"leader-elect-lease-duration": "45s", "leader-elect-renew-deadline": "40s"}
_ETCD = {"heartbeat-interval": "300", "election-timeout": "3000", "unsafe-no-fsync": "true"}
#: Longer timeouts for a control plane whose nodes share the CPUs and the disk of one host.
SLOW_HOST_SETTINGS = {
    "controllerManager": extra_args(_ELECTION),
    "scheduler": extra_args(_ELECTION),
    "etcd": {"local": extra_args(_ETCD)},
}


class Commands(NamedTuple):
    """The runbooks of both pages. The last three replace the first four, which need libvirt."""

    management: str
    network: str
    image: str
    ssh: str
    write: str
    create: str
    change: str
    delete: str
    wrap: str
    build: str
    credentials: str
    management_backup: str
    renew_certificates: str


def example(page: str, name: str) -> list[Object]:
    """Return the entries of a named example on a page in docs/."""
    return yaml.safe_load(examples_of(REPOSITORY / "docs" / page)[name])


def merged(first: Any, second: Any) -> Any:
    """Merge the values of two recipes: mappings by key, and lists one after the other."""
    if isinstance(first, list):
        return first + second
    return first | {
        key: merged(first[key], value) if key in first else value for key, value in second.items()
    }


_RUNBOOKS = {
    **runbooks_of(REPOSITORY / "docs/tutorial-module.md"),
    **runbooks_of(REPOSITORY / "docs/own-module.md"),
    "management-backup": runbooks_of(REPOSITORY / "docs/backup.md")["management-backup"],
}
COMMANDS = Commands(**{name.replace("-", "_"): commands for name, commands in _RUNBOOKS.items()})
#: Writes the tutorial's file with the network plugin in cni.yaml, in place of Flannel.
WRITE_OFFLINE = re.sub(r"curl -\w+ https://\S+", "cat cni.yaml", COMMANDS.write)
_EXAMPLE_VM = runbooks_of(REPOSITORY / "examples/vm/README.md")


def tutorial_objects(home: Path, key: str, version: str, plugin: str = "") -> dict[str, Object]:
    """Return the objects that the tutorial writes by their kind, with module images that do not exist."""
    write_files(home, {".ssh/id_ed25519.pub": f"{key}\n", "cni.yaml": plugin})
    environment = {
        "HOME": str(home),
        "KUBERNETES_VERSION": version,
        "CLUSTER_MODULE_IMAGE": "registry.invalid/cluster:v1",
        "MACHINE_MODULE_IMAGE": "registry.invalid/machine:v1",
    }
    text = run("bash", "-euc", f"cd\n{WRITE_OFFLINE}cat cluster.yaml", environment=environment)
    return {obj["kind"]: obj for obj in yaml.safe_load_all(text)}


class Reader:
    """The shell of a reader who follows the tutorial.

    Args:
        base_image: An image with a C library, in a registry.
    """

    def __init__(self, folder: Path, base_image: str) -> None:
        self.folder = folder
        self._base_image = base_image
        self._engine = Engine(Files(folder, NAME))
        self._file = folder / "cluster.yaml"

    def run(self, commands: str, **variables: str) -> str:
        """Run a block of commands until one fails, and return the output."""
        environment = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "CLUSTERCTL_DISABLE_VERSIONCHECK": "true",
            "KUBERNETES_VERSION": OLD_VERSION,
            "CHECKOUT": str(REPOSITORY),
            # `make e2e` would pass on its own ARGS.
            "MAKEFLAGS": "",
            "ARGS": "",
        }
        setup = """
            cd "$0"
            make() { command make --no-print-directory --directory "$CHECKOUT" "$@"; }
            if [ -e dist/management/env ]; then source dist/management/env
            elif [ -e dist/management-target/env ]; then source dist/management-target/env; fi
        """
        return run(
            "bash", "-euc", setup + commands, self.folder, environment=environment | variables, timeout=1800
        )

    def prepare(self) -> None:
        """Create the files and the VM images that the tutorial requires."""
        for name in ("examples", "dist"):
            (self.folder / name).symlink_to(REPOSITORY / name)
        write_files(self.folder, {".ssh/id_ed25519.pub": f"{KEY}\n"})
        self.build_vm_images(OLD_VERSION)
        self.run(_EXAMPLE_VM["prepare-files"])

    def build_vm_images(self, version: str) -> None:
        """Build the example's image, and derive one without containerd, Kubernetes and keepalived from it."""
        self.run(_EXAMPLE_VM["build-image"], KUBERNETES_VERSION=version)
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

    def create_management_cluster(self) -> str:
        """Run `make management` offline, with the quick start's provider, which needs a C library."""
        copy_provider(self.folder / "providers")
        return self.run(COMMANDS.build, ARGS=self.build_options())

    def update_management_cluster(self, **variables: str) -> str:
        """Repeat `make management`, with further variables such as RESTORE."""
        _init, make, _source = COMMANDS.build.splitlines()
        return self.run(make, ARGS=self.build_options(), **variables)

    def build_options(self) -> str:
        """Return the ARGS with which `make management` builds the modules offline."""
        options = f"--providers {self.folder}/providers --base {self._base_image}"
        if os.environ.get("PLAIN_HTTP_REGISTRY"):
            # The option applies only to the registry of the tag.
            options += f" --plain-http --tag {self._base_image.rpartition('/')[0]}/{NAME}:v1"
        return options

    def create_credentials(self) -> None:
        """Give the Jobs access to the Docker engine, through a proxy like the quick start's."""
        credentials = self._engine.start_proxy(os.environ.get("DOCKER_SOCKET") or "/var/run/docker.sock")
        # Certificates have several lines. For a key without a value, kubectl reads the environment.
        (self.folder / "credentials.env").write_text("\n".join(credentials))
        self.run(COMMANDS.credentials, **credentials)

    def write_cluster(self) -> None:
        """Write the tutorial's file, and adapt it to the example VM."""
        self.run(WRITE_OFFLINE, HOME=str(self.folder))
        pool, cluster, *plugin = yaml.safe_load_all(self._file.read_text())
        # With one spare address for each group, a second rollout depends on those that destroyed machines release.
        pool["spec"] = {"addresses": ["172.18.200.11-172.18.200.15"], "prefix": 16, "gateway": "172.18.0.1"}
        topology = cluster["spec"]["topology"]
        values = {each["name"]: each["value"] for each in topology["variables"]}
        del values["clusterVariables"]
        values["machineVariables"] = {"cpus": values["machineVariables"]["cpus"]}
        values |= {"virtualIP": {"address": VIRTUAL_IP}, "nameServers": ["172.18.0.1"]}
        values["clusterConfiguration"] = SLOW_HOST_SETTINGS
        if PACKAGE_REPOSITORY:
            override = {"name": "machineVariables", "value": dict(values["machineVariables"])}
            topology["workers"]["machineDeployments"][0]["variables"] = {"overrides": [override]}
            values["machineVariables"]["image"] = STOCK_IMAGE
            values["packageRepository"] = PACKAGE_REPOSITORY
        topology["variables"] = [{"name": name, "value": value} for name, value in values.items()]
        self._file.write_text(yaml.safe_dump_all([pool, cluster, *plugin], width=1000))

    def edit(self, old: str, new: str) -> None:
        """Replace a text everywhere in the tutorial's file."""
        text = self._file.read_text()
        assert old in text
        self._file.write_text(text.replace(old, new))

    def add_variables(self, *variables: Object) -> None:
        """Add entries to the Cluster's variables in the tutorial's file."""
        pool, cluster, *plugin = yaml.safe_load_all(self._file.read_text())
        cluster["spec"]["topology"]["variables"] += variables
        self._file.write_text(yaml.safe_dump_all([pool, cluster, *plugin], width=1000))

    def override_for_workers(self, variables: list[Object]) -> None:
        """Replace the overrides of the worker group in the tutorial's file."""
        pool, cluster, *plugin = yaml.safe_load_all(self._file.read_text())
        (workers,) = cluster["spec"]["topology"]["workers"]["machineDeployments"]
        workers["variables"] = {"overrides": variables}
        self._file.write_text(yaml.safe_dump_all([pool, cluster, *plugin], width=1000))

    def override_for_control_plane(self, *recipes: list[Object]) -> None:
        """Replace the overrides of the control plane in the tutorial's file with the merged entries of recipes."""
        values: Object = {"clusterConfiguration": SLOW_HOST_SETTINGS}
        for recipe in recipes:
            values = merged(values, {each["name"]: each["value"] for each in recipe})
        pool, cluster, *plugin = yaml.safe_load_all(self._file.read_text())
        overrides = [{"name": name, "value": value} for name, value in values.items()]
        cluster["spec"]["topology"]["controlPlane"]["variables"] = {"overrides": overrides}
        self._file.write_text(yaml.safe_dump_all([pool, cluster, *plugin], width=1000))

    def remove_leftovers(self) -> None:
        """Remove the proxy, and the management cluster that a failed scenario leaves."""
        Kind(KIND_CLUSTER, KUBECONFIG).delete()
        for folder in (KUBECONFIG.parent, REPOSITORY / "dist/management-target"):
            shutil.rmtree(folder, ignore_errors=True)
        self._engine.remove_containers()
