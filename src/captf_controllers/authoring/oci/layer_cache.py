"""A cache of compressed image layers, so that a build does not compress an unchanged runtime or provider again.

A file is named after the digests of the uncompressed and the compressed layer, so a damaged file is never used. The
cache is optional: a build gives the same image if it cannot be read or written.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import uuid
import zlib
from contextlib import suppress
from pathlib import Path

#: Smaller layers are compressed quickly, and are not cached.
MIN_LAYER_BYTES = 1 << 20
#: Above this total size, the least recently used layers are deleted.
MAX_CACHE_BYTES = 2 << 30


def file_digest(path: Path) -> str:
    """Return the digest of a file as `sha256:HEX`."""
    with path.open("rb") as file:
        return f"sha256:{hashlib.file_digest(file, 'sha256').hexdigest()}"


def restore(diff_id: str, target: Path) -> str | None:
    """Copy the layer with this uncompressed digest to `target` and return its digest, or None if it is not cached."""
    with suppress(OSError, RuntimeError):  # RuntimeError: the user has no home directory.
        for cached in _directory().glob(_name(diff_id, "*")):
            digest = file_digest(shutil.copyfile(cached, target))
            if cached.name == _name(diff_id, digest):
                os.utime(cached)
                return digest
    return None


def save(diff_id: str, digest: str, layer: Path) -> None:
    """Add a compressed layer to the cache. Concurrent builds may call this."""
    if layer.stat().st_size < MIN_LAYER_BYTES:
        return
    with suppress(OSError, RuntimeError):
        directory = _directory()
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        draft = directory / f"draft-{uuid.uuid4()}"
        try:
            shutil.copyfile(layer, draft).replace(directory / _name(diff_id, digest))
        finally:
            draft.unlink(missing_ok=True)
        total = 0
        for cached in sorted(directory.iterdir(), key=os.path.getmtime, reverse=True):
            total += cached.stat().st_size
            if total > MAX_CACHE_BYTES:
                cached.unlink()


def _directory() -> Path:
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "captf", "layers")


def _name(diff_id: str, digest: str) -> str:
    # Another zlib may compress differently, and the cache must not change the digest of an image.
    return f"{diff_id}-{zlib.ZLIB_RUNTIME_VERSION}-{digest}".replace("sha256:", "")
