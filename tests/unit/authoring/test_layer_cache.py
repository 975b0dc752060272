"""The cache of compressed layers."""

from __future__ import annotations

import os
import random
from collections.abc import Callable
from pathlib import Path
from tempfile import mkdtemp

import pytest
from tests.support.modules import write_files

from captf_controllers.authoring.oci import layer_cache
from captf_controllers.authoring.oci.image import Layout

Build = Callable[[str], dict[str, bytes]]


@pytest.fixture
def build(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Build:
    """Build an image whose only layer has 1 MiB of data from a seed, and return its blobs."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))

    def build(seed: str) -> dict[str, bytes]:
        root = write_files(tmp_path / "root", {"provider": random.Random(seed).randbytes(1 << 20)})
        layout = Layout(Path(mkdtemp(dir=tmp_path)))
        layout.add_image("amd64", [root], {})
        return {blob.name: blob.read_bytes() for blob in layout.directory.glob("blobs/*/*")}

    return build


def test_unchanged_layer_is_not_compressed_again(build: Build, monkeypatch: pytest.MonkeyPatch) -> None:
    first = build("a")
    assert build("b") != first
    monkeypatch.delattr("gzip.GzipFile")
    assert build("a") == first


def test_damaged_or_unwritable_cache_gives_the_same_image(
    build: Build, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = build("a")
    (cached,) = tmp_path.glob("captf/layers/*")
    cached.write_bytes(b"damaged")
    assert build("a") == first
    monkeypatch.setenv("XDG_CACHE_HOME", str(cached))
    assert build("a") == first


def test_least_recently_used_layer_is_deleted(
    build: Build, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(layer_cache, "MAX_CACHE_BYTES", 3 << 20)
    build("a")
    (reused,) = tmp_path.glob("captf/layers/*")
    build("b")
    (unused,) = set(tmp_path.glob("captf/layers/*")) - {reused}
    os.utime(reused, (1, 1))
    os.utime(unused, (2, 2))
    build("a")
    build("c")
    assert (reused.exists(), unused.exists()) == (True, False)
