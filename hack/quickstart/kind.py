"""A management cluster that kind runs on Docker."""

from __future__ import annotations

from pathlib import Path

from hack.commands import run
from hack.quickstart.settings import CGROUP_V1_VERSION


class Kind:
    """One kind cluster. Every method can be repeated."""

    def __init__(self, name: str, kubeconfig: Path) -> None:
        self.name = name
        self._kubeconfig = kubeconfig
        # Without --kubeconfig, kind changes the current context of the user.
        self._options = ("--name", name, "--kubeconfig", kubeconfig)

    def exists(self) -> bool:
        """Return whether the cluster exists."""
        return self.name in _kind("get", "clusters").split()

    def create(self) -> None:
        """Create the cluster unless it exists, and write its kubeconfig."""
        self._kubeconfig.parent.mkdir(parents=True, exist_ok=True)
        if self.exists():
            _kind("export", "kubeconfig", *self._options)
        else:
            _kind("create", "cluster", "--wait=5m", *_image_options(), *self._options)

    def kubernetes_version(self) -> str:
        """Return the tag of the cluster's node image. For a new cluster, it is the default of the installed kind."""
        image = run("docker", "inspect", "--format={{.Config.Image}}", f"{self.name}-control-plane")
        return image.strip().partition("@")[0].rpartition(":")[2]

    def delete(self) -> None:
        """Delete the cluster."""
        _kind("delete", "cluster", *self._options)


def _kind(*arguments: str | Path) -> str:
    return run("kind", *arguments, environment={"KIND_EXPERIMENTAL_PROVIDER": "docker"}, timeout=1800)


def _image_options() -> list[str]:
    """Return the options that replace kind's default image, whose kubelet does not start with cgroup v1."""
    is_supported = run("docker", "info", "--format={{.CgroupVersion}}").strip() != "1"
    return [] if is_supported else [f"--image=kindest/node:{CGROUP_V1_VERSION}"]
