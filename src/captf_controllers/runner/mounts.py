"""The mount points in a Job's pod. Each follows from `config`, the mount point of the Job's inputs."""

from __future__ import annotations

from pathlib import Path


def pod_root(config: Path) -> Path:
    """Return the folder that has `captf/config`. It is `/`, unless the pod is a local process."""
    return config.absolute().parent.parent


def credentials_directory(config: Path) -> Path:
    return pod_root(config) / "var/run/captf/credentials"


def volumes_directory(config: Path) -> Path:
    """Return the folder with one mount point for each entry of `jobs.volumes`."""
    return config.absolute().parent / "volumes"
