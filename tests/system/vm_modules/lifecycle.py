"""The tests of a machine's life that run with the stand-in and with each real provider.

The importing module defines the fixture `platform`.
"""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.support.releases import RELEASES, check_out
from tests.system.module_image import EXAMPLES
from tests.system.vm_modules.platforms import Machine, Platform

ADDRESS = {"address": "192.0.2.10", "prefix": 24, "gateway": "192.0.2.1"}


@pytest.mark.long
def test_vm_gets_its_data_disks_has_no_drift_and_leaves_nothing(platform: Platform, tmp_path: Path) -> None:
    machine = Machine(tmp_path / "image", platform)
    machine.configure(data_disks_gib=[2, 1], captf_addresses=[ADDRESS])
    machine.run("apply")
    assert platform.disks_gib() == [20, 2, 1]

    machine.assert_no_drift()
    outputs = machine.image.outputs()
    assert outputs["provider_id"] == "captf://web"
    assert [each["address"] for each in outputs["addresses"]] == ["192.0.2.10", "web"]
    assert (outputs["health"]["state"], outputs["health"]["healthy"]) == ("running", True)

    machine.run("destroy")
    assert platform.resources() == []


@pytest.mark.long
def test_vm_of_the_last_release_has_no_drift_and_is_terminated_once_it_is_deleted(
    platform: Platform, tmp_path: Path
) -> None:
    machine = Machine(tmp_path / "image", platform)
    release = check_out(list(RELEASES)[-1], tmp_path / "release", f"examples/modules/{platform.name}")
    machine.use_modules(release / "examples/modules")
    machine.run("apply")
    machine.use_modules(EXAMPLES)
    machine.assert_no_drift()

    platform.remove_vm()
    assert machine.health() == ("terminated", False)
    assert machine.image.outputs().get("provider_id") is None
    machine.run("destroy")
    assert platform.resources() == []
