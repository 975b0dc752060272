"""Simulates a container's file system with a directory.

An unprivileged process cannot change its root directory. Each container therefore gets a directory that represents
`/`, and absolute paths in its command, arguments and environment are rewritten to point into that directory. Paths
that are hard-coded in a program are not rewritten.

Mounts are real directories, so relative paths between mounts and the image (`../../module`) work. A shared volume is
stored in the root of the first container that mounts it, with regular containers before init containers. The other
containers get a symbolic link.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

from captf_runtime.objects import Object
from captf_runtime.testing.kubelet.images import Image
from captf_runtime.testing.kubelet.launcher import shebang

# Matches the paths in `--config=/etc/app`, `/a:/b` and `["/a"]`, but not text that starts with two slashes.
_PATH = re.compile(r"(?:(?<=[\s=:,;\"'(\[{])|^)/(?!/)[^\s=:,;\"'()\[\]{}]*")
_MACHINE_DIRECTORIES = frozenset({"/dev", "/proc", "/sys"})


@dataclass(frozen=True, slots=True)
class Mount:
    """A volume mount: the path at which a volume, or a subpath of it, appears in a container."""

    path: str
    volume: str
    sub_path: str = ""


def _normal(path: str) -> str:
    # PurePosixPath would keep "..". Mount paths are normalized lexically.
    return os.path.normpath("/" + path.lstrip("/"))


def mounts_of(container: Object) -> list[Mount]:
    """Return the mounts of a container, outer paths before inner ones."""
    mounts = [
        Mount(_normal(mount.get("mountPath", "/")), mount.get("name", ""), mount.get("subPath", ""))
        for mount in container.get("volumeMounts") or ()
    ]
    return sorted(mounts, key=lambda mount: mount.path)


def local_path(root: Path, path: str) -> Path:
    """Return the local path under `root` for an absolute container path."""
    return root / _normal(path).lstrip("/")


def place_volumes(
    volumes: Iterable[str], containers: Iterable[Object], roots: Mapping[str, Path], spare: Path
) -> dict[str, Path]:
    """Choose the directory of each volume.

    Args:
        volumes: The names of the pod's volumes.
        containers: The containers. The first one that mounts a volume gets the real directory.
        roots: The root directory of each container, by name.
        spare: The parent directory for volumes that no container mounts in full.
    """
    places: dict[str, Path] = {}
    for container in containers:
        for mount in mounts_of(container):
            if not mount.sub_path and mount.path != "/":
                places.setdefault(mount.volume, local_path(roots[container["name"]], mount.path))
    for volume in volumes:
        places.setdefault(volume, spare / volume)
    return places


@dataclass(frozen=True, slots=True)
class ContainerPaths:
    """Rewrites the container paths in a string to local paths.

    Args:
        root: The directory that represents `/`.
        mounted: The mount paths and special files. They and all paths under them are always rewritten.
    """

    root: Path
    mounted: frozenset[str]

    def translate(self, text: str) -> str:
        """Rewrite each absolute container path in `text`. Host paths such as `/usr/bin/env` are unchanged.

        A path is a container path if it is mounted, or if it or its parent directory exists in the container's root.
        The parent rule prevents a host file from replacing a file that the image lacks.
        """
        return _PATH.sub(lambda match: self._translate_path(match.group()), text)

    def _translate_path(self, path: str) -> str:
        normal = _normal(path)
        if not self._belongs(normal):
            return path
        local = str(local_path(self.root, normal))
        return local + "/" if path.endswith("/") and normal != "/" else local

    def _belongs(self, path: str) -> bool:
        if _is_below(path, self.mounted):
            return True
        if path == "/" or _is_below(path, _MACHINE_DIRECTORIES):
            return False
        local = local_path(self.root, path)
        return os.path.lexists(local) or (local.parent != self.root and local.parent.is_dir())


def build_root(root: Path, image: Image, mounts: Iterable[Mount], places: Mapping[str, Path]) -> None:
    """Populate a container's root with its mounts, the image's executables and links to the image's files.

    Raises:
        OSError: The image directory cannot be read, or the root cannot be written.
    """
    mounted = list(mounts)
    root.mkdir(parents=True, exist_ok=True)
    for mount in mounted:
        _mount(local_path(root, mount.path), mount, places[mount.volume])
    shadowed = frozenset(mount.path for mount in mounted)
    for path, arguments in image.executables.items():
        if not _is_below(path, shadowed):
            _write_launcher(local_path(root, path), arguments)
    if image.root is not None:
        _link_tree(image.root, root, image.root.resolve(), root, "/", shadowed)


def _is_below(path: str, directories: frozenset[str]) -> bool:
    normal = _normal(path)
    return normal in directories or any(str(p) in directories for p in PurePosixPath(normal).parents)


def _mount(local: Path, mount: Mount, place: Path) -> None:
    target = place / mount.sub_path if mount.sub_path else place
    if local == target:
        local.mkdir(parents=True, exist_ok=True)
        return
    if not target.exists():
        target.mkdir(parents=True)
    local.parent.mkdir(parents=True, exist_ok=True)
    if not os.path.lexists(local):
        local.symlink_to(target)


def _write_launcher(local: Path, arguments: Iterable[str]) -> None:
    local.parent.mkdir(parents=True, exist_ok=True)
    local.write_text(f'{shebang()}exec {shlex.join(arguments)} "$@"\n', encoding="utf-8")
    local.chmod(0o755)


def _link_tree(
    source: Path, target: Path, image_root: Path, root: Path, path: str, shadowed: frozenset[str]
) -> None:
    """Mirror `source` under `target` with real directories and linked files, so new files stay out of the image."""
    with os.scandir(source) as entries:
        for entry in sorted(entries, key=lambda found: found.name):
            inner = f"{path.rstrip('/')}/{entry.name}"
            if inner in shadowed:
                continue
            local = target / entry.name
            if entry.is_symlink():
                if not os.path.lexists(local):
                    local.symlink_to(_link_target(os.readlink(entry.path), image_root, root))
            elif entry.is_dir():
                local.mkdir(exist_ok=True)
                _link_tree(Path(entry.path), local, image_root, root, inner, shadowed)
            elif not os.path.lexists(local):
                local.symlink_to(os.path.abspath(entry.path))


def _link_target(text: str, image_root: Path, root: Path) -> str:
    if text.startswith("/") and os.path.lexists(local_path(image_root, text)):
        return str(local_path(root, text))
    return text
