"""The Proxmox modules with the real provider, against a simulator. `make proxmox` runs these tests.

They download the provider from the registry, unless `CAPTF_PROVIDER_MIRROR` names a provider mirror.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.proxmox.simulator import Simulator, running_simulator


@pytest.fixture(scope="session", autouse=True)
def mirror() -> Path | None:
    folder = os.environ.get("CAPTF_PROVIDER_MIRROR")
    if folder and Path(folder, "registry.terraform.io/bpg/proxmox").is_dir():
        return Path(folder).absolute()
    if folder or os.environ.get("CI"):
        pytest.skip("CAPTF_PROVIDER_MIRROR does not have bpg/proxmox. Unset it and CI to use the registry.")
    return None


@pytest.fixture
def proxmox(tmp_path: Path) -> Iterator[Simulator]:
    with running_simulator(tmp_path / "proxmox") as simulator:
        yield simulator
