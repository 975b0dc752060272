"""A workload cluster whose nodes boot: containers of the Docker modules, created by `make quickstart`."""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
from functools import cached_property
from pathlib import Path

import pytest
import yaml
from hack import release
from tests.e2e.cluster import Cluster, is_true, run, status
from tests.support.paths import REPOSITORY

from captf_runtime.objects import Object, name_of

#: The Docker engine that runs the nodes. Both this machine and the management cluster's pods must reach it.
DOCKER_ENDPOINT = os.environ.get("DOCKER_ENDPOINT", "")
#: Whether the quick start takes its default path instead: its own kind cluster, and the engine of the Docker client.
ON_KIND = bool(os.environ.get("QUICKSTART_ON_KIND"))
#: Tags of kindest/node. Clusters start with the old version. Without one, the upgrade scenarios are skipped.
NEW_VERSION = os.environ.get("NODE_VERSION") or "v1.34.3"
OLD_VERSION = os.environ.get("OLD_NODE_VERSION") or NEW_VERSION
needs_two_versions = pytest.mark.skipif(OLD_VERSION == NEW_VERSION, reason="OLD_NODE_VERSION is not set")
#: The template's default is five minutes.
TEMPLATE_VARIABLES = {"NODE_UNREACHABLE_TIMEOUT_SECONDS": "60"}
OUTPUT = REPOSITORY / "dist" / "quickstart"

CONTROL_PLANE = "cluster.x-k8s.io/control-plane"
WORKERS = "cluster.x-k8s.io/deployment-name"
POOL_MEMBERS = "cluster.x-k8s.io/pool-name"


class RealCluster:
    """A Cluster in the namespace of the same name.

    Args:
        name: The name of the Cluster.
        existing: The kubeconfig of the management cluster. Without one, the quick start creates a kind cluster.
        found_captf_installed: Whether CAPTF was installed before the quick start ran.
        namespace: Another namespace, for a Cluster that the quick start did not create.
    """

    def __init__(
        self, name: str, existing: Path | None, *, found_captf_installed: bool, namespace: str = ""
    ) -> None:
        self.name = name
        self.namespace = namespace or name
        self.existing = existing
        #: The quick start creates this file or link first, and removes it last.
        self.management_kubeconfig = OUTPUT / f"{name}.management.kubeconfig"
        #: This file exists if the quick start has installed CAPTF.
        self.clusterctl_config = OUTPUT / f"{name}.repository" / "clusterctl.yaml"
        self.found_captf_installed = found_captf_installed

    def make(self, target: str) -> None:
        """Run `make quickstart` or `make quickstart-clean`, and let it print its progress."""
        variables = {
            "MANAGEMENT_KUBECONFIG": self.existing or "",
            "DOCKER_ENDPOINT": DOCKER_ENDPOINT if self.existing else "",
            "CLUSTER_NAME": self.name,
            "KUBERNETES_VERSION": OLD_VERSION,
        }
        command = [
            "make",
            "--no-print-directory",
            target,
            *(f"{key}={value}" for key, value in variables.items()),
        ]
        subprocess.run(command, cwd=REPOSITORY, env=os.environ | TEMPLATE_VARIABLES, check=True)

    @cached_property
    def management(self) -> Cluster:
        """The management cluster. A scenario that moves the Cluster replaces this attribute."""
        return Cluster(self.existing or self.management_kubeconfig)

    @cached_property
    def workload(self) -> Cluster:
        """The workload cluster, through the kubeconfig that the quick start wrote."""
        return Cluster(OUTPUT / f"{self.name}.kubeconfig")

    def kubectl(self, *args: str) -> str:
        """Run kubectl in the Cluster's namespace on the management cluster."""
        return self.management.kubectl(f"--namespace={self.namespace}", *args)

    def patch(self, target: str, change: Object) -> None:
        """Apply a merge patch to an object such as `machinedeployment/NAME`."""
        self.kubectl("patch", target, "--type=merge", f"--patch={json.dumps(change)}")

    def captf(self, *args: str) -> str:
        """Run `captf` in the Cluster's namespace and return its output, whatever its exit status."""
        scope = (f"--namespace={self.namespace}", f"--kubeconfig={self.management.kubeconfig}")
        return run(Path(sys.executable).with_name("captf"), *args, *scope, check=False)

    def generate(self, flavor: str) -> list[Object]:
        """Return the objects of a flavor, with the variables that the quick start used."""
        variables = dict(
            word.split("=", 1) for word in shlex.split((OUTPUT / f"{self.name}.env").read_text())
        )
        printed = run(
            *("clusterctl", "generate", "cluster", self.name, "--from=-", f"--target-namespace={self.name}"),
            stdin=release.template(f"cluster-template-{flavor}.yaml"),
            environment=variables
            | {"KUBECONFIG": str(self.management.kubeconfig), "CLUSTERCTL_DISABLE_VERSIONCHECK": "true"},
        )
        return list(yaml.safe_load_all(printed))

    def machines(self, label: str = "") -> dict[str, Object]:
        """Return the Machines by name, optionally only those with a label such as `WORKERS`."""
        return {
            name_of(machine): machine for machine in self.management.list("machine", self.namespace, label)
        }

    def nodes(self, label: str = "") -> set[str]:
        """Return the names of the Nodes of `machines(label)`. Each is also the name of a container."""
        return {node_of(machine) for machine in self.machines(label).values()} - {""}

    def until_running(self, label: str, count: int, version: str = "") -> None:
        """Wait until exactly `count` Machines have the label, each with a Ready Node, optionally of a version."""

        def running() -> bool:
            machines = self.machines(label).values()
            assert len(machines) == count, f"there are {len(machines)} Machines"
            for machine in machines:
                assert "deletionTimestamp" not in machine["metadata"], f"{name_of(machine)} is terminating"
                assert is_true(machine, "Ready"), f"{name_of(machine)} is not Ready"
                assert node_of(machine), f"{name_of(machine)} has no Node"
                node = self.workload.get("node", "", node_of(machine))
                assert is_true(node, "Ready"), f"the Node of {name_of(machine)} is not Ready"
                assert version in ("", status(node)["nodeInfo"]["kubeletVersion"])
            return True

        self.management.until(f"{count} Machines with the label {label} have Ready Nodes {version}", running)

    def until_addresses_are_released(self) -> None:
        """Delete the notes of the VMs that a scenario has removed by hand, and wait until no claim is left."""
        self.kubectl("delete", "secrets", "--selector=captf.io/not-found")
        self.management.until(
            "no claim is left", lambda: not self.management.list("ipaddressclaim", self.namespace)
        )

    def containers(self) -> set[str]:
        """Return the names of the cluster's containers, including stopped ones."""
        owned = f"label=captf.io/namespace={self.name}"
        return set(docker("ps", "--all", f"--filter={owned}", "--format={{.Names}}").split())

    def node_containers(self) -> set[str]:
        """Return the names of the containers other than the load balancer."""
        return {name for name in self.containers() if not name.endswith("-lb")}


def node_of(machine: Object) -> str:
    """Return the name of a Machine's Node, or "" if it has none."""
    return (status(machine).get("nodeRef") or {}).get("name", "")


def docker(*args: str) -> str:
    """Run the Docker client against the engine under test."""
    return run("docker", *([] if ON_KIND else [f"--host={DOCKER_ENDPOINT}"]), *args)
