"""Rebuilds earlier releases from their commits."""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest
from tests.e2e.cluster import run
from tests.e2e.images import build, build_all
from tests.support.paths import REPOSITORY

#: The commit of each release. The upgrade scenario starts from every one of them.
RELEASES = {
    "v0.1.0": "378c57f567e5ac62f0ee3d00f2151dc7348f5286",
    "v0.2.0": "6a8d55282f47da25c96c329078961b07d4d5f8a0",
    "v0.3.0": "9b641bac6192c23cf5010b5d1ef7068bffd60800",
}


def rebuild(version: str, folder: Path) -> Path:
    """Build a release's image from its commit, and return the folder with the files that clusterctl reads."""
    source = folder / version
    shutil.rmtree(source, ignore_errors=True)
    _check_out(RELEASES[version], source)
    image = build(source, "captf-manager")
    if version != "v0.1.0":
        run("make", "--directory", source, "release", f"VERSION={version}", f"IMAGE={image}")
        return source / "dist" / "infrastructure-terraform" / version
    # v0.1.0 had no `make release`. Its users rendered the manifest and set the image themselves.
    components = run("kubectl", "kustomize", source / "config" / "default")
    assert "captf-manager:v0.1.0" in components
    written = components.replace("captf-manager:v0.1.0", image)
    (source / "infrastructure-components.yaml").write_text(written)
    return source


def _check_out(commit: str, folder: Path) -> None:
    git = ["git", "-C", str(REPOSITORY)]
    done = subprocess.run([*git, "archive", commit], capture_output=True, check=False)
    if done.returncode:
        why = done.stderr.decode(errors="replace").strip()
        pytest.fail(
            f"the release's commit {commit} is not in this clone; get it with "
            f"`git fetch --unshallow --tags`\n{why}",
            pytrace=False,
        )
    folder.mkdir(parents=True)
    # Debian 12 has Python 3.11.2, whose tarfile module has no extraction filters.
    subprocess.run(["tar", "-xf", "-"], cwd=folder, input=done.stdout, check=True)


if __name__ == "__main__":
    # CI runs this in the background, so that the scenarios do not have to wait for the builds.
    build_all()
    with tempfile.TemporaryDirectory() as scratch:
        for release in RELEASES:
            rebuild(release, Path(scratch))
