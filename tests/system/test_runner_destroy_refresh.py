"""A destroy whose usual plan fails erases no foreign volume and forgets no VM, with real Terraform and OpenTofu."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from tests.system.managed_image import MACHINE
from tests.system.vm_image import RETIRED_IMAGE, VmImage

from captf_controllers.localenv.environment import find_runtime
from captf_runtime.testing.programs import require

VM = "module.role.vsphere_virtual_machine.node"
RECORD = "module.role.hv_device.record"
NODE = """
resource "vsphere_virtual_machine" "node" {
  provider = hv
  name     = "node"
  size     = 40
}
locals { address = vsphere_virtual_machine.node.ips[0] }
resource "hv_device" "record" { name = local.address }
output "address" { value = local.address }
"""
# Otherwise the record, whose type is unknown, would count as a VM too.
PROVIDER_ID = 'output "provider_id" { value = "hv://${vsphere_virtual_machine.node.id}" }'


class Machine(VmImage):
    """An applied machine with a VM, to which a storage driver has attached a volume since the last check."""

    def __init__(self, folder: Path, binary: Path) -> None:
        super().__init__(folder, binary)
        (self.module / "node.tf").write_text(NODE)
        (self.module / "override.tf").write_text(PROVIDER_ID)
        self.configure(hypervisor=str(self.hypervisor.folder), names=[])
        assert self.job("apply").exit == 0
        self.volume = self.hypervisor.attach_volume(100)

    def retire_image(self) -> None:
        (self.module / "retired.tf").write_text(RETIRED_IMAGE)


@pytest.fixture(params=["default", pytest.param("tofu", marks=pytest.mark.long)])
def machine(request: pytest.FixtureRequest, tmp_path: Path) -> Machine:
    return Machine(tmp_path, require("tofu") if request.param == "tofu" else find_runtime())


@pytest.mark.parametrize(
    ("change", "is_retired"),
    [
        pytest.param({"size": 80}, False, id="grown disk"),
        pytest.param({}, True, id="retired image"),
        pytest.param({"size": 80, "ips": []}, False, id="grown and powered off", marks=pytest.mark.long),
    ],
)
def test_destroy_stores_the_refresh_of_a_vm_before_it_deletes_the_vm(
    machine: Machine, change: dict[str, Any], is_retired: bool
) -> None:
    machine.hypervisor.edit(100, **change)
    if is_retired:
        machine.retire_image()
    assert machine.job("destroy", noted=[RECORD]).exit == 0
    assert machine.hypervisor.vms() == {}
    assert machine.volume.exists()


def test_destroy_that_cannot_refresh_a_vm_waits_for_a_confirmation(machine: Machine) -> None:
    machine.retire_image()
    name = "data.terraform_remote_state.image.outputs.name"
    (machine.module / "node.tf").write_text(NODE.replace('= "node"', f"= {name}"))
    state = machine.state_file.read_bytes()
    error = machine.job("destroy").error
    assert error["cause"] == "not-refreshed"
    assert error["tail"].startswith(f"cannot refresh {VM}, so the destroy could erase volumes")
    assert "terraform_remote_state.image" in error["tail"]
    assert machine.state_file.read_bytes() == state
    assert machine.volume.exists()

    assert machine.job("destroy", allow_missing=True).exit == 0
    assert machine.hypervisor.vms() == {}


def test_destroy_needs_a_note_for_a_resource_that_it_cannot_refresh(machine: Machine) -> None:
    machine.hypervisor.edit(100, ips=[])
    assert machine.job("destroy").error["tail"].startswith(f"cannot find {RECORD} because the refresh")
    assert machine.listed().unread == (RECORD,)
    assert 100 in machine.hypervisor.vms()

    destroy = machine.job("destroy")
    assert (destroy.exit, destroy.result["verification"]["has_unread"]) == (0, True)
    assert machine.hypervisor.vms() == {}


@pytest.mark.long
def test_rejected_plan_forgets_no_vm_of_a_ready_node(machine: Machine) -> None:
    machine.hypervisor.inject("node", "hidden")
    for minutes in (0, 5):  # The second Job may drop a resource that the first one has listed as missing.
        machine.wait(minutes)
        assert machine.job("destroy", ready=[MACHINE]).error["kind"] == "blocked"
        assert '"vsphere_virtual_machine"' in machine.state_file.read_text()
    assert machine.hypervisor.vms()[100] == "node"


@pytest.mark.long
def test_destroy_deletes_a_resource_of_a_provider_that_the_vm_configures(machine: Machine) -> None:
    (machine.module / "inner.tf").write_text("""
provider "hv" {
  alias  = "inner"
  folder = vsphere_virtual_machine.node.id == "" ? "" : var.hypervisor
}
resource "hv_vm" "inner" {
  provider = hv.inner
  name     = "inner"
}
""")
    assert machine.job("apply").exit == 0
    machine.hypervisor.edit(100, size=80)
    assert machine.job("destroy").exit == 0
    assert machine.hypervisor.vms() == {}
