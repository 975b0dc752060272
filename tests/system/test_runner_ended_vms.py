"""With real Terraform, the runner stops before a plan that ends a VM which it must keep, and before no other."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from tests.support.fake_runtime import RunnerResult
from tests.system.hypervisor import PROVIDER, Hypervisor, write_mirror, write_runtime_without_tls
from tests.system.module_image import ModuleImage, contract_inputs

from captf_controllers.inputs import rendering
from captf_controllers.inputs.contract import MEMBERS_INPUT
from captf_controllers.localenv.environment import find_runtime
from captf_controllers.runner.plan.verification import REQUEST_FILE
from captf_runtime.testing.programs import require

A, B, C = "pool-bbbbb", "pool-ccccc", "pool-ddddd"
MODULE = """
variable "captf_members" {}
variable "os" { default = "debian" }
variable "token" { default = 1 }
resource "terraform_data" "os" { input = var.os }
resource "terraform_data" "token" { input = var.token }
resource "hv_device" "launch_template" {
  name = "template"
  lifecycle { replace_triggered_by = [terraform_data.token] }
}
resource "hv_vm" "member" {
  for_each = var.captf_members
  name     = each.key
  lifecycle { replace_triggered_by = [terraform_data.os] }
}
"""
REMOVED = """
removed {
  from = hv_device.old
  lifecycle { destroy = false }
}
"""


class PoolImage(ModuleImage):
    def __init__(self, folder: Path, binary: Path) -> None:
        super().__init__(folder, "machinepool", binary)
        self.hypervisor = Hypervisor(folder / "hypervisor")
        write_runtime_without_tls(self.runtime, binary)
        write_mirror(folder / "providers")
        self.write_module()

    def write_module(self, more: str = "") -> None:
        (self.module / "vms.tf").write_text(PROVIDER + MODULE + more)

    def apply(self, members: list[str], *flags: str, keep: str = "members", **values: Any) -> RunnerResult:
        """Apply as the manager asks a pool to. By default, the pool has Machines."""
        settings = {"failure_domain": None, "kubernetes_version": None}
        inputs = contract_inputs(self.role) | {MEMBERS_INPUT: dict.fromkeys(members, settings)}
        variables = {"hypervisor": str(self.hypervisor.folder), **values}
        main = json.loads(rendering.render(self.role, inputs, variables).main)
        self.write_root(main | {"terraform": {"backend": self.backend}}, inputs | variables)
        if not self.state_file.exists():
            return self.run("apply", *flags)
        (self.config / REQUEST_FILE).write_text(json.dumps({"keep": keep, "allowMissing": True}))
        return self.run("apply", self.existing_state(), *flags)

    def vms(self) -> set[str]:
        return {*self.hypervisor.vms().values()} - {"template"}


@pytest.fixture(params=["default", pytest.param("tofu", marks=pytest.mark.long)])
def image(request: pytest.FixtureRequest, tmp_path: Path) -> PoolImage:
    return PoolImage(tmp_path, require("tofu") if request.param == "tofu" else find_runtime())


def test_replacement_of_a_member_needs_the_approval_of_its_plan(image: PoolImage) -> None:
    assert image.apply([A, B]).exit == 0
    stopped = image.apply([A, C], os="ubuntu")
    assert (stopped.error["kind"], image.vms()) == ("blocked", {A, B})
    plan = stopped.result["plan"]
    assert plan["vms"] == [f'module.role.hv_vm.member["{A}"] (replace, forced by replace_triggered_by)']
    assert (image.apply([A, C], f"--expect-plan={plan['hash']}", os="ubuntu").exit, image.vms()) == (
        0,
        {A, C},
    )


@pytest.mark.long
def test_scale_in_deletes_no_vm_of_a_renamed_resource(image: PoolImage) -> None:
    assert image.apply([A, B, C]).exit == 0
    assert (image.apply([A, B], keep="remaining").exit, image.vms()) == (0, {A, B})
    (image.module / "vms.tf").write_text(PROVIDER + MODULE.replace('"member"', '"node"'))
    stopped = image.apply([A], keep="remaining")
    assert (stopped.exit != 0, image.vms()) == (True, {A, B})
    assert f'module.role.hv_vm.member["{A}"] (delete)' in stopped.result["plan"]["vms"]


@pytest.mark.long
def test_token_scaling_failed_creation_and_removed_block_need_no_approval(image: PoolImage) -> None:
    image.write_module('resource "hv_device" "old" { name = "old" }')
    image.hypervisor.inject(B, "tainted")
    assert image.apply([A, B]).error["kind"] == "step"
    image.hypervisor.inject(B, None)
    image.write_module(REMOVED)
    assert (image.apply([B, C], token=2).exit, image.vms()) == (0, {B, C, "old"})
