"""Writing images in the OCI image layout.

The output is reproducible. It depends on file names, contents and the executable bit, but not on timestamps, owners
or the umask.
"""

from __future__ import annotations

import gzip
import hashlib
import io
import json
import shutil
import tarfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from captf_controllers.api.images import split_reference
from captf_controllers.authoring.oci import layer_cache
from captf_controllers.authoring.oci.layer_cache import file_digest
from captf_controllers.authoring.oci.repository import Repository

OCI = "application/vnd.oci.image."
_INDEX, _MANIFEST = f"{OCI}index.v1+json", f"{OCI}manifest.v1+json"

Descriptor = dict[str, Any]


class Layout:
    """A new directory in the OCI image layout."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        (directory / "blobs/sha256").mkdir(parents=True)

    def blob(self, digest: str) -> Path:
        """Return the path of the blob that has this digest."""
        return self.directory / _blob_path(digest)

    def add_image(
        self,
        architecture: str,
        roots: Sequence[Path],
        labels: Mapping[str, str],
        base_config: Mapping[str, Any] = {},
        base_layers: Sequence[Mapping[str, Any]] = (),
    ) -> Descriptor:
        """Add an image with one layer for each root directory, on top of base layers that are already stored.

        The image inherits the base's environment and labels, except CAPTF's own labels.
        """
        layers, diff_ids = zip(*map(self._add_layer, roots), strict=True)
        inherited = base_config.get("config") or {}
        others = {k: v for k, v in (inherited.get("Labels") or {}).items() if not k.startswith("io.captf.")}
        settings = {"User": "65532:65532", "Labels": {**others, **labels}}
        config = self._add_document(
            f"{OCI}config.v1+json",
            os="linux",
            architecture=architecture,
            config=settings | ({"Env": inherited["Env"]} if inherited.get("Env") else {}),
            rootfs={
                "type": "layers",
                "diff_ids": [*base_config.get("rootfs", {}).get("diff_ids", ()), *diff_ids],
            },
        )
        manifest = self._add_document(
            _MANIFEST, schemaVersion=2, mediaType=_MANIFEST, config=config, layers=[*base_layers, *layers]
        )
        return manifest | {"platform": {"os": "linux", "architecture": architecture}}

    def tag(self, images: Sequence[Descriptor], reference: str) -> Descriptor:
        """Complete the layout, and return the descriptor of the only image or of an index of several."""
        host, repository, tag = split_reference(reference)
        name = f"{host}/{repository}:{tag}"
        if len(images) == 1:
            top = dict(images[0])
            manifest = self._read(top)
            layers = [_blob_path(layer["digest"]) for layer in manifest["layers"]]
            # `docker load` reads this file.
            entry = {"Config": _blob_path(manifest["config"]["digest"]), "RepoTags": [name], "Layers": layers}
            (self.directory / "manifest.json").write_text(json.dumps([entry]))
        else:
            top = self._add_document(_INDEX, schemaVersion=2, mediaType=_INDEX, manifests=images)
        top["annotations"] = {"org.opencontainers.image.ref.name": tag, "io.containerd.image.name": name}
        index = {"schemaVersion": 2, "mediaType": _INDEX, "manifests": [top]}
        (self.directory / "index.json").write_text(json.dumps(index))
        (self.directory / "oci-layout").write_text(json.dumps({"imageLayoutVersion": "1.0.0"}))
        return top

    def push(self, descriptor: Descriptor, repository: Repository, version: str) -> None:
        """Push an image or index under a tag or digest. The manifest goes last, so a failed push changes no tag."""
        document = self._read(descriptor)
        if descriptor["mediaType"] == _INDEX:
            for image in document["manifests"]:
                self.push(image, repository, image["digest"])
        else:
            for blob in (document["config"], *document["layers"]):
                repository.upload(blob["digest"], self.blob(blob["digest"]))
        repository.put_manifest(
            version, descriptor["mediaType"], self.blob(descriptor["digest"]).read_bytes()
        )

    def save(self, output: Path) -> None:
        """Copy the layout to a directory, or to an archive if the name ends in `.tar`."""
        if output.suffix == ".tar":
            output.parent.mkdir(parents=True, exist_ok=True)
            with output.open("wb") as file:
                _write_archive(self.directory, file)
        else:
            # A multi-platform image would not overwrite it.
            (output / "manifest.json").unlink(missing_ok=True)
            shutil.copytree(self.directory, output, dirs_exist_ok=True)

    def _read(self, descriptor: Descriptor) -> Any:
        return json.loads(self.blob(descriptor["digest"]).read_bytes())

    def _add_layer(self, root: Path) -> tuple[Descriptor, str]:
        """Store a directory as a layer, and return its descriptor and the digest of the uncompressed archive."""
        draft = self.directory / "draft"
        uncompressed = _HashingWriter()
        _write_archive(root, uncompressed)
        diff_id = f"sha256:{uncompressed.hash.hexdigest()}"
        digest = layer_cache.restore(diff_id, draft)
        if digest is None:
            with draft.open("wb") as file, gzip.GzipFile("", "wb", 6, file, 0) as packed:
                _write_archive(root, packed)
            digest = file_digest(draft)
            layer_cache.save(diff_id, digest, draft)
        return self._store(draft, digest, f"{OCI}layer.v1.tar+gzip"), diff_id

    def _add_document(self, media_type: str, **document: Any) -> Descriptor:
        draft = self.directory / "draft"
        draft.write_text(json.dumps(document))
        return self._store(draft, file_digest(draft), media_type)

    def _store(self, draft: Path, digest: str, media_type: str) -> Descriptor:
        size = draft.stat().st_size
        draft.replace(self.blob(digest))
        return {"mediaType": media_type, "digest": digest, "size": size}


class _HashingWriter(io.BufferedIOBase):
    """A file that keeps only the SHA-256 of the written data."""

    def __init__(self) -> None:
        self.hash = hashlib.sha256()
        self._size = 0

    def write(self, data: Any, /) -> int:
        self.hash.update(data)
        self._size += len(data)
        return len(data)

    def tell(self) -> int:
        return self._size


def _write_archive(directory: Path, target: io.BufferedIOBase) -> None:
    """Write the contents of a directory as a tar archive that every user can read."""

    def normalize(found: tarfile.TarInfo) -> tarfile.TarInfo:
        entry = tarfile.TarInfo(found.name)
        entry.type, entry.size, entry.mode = found.type, found.size, 0o755 if found.mode & 0o100 else 0o644
        return entry

    with tarfile.TarFile(fileobj=target, mode="w", copybufsize=1 << 20) as archive:
        for path in sorted(directory.iterdir()):
            archive.add(path, path.name, filter=normalize)


def _blob_path(digest: str) -> str:
    return f"blobs/{digest.replace(':', '/')}"
