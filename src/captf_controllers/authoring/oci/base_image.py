"""Pulling the base image of `captf module build --base`, and looking up its files."""

from __future__ import annotations

import json
import posixpath
import re
import tarfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.oci.image import OCI, Layout
from captf_controllers.authoring.oci.repository import Repository

_DOCKER_LAYER = "application/vnd.docker.image.rootfs.diff.tar"
_MAX_LINKS = 40
_MAX_FILE_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class BaseImage:
    """One platform of a base image.

    Attributes:
        config: The image configuration.
        layers: The descriptors of the layers.
        archives: The downloaded layers.
        files: For each path, the target of the symbolic link, or "" for other files. None if a layer is compressed
            in a format that Python cannot read, such as zstd.
    """

    reference: str
    config: Mapping[str, Any]
    layers: Sequence[Mapping[str, Any]]
    archives: Sequence[Path]
    files: Mapping[str, str] | None

    def may_contain(self, path: str) -> bool:
        """Return whether an absolute path exists after following symbolic links. True if the files are unknown."""
        return self.files is None or _resolve(self.files, path) in self.files

    def read(self, path: str) -> bytes | None:
        """Return the content of a file, after following symbolic links. A file that does not exist is empty.

        Return None if the files are unknown, or if the path is not a regular file of at most 1 MiB.
        """
        if self.files is None:
            return None
        resolved = _resolve(self.files, path)
        if resolved not in self.files:
            return b""
        for archive in reversed(self.archives):
            with tarfile.open(archive, "r:*") as layer:
                if entry := next((each for each in layer if _path_of(each) == resolved), None):
                    is_readable = entry.isfile() and entry.size <= _MAX_FILE_BYTES
                    content = layer.extractfile(entry) if is_readable else None
                    return content.read() if content else None
        return None


def pull_base(repository: Repository, reference: str, architecture: str, layout: Layout) -> BaseImage:
    """Download the layers for one architecture into a layout.

    Raises:
        AuthoringError: The download failed, or the image is not available for the architecture.
    """
    wanted = {"os": "linux", "architecture": architecture}.items()
    unavailable = AuthoringError(f"The base image {reference} is not available for linux/{architecture}.")
    try:
        manifest = json.loads(repository.manifest(repository.version))
        if "manifests" in manifest:
            matching = [each for each in manifest["manifests"] if wanted <= each.get("platform", {}).items()]
            if not matching:
                raise unavailable
            manifest = json.loads(repository.manifest(_digest(matching[0])))
        config_file = _download(repository, manifest["config"], layout)
        config = json.loads(config_file.read_bytes())
        config_file.unlink()
        if not wanted <= config.items():
            raise unavailable
        archives = [_download(repository, layer, layout) for layer in manifest["layers"]]
        layers = [_as_oci(layer) for layer in manifest["layers"]]
    except (ValueError, KeyError, TypeError):
        raise AuthoringError(
            f"The base image {reference} is not an OCI or Docker v2 container image."
        ) from None
    return BaseImage(reference, config, layers, archives, _list_files(archives))


def _digest(descriptor: Mapping[str, Any]) -> str:
    """Return a descriptor's digest. It is validated because it becomes part of a file name and a URL."""
    if not re.fullmatch(r"sha256:[0-9a-f]{64}", descriptor["digest"]):
        raise ValueError("invalid digest")
    return str(descriptor["digest"])


def _download(repository: Repository, descriptor: Mapping[str, Any], layout: Layout) -> Path:
    target = layout.blob(_digest(descriptor))
    if not target.exists():
        repository.download(descriptor["digest"], descriptor["size"], target)
    return target


def _as_oci(layer: Mapping[str, Any]) -> dict[str, Any]:
    media_type = layer["mediaType"].replace(_DOCKER_LAYER, f"{OCI}layer.v1.tar").replace(".gzip", "+gzip")
    return {"mediaType": media_type, "digest": layer["digest"], "size": layer["size"]}


def _list_files(archives: Sequence[Path]) -> dict[str, str] | None:
    """Merge the entries of the layers, applying their whiteouts."""
    files: dict[str, str] = {}
    for archive in archives:
        try:
            with tarfile.open(archive, "r:*") as layer:
                added = {_path_of(entry): entry.linkname if entry.issym() else "" for entry in layer}
        except tarfile.ReadError:
            return None
        whiteouts = [posixpath.split(path) for path in added if posixpath.basename(path).startswith(".wh.")]
        removed = tuple(
            posixpath.join(directory, "" if name == ".wh..wh..opq" else f"{name[4:]}/")
            for directory, name in whiteouts
        )
        files = {path: link for path, link in files.items() if not f"{path}/".startswith(removed)} | added
    return files


def _path_of(entry: tarfile.TarInfo) -> str:
    return posixpath.normpath(f"/{entry.name}".replace("//", "/"))


def _resolve(files: Mapping[str, str], path: str) -> str | None:
    """Follow the symbolic links in a path. Return None if they are circular."""
    resolved, pending, links = "/", path.split("/"), 0
    while pending and links <= _MAX_LINKS:
        candidate = posixpath.normpath(posixpath.join(resolved, pending.pop(0)))
        if target := files.get(candidate):
            resolved = "/" if target.startswith("/") else resolved
            pending, links = target.split("/") + pending, links + 1
        else:
            resolved = candidate
    return None if pending else resolved
