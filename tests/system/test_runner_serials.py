"""With real Terraform, a VM's UUID keeps a renamed VM, and spares another VM whose reused ID no Job has missed."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest
from tests.system.hypervisor import PROVIDER
from tests.system.vm_image import VmImage, extend_request, plan_key, verifying_image

from captf_controllers.runner.plan.missing import ALL_RESOURCES
from captf_controllers.runner.plan.verification_request import REQUEST_FILE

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
    extend_request(image, allowMissing=True)
    credentials = image.run("apply").result["verification"]["credentials"]
    extend_request(image, allowMissing=False, credentials=credentials)
    return image


@pytest.fixture
def image(tmp_path: Path, applied: VmImage) -> VmImage:
    image = image_in(tmp_path)
    shutil.copy(applied.state_file, image.state_file)
    shutil.copy(applied.config / REQUEST_FILE, image.config)
    shutil.copy(applied.hypervisor.folder / "100.vm", image.hypervisor.folder)
    return image


def change_name_and_uuid(image: VmImage, name: str = "other") -> None:
    image.hypervisor.edit(100, name=name, smbios=[{"uuid": "0f0e0d0c-0b0a-4908-8706-050403020100"}])


def stored_name(image: VmImage) -> str:
    resources = json.loads(image.state_file.read_bytes())["resources"]
    (vm,) = (one for one in resources if one["type"] == "proxmox_vm_qemu")
    return str(vm["instances"][0]["attributes"]["name"])


def assert_stops_without_a_miss(image: VmImage, op: str) -> None:
    state = image.state_file.read_bytes()
    held = image.run(op, image.existing_state(), plan_key(image))
    assert '"web" is now "other"' in held.error["tail"]
    assert not held.result["plan"]
    assert held.result["verification"]["blocked"]
    assert held.result["verification"].keys().isdisjoint({"notFound", "losses"})
    assert (image.state_file.read_bytes(), image.hypervisor.vms()) == (state, {100: "other"})


@pytest.mark.long
@pytest.mark.parametrize("op", ["refresh", "drift", "plan", "apply"])
def test_another_name_and_uuid_stop_each_job(image: VmImage, op: str) -> None:
    change_name_and_uuid(image)
    assert_stops_without_a_miss(image, op)


@pytest.mark.parametrize("can_refresh", [True, pytest.param(False, marks=pytest.mark.long)])
def test_destroy_spares_a_vm_with_another_name_and_uuid(image: VmImage, can_refresh: bool) -> None:
    change_name_and_uuid(image)
    if not can_refresh:
        (image.module / "ip.tf").write_text('output "ip" { value = proxmox_vm_qemu.this.ips[0] }')
        image.hypervisor.edit(100, ips=[])
    assert_stops_without_a_miss(image, "destroy")
    extend_request(image, allowMissing=True)
    destroyed = image.run("destroy", image.existing_state())
    assert (destroyed.exit, image.hypervisor.vms()) == (0, {100: "other"})
    assert destroyed.result["verification"]["notFound"] == VM


def test_missed_vm_that_returns_with_its_uuid_and_another_name_is_destroyed(image: VmImage) -> None:
    image.hypervisor.inject("web", "denied")
    assert image.run("refresh", image.existing_state()).exit == 0
    assert image.outputs()["captf_missing"]["addresses"] == [VM]
    image.hypervisor.inject("web", None)
    image.hypervisor.edit(100, name="restored")
    assert (image.run("destroy", image.existing_state()).exit, image.hypervisor.vms()) == (0, {})


@pytest.mark.long
def test_drift_check_stores_the_new_name_once_the_node_has_stayed_ready(image: VmImage) -> None:
    change_name_and_uuid(image)
    extend_request(image, ready=["web"])
    held = image.run("drift", image.existing_state())
    assert "accepts the new name if the Node stays Ready" in held.error["tail"]
    extend_request(image, losses={"nodeStayedReady": [ALL_RESOURCES]})
    assert (image.run("drift", image.existing_state()).exit, stored_name(image)) == (0, "other")


@pytest.mark.long
def test_vm_that_is_renamed_after_a_drift_check_has_seen_its_new_uuid_is_destroyed(image: VmImage) -> None:
    change_name_and_uuid(image, "web")
    assert image.run("drift", image.existing_state()).exit == 0
    image.hypervisor.edit(100, name="other")
    assert (image.run("destroy", image.existing_state()).exit, image.hypervisor.vms()) == (0, {})
