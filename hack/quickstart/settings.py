"""The variables of the quick start, and the files that it writes."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from hack.images import Builder
from hack.quickstart import QuickstartError
from hack.release import DIST, VERSION

DEFAULT_NAME = "quickstart"
#: The last release that runs with cgroup v1. kind runs it on such a host, in place of its own default.
CGROUP_V1_VERSION = "v1.34.3"


@dataclass(frozen=True)
class Files:
    """The files of one quick start. Their names start with the name of the workload cluster."""

    folder: Path
    name: str

    @classmethod
    def from_environment(cls, environment: Mapping[str, str]) -> Files:
        """Read CLUSTER_NAME and QUICKSTART_DIR.

        Raises:
            QuickstartError: The name is invalid.
        """
        name = environment.get("CLUSTER_NAME") or DEFAULT_NAME
        # The names of the containers add up to 22 characters, and a host name has at most 63.
        if not re.fullmatch(r"[a-z]([a-z0-9-]{0,38}[a-z0-9])?", name):
            raise QuickstartError(
                f"CLUSTER_NAME={name}: must be at most 40 lowercase letters, digits and hyphens. "
                "It must start with a letter and must not end with a hyphen."
            )
        return cls(Path(environment.get("QUICKSTART_DIR") or DIST / "quickstart").absolute(), name)

    def path(self, suffix: str) -> Path:
        """Return the path of one file."""
        return self.folder / f"{self.name}.{suffix}"

    @property
    def management_kubeconfig(self) -> Path:
        """The kubeconfig of the kind cluster, or a symbolic link to the kubeconfig of an existing cluster."""
        return self.path("management.kubeconfig")

    def write(self, suffix: str, text: str) -> Path:
        """Write a file that only the user can read, and return its path."""
        path = self.path(suffix)
        self.folder.mkdir(parents=True, exist_ok=True)
        with open(
            path, "w", encoding="utf-8", opener=lambda name, flags: os.open(name, flags, 0o600)
        ) as file:
            file.write(text)
        return path


@dataclass(frozen=True, kw_only=True)
class Settings:
    """The validated variables of `make quickstart`. Without `management_kubeconfig`, it creates a kind cluster."""

    files: Files
    #: Empty for the default.
    kubernetes_version: str
    control_planes: int
    workers: int
    management_kubeconfig: Path | None
    docker_endpoint: str
    docker_socket: str
    clusterctl_config: Path | None
    builder: Builder

    @classmethod
    def from_environment(cls, environment: Mapping[str, str]) -> Settings:
        """Read the variables. An empty variable has its default.

        Raises:
            QuickstartError: A variable is invalid.
        """
        version = environment.get("KUBERNETES_VERSION", "")
        if version and not VERSION.fullmatch(version):
            raise QuickstartError(
                f"KUBERNETES_VERSION={version}: must be a tag of kindest/node, in the form v1.MINOR.PATCH."
            )
        control_planes = _count(environment, "CONTROL_PLANE_MACHINE_COUNT")
        if control_planes not in (1, 3, 5, 7):
            raise QuickstartError(
                f"CONTROL_PLANE_MACHINE_COUNT={control_planes}: must be 1, 3, 5 or 7, because etcd needs a majority."
            )
        kubeconfig = existing_file(environment, "MANAGEMENT_KUBECONFIG")
        endpoint = environment.get("DOCKER_ENDPOINT", "")
        if bool(kubeconfig) != bool(endpoint):
            raise QuickstartError(
                "Set both MANAGEMENT_KUBECONFIG and DOCKER_ENDPOINT to use an existing management cluster, "
                "or neither to create one with kind."
            )
        if endpoint and not re.fullmatch(r"tcp://[^/\s]+:\d+", endpoint):
            raise QuickstartError(
                f"DOCKER_ENDPOINT={endpoint}: must be tcp://HOST:PORT, at an address that pods can reach."
            )
        if kubeconfig and not version:
            raise QuickstartError(
                "With MANAGEMENT_KUBECONFIG, set KUBERNETES_VERSION to a maintained release that is a tag of "
                "kindest/node, in the form v1.MINOR.PATCH."
            )
        socket = environment.get("DOCKER_SOCKET") or "/var/run/docker.sock"
        if not re.fullmatch(r'/[^,"]+', socket):
            raise QuickstartError(
                f"DOCKER_SOCKET={socket}: must be an absolute path without commas or quotes, like /run/docker.sock."
            )
        builder = Builder.from_environment(environment)
        if builder.engine != "docker" and not builder.pushes:
            raise QuickstartError(
                f"ENGINE={builder.engine}: kind loads images only from Docker. Also set REGISTRY=HOST/PATH."
            )
        return cls(
            files=Files.from_environment(environment),
            kubernetes_version=version,
            control_planes=control_planes,
            workers=_count(environment, "WORKER_MACHINE_COUNT"),
            management_kubeconfig=kubeconfig,
            docker_endpoint=endpoint,
            docker_socket=socket,
            clusterctl_config=existing_file(environment, "CLUSTERCTL_CONFIG"),
            builder=builder,
        )


def existing_file(environment: Mapping[str, str], variable: str) -> Path | None:
    """Return the absolute path in a variable, or None if the variable is not set.

    Raises:
        QuickstartError: There is no such file.
    """
    if not (value := environment.get(variable)):
        return None
    path = Path(value).expanduser().resolve()
    if not path.is_file():
        raise QuickstartError(f"{variable}={value}: there is no such file.")
    return path


def _count(environment: Mapping[str, str], variable: str) -> int:
    value = environment.get(variable) or "1"
    if not re.fullmatch(r"[0-9]{1,2}", value):
        raise QuickstartError(f"{variable}={value}: must be a whole number below 100.")
    return int(value)
