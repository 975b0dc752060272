"""With real Terraform and OpenTofu, an apply leaves running members out, and ends only what an approval lists.

No documentation promises how either program treats the targets of the second plan, so each test runs with both.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from tests.system.pool_image import MEMBERS, A, B, C, D, PoolImage

from captf_controllers.localenv.environment import find_runtime
from captf_controllers.runner.plan.summary import MISSING_OUTPUT
from captf_runtime.testing.programs import require

#: Each member has a resource of an unknown type in a child module. A shared resource depends on all of them.
NESTED = """
module "member" {
  source   = "./member"
  for_each = var.captf_members
  name     = "${each.key}${var.suffix}"
}
resource "terraform_data" "inventory" { input = [for member in module.member : member.name] }
"""
NESTED_MEMBER = """
terraform {
  required_providers {
    hv = { source = "example.com/test/hv" }
  }
}
variable "name" {}
resource "hv_device" "box" { name = var.name }
output "name" { value = hv_device.box.name }
"""
SHARED = """
resource "hv_device" "%s" {
  name = "%s"
  lifecycle { replace_triggered_by = [terraform_data.os] }
}
"""
REMOVED = """
removed {
  from = hv_device.old
  lifecycle { destroy = false }
}
"""
MOVED = """
moved {
  from = hv_vm.member
  to   = hv_vm.node
}
"""


@pytest.fixture(params=["default", pytest.param("tofu", marks=pytest.mark.long)])
def image(request: pytest.FixtureRequest, tmp_path: Path) -> PoolImage:
    return PoolImage(tmp_path, require("tofu") if request.param == "tofu" else find_runtime())


def test_new_values_reach_only_new_members(image: PoolImage) -> None:
    image.override_output("provider_id_list", '[for vm in hv_vm.member : "hv://${vm.name}"]')
    image.override_output("replicas", "length(var.captf_members)")
    assert image.apply([A, B]).exit == 0
    image.mark()
    applied = image.apply([A, C, D], os="ubuntu", suffix="-new", token=2)
    assert (applied.exit, image.vms(), image.marked()) == (0, {A, f"{C}-new", f"{D}-new"}, {A})
    omitted = f'module.role.hv_vm.member["{A}"] (replace, forced by replace_triggered_by)'
    assert applied.result["omitted"] == omitted
    assert image.outputs()["provider_id_list"] == [f"hv://{A}", f"hv://{C}-new", f"hv://{D}-new"]
    assert image.outputs()["replicas"] == 3


@pytest.mark.long
def test_dependency_drags_no_update_of_an_unknown_type_into_the_second_plan(image: PoolImage) -> None:
    (image.module / "member").mkdir()
    (image.module / "member" / "main.tf").write_text(NESTED_MEMBER)
    image.write_module(members=NESTED)
    assert image.apply([A]).exit == 0
    assert (image.apply([A, B], suffix="-new").exit, image.vms()) == (0, {A, f"{B}-new"})
    checked = image.apply([A, B], op="drift", suffix="-new")
    assert A in checked.result["omitted"]
    assert not checked.result["drift"]["detected"], checked.result["drift"]


@pytest.mark.long
def test_member_that_is_left_out_gets_its_new_address_in_the_state(image: PoolImage) -> None:
    assert image.apply([A]).exit == 0
    image.mark()
    image.write_module(MOVED, members=MEMBERS.replace('"member"', '"node"'))
    assert (image.apply([A, B], os="ubuntu").exit, image.vms(), image.marked()) == (0, {A, B}, {A})
    blocks = json.loads(image.state_file.read_text())["resources"]
    assert [block["name"] for block in blocks if block["type"] == "hv_vm"] == ["node"]


@pytest.mark.long
def test_only_an_edit_updates_a_pool_without_machines_in_place(image: PoolImage) -> None:
    del image.request["member_prefix"]
    assert image.apply([A]).exit == 0
    assert (image.apply([A], keep="existing", suffix="-new").exit, image.vms()) == (0, {A})
    assert (image.apply([A], keep="edited", suffix="-new").exit, image.vms()) == (0, {f"{A}-new"})
    assert image.apply([A], keep="edited", os="ubuntu").error["kind"] == "blocked"


@pytest.mark.long
def test_approval_survives_a_token_and_covers_only_the_listed_resources(image: PoolImage) -> None:
    image.write_module(SHARED % ("gateway", "gateway") + 'resource "hv_device" "router" { name = "router" }')
    assert image.apply([A]).exit == 0
    image.mark()
    plan = image.apply([A], os="ubuntu").result["plan"]
    assert plan["vms"] == ["module.role.hv_device.gateway (replace, forced by replace_triggered_by)"]
    approval = f"--expect-plan={plan['hash']}"

    image.write_module(SHARED % ("gateway", "gateway") + SHARED % ("router", "router"))
    stopped = image.apply([A], approval, os="ubuntu")
    assert (stopped.error["kind"], image.marked()) == ("blocked", {A, "gateway", "router"})

    image.write_module(SHARED % ("gateway", "gateway") + 'resource "hv_device" "router" { name = "router" }')
    assert (image.apply([A], approval, os="ubuntu", token=2).exit, image.marked()) == (0, {A, "router"})


@pytest.mark.long
def test_first_miss_offers_no_plan_and_the_retry_removes_the_vanished_member(image: PoolImage) -> None:
    assert image.apply([A, B]).exit == 0
    image.hypervisor.delete(image.id_of(B))
    image.request |= {"ready": [A], "in_use": [A]}
    stopped = image.apply([A], suffix="-new")
    assert (stopped.result["verification"]["stop"], stopped.result["plan"]) == ("missing", None)
    assert image.missing() == [f'module.role.hv_vm.member["{B}"]']

    image.wait(minutes=3)
    assert (image.apply([A], suffix="-new").exit, image.vms()) == (0, {A})
    assert B not in image.state_file.read_text()
    assert MISSING_OUTPUT not in image.outputs()


@pytest.mark.long
def test_missing_vm_that_may_be_in_use_is_not_created_again(image: PoolImage) -> None:
    image.hypervisor.inject(A, "tainted")
    assert image.apply([A]).error["kind"] == "step"
    image.hypervisor.inject(A, None)
    image.hypervisor.delete(image.id_of(A))
    image.request["in_use"] = [A]
    for minutes in (0, 60):
        image.wait(minutes)
        stopped = image.apply([A])
        assert (stopped.result["verification"]["stop"], stopped.result["plan"]) == ("missing", None)
    assert image.vms() == set()
    image.request["in_use"] = []
    assert (image.apply([A]).exit, image.vms()) == (0, {A})
    assert MISSING_OUTPUT not in image.outputs()


@pytest.mark.long
def test_scale_in_deletes_no_vm_of_a_renamed_resource(image: PoolImage) -> None:
    assert image.apply([A, B, C]).exit == 0
    assert (image.apply([A, B], keep="remaining").exit, image.vms()) == (0, {A, B})
    image.write_module(members=MEMBERS.replace('"member"', '"node"'))
    stopped = image.apply([A], keep="remaining")
    assert (stopped.exit != 0, image.vms()) == (True, {A, B})
    assert f'module.role.hv_vm.member["{A}"] (delete)' in stopped.result["plan"]["vms"]


@pytest.mark.long
def test_token_scaling_and_failed_creation_need_no_approval_but_a_removed_block_does(
    image: PoolImage,
) -> None:
    image.write_module('resource "hv_device" "old" { name = "old" }')
    image.hypervisor.inject(B, "tainted")
    assert image.apply([A, B]).error["kind"] == "step"
    image.hypervisor.inject(B, None)
    assert (image.apply([B, C], token=2).exit, image.vms()) == (0, {B, C, "old"})
    image.write_module(REMOVED)
    assert image.apply([B, C], token=2).result["plan"]["vms"] == ["module.role.hv_device.old (forget)"]
