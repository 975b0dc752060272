"""With real Terraform, a VM's UUID keeps a renamed VM, and spares another VM whose reused ID no Job has missed."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Any

import pytest
from tests.system.hypervisor import PROVIDER
from tests.system.managed_image import MACHINE
from tests.system.vm_image import VmImage, verifying_image

VM = "module.role.proxmox_vm_qemu.this"
MODULE = """
resource "proxmox_vm_qemu" "this" {
  provider = hv
  name     = "web"
  lifecycle { ignore_changes = [name] }
}
"""


def image_in(folder: Path) -> VmImage:
    image = verifying_image(folder, "default")
    (image.module / "vms.tf").write_text(PROVIDER + MODULE)
    return image


@pytest.fixture(scope="module")
def applied(tmp_path_factory: pytest.TempPathFactory) -> VmImage:
    image = image_in(tmp_path_factory.mktemp("applied"))
    assert image.job("apply").exit == 0
    return image


@pytest.fixture
def image(tmp_path: Path, applied: VmImage) -> VmImage:
    image = image_in(tmp_path)
    image.copy_state_of(applied)
    shutil.copy(applied.hypervisor.folder / "100.vm", image.hypervisor.folder)
    return image


def change_name_and_uuid(image: VmImage, name: str = "other") -> None:
    image.hypervisor.edit(100, name=name, smbios=[{"uuid": "0f0e0d0c-0b0a-4908-8706-050403020100"}])


def stored_name(image: VmImage) -> str:
    resources = json.loads(image.state_file.read_bytes())["resources"]
    (vm,) = (one for one in resources if one["type"] == "proxmox_vm_qemu")
    return str(vm["instances"][0]["attributes"]["name"])


def assert_stops_for_the_name(image: VmImage, op: str, **request: Any) -> None:
    held = image.job(op, **request)
    assert '"web" is now "other"' in held.error["tail"]
    assert (held.result["verification"]["stop"], held.result["plan"]) == ("renamed", None)
    assert not any(entry.is_confirmed for entry in image.listed().entries)
    assert (stored_name(image), image.hypervisor.vms()) == ("web", {100: "other"})


@pytest.mark.long
@pytest.mark.parametrize("op", ["refresh", "drift", "plan", "apply"])
def test_another_name_and_uuid_stop_each_job(image: VmImage, op: str) -> None:
    change_name_and_uuid(image)
    assert_stops_for_the_name(image, op)


@pytest.mark.parametrize("can_refresh", [True, pytest.param(False, marks=pytest.mark.long)])
def test_destroy_spares_a_vm_with_another_name_and_uuid(image: VmImage, can_refresh: bool) -> None:
    change_name_and_uuid(image)
    if not can_refresh:
        (image.module / "ip.tf").write_text('output "ip" { value = proxmox_vm_qemu.this.ips[0] }')
        image.hypervisor.edit(100, ips=[])
    assert_stops_for_the_name(image, "destroy")
    destroyed = image.job("destroy", allow_missing=True)
    assert (destroyed.exit, image.hypervisor.vms()) == (0, {100: "other"})
    assert destroyed.result["verification"]["not_found"] == VM


def test_missed_vm_that_returns_with_its_uuid_and_another_name_is_destroyed(image: VmImage) -> None:
    image.hypervisor.inject("web", "denied")
    assert (image.job("refresh").exit, image.missing()) == (0, [VM])
    image.hypervisor.inject("web", None)
    image.hypervisor.edit(100, name="restored")
    assert (image.job("destroy").exit, image.hypervisor.vms()) == (0, {})


@pytest.mark.long
def test_ready_node_does_not_accept_another_name_and_uuid_but_the_old_name_ends_the_stop(
    image: VmImage,
) -> None:
    change_name_and_uuid(image)
    assert_stops_for_the_name(image, "drift", ready=[MACHINE])
    image.hypervisor.edit(100, name="web")
    assert (image.job("drift", ready=[MACHINE]).exit, image.missing()) == (0, [])


@pytest.mark.long
def test_vm_that_is_renamed_after_a_drift_check_has_seen_its_new_uuid_is_destroyed(image: VmImage) -> None:
    change_name_and_uuid(image, "web")
    assert image.job("drift").exit == 0
    image.hypervisor.edit(100, name="other")
    assert (image.job("destroy").exit, image.hypervisor.vms()) == (0, {})
