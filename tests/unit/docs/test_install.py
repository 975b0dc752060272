"""The commands of docs/install.md configure clusterctl only with files that the release's checksums cover.

Shell functions stand in for `gh` and `cosign`, so no signature is checked here.
"""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
import yaml
from tests.support.paths import REPOSITORY
from tests.support.runbooks import runbooks_of

IMAGE = "ghcr.io/owner/captf-manager:v1.2.3"
PUBLISH = f"""
mkdir published && cd published
echo '        image: {IMAGE}' >infrastructure-components.yaml
touch metadata.yaml clusterclass-terraform-vms.yaml captf-1.2.3-py3-none-any.whl restore-control-plane
sha256sum -- * >checksums.txt
touch checksums.txt.sigstore.json
cd ..
repository=Owner/captf version=v1.2.3
gh() {{ mkdir -p "$release" && cp published/* "$release"; }}
cosign() {{ echo "$@" >>cosign.log; [ "$1" != "$rejected" ]; }}
"""


def download(folder: Path, fault: str = "") -> str:
    commands = runbooks_of(REPOSITORY / "docs/install.md")["download"]
    script = f"{PUBLISH}{fault}\n{commands}"
    return subprocess.run(
        ["bash", "-c", script], cwd=folder, capture_output=True, text=True, check=False
    ).stdout


def test_intact_release_is_configured(tmp_path: Path) -> None:
    folder = tmp_path / "with space"
    folder.mkdir()
    assert download(folder) == "Verified v1.2.3\n"
    (provider,) = yaml.safe_load((folder / "dist/clusterctl.yaml").read_text())["providers"]
    assert provider["url"] == f"{folder}/dist/infrastructure-terraform/v1.2.3/infrastructure-components.yaml"
    assert (folder / "dist/clusterclass-terraform-vms.yaml").exists()
    files, image = (folder / "cosign.log").read_text().splitlines()
    assert image.endswith(f" {IMAGE}")
    workflow = ".github/workflows/release.yaml"
    assert (REPOSITORY / workflow).exists()
    for arguments in (files, image):
        assert (
            f"--certificate-identity https://github.com/Owner/captf/{workflow}@refs/tags/v1.2.3 " in arguments
        )


def test_release_without_the_recovery_script_is_configured(tmp_path: Path) -> None:
    earlier = "(cd published && rm restore-control-plane && sha256sum -- *.yaml *.whl >checksums.txt)"
    assert download(tmp_path, earlier) == "Verified v1.2.3\n"


@pytest.mark.parametrize(
    "fault",
    [
        "rejected=verify-blob",
        "rejected=verify",
        "echo changed >published/metadata.yaml",
        "echo changed >published/restore-control-plane",
        "rm published/metadata.yaml",
        "touch published/cluster-template-added.yaml",
    ],
)
def test_altered_release_is_not_configured(fault: str, tmp_path: Path) -> None:
    assert "Verified" not in download(tmp_path, fault)
    assert list(tmp_path.glob("dist/*.yaml")) == []
