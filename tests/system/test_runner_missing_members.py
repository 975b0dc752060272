"""No Job of a pool creates a missing member again or erases its disk, with real Terraform and OpenTofu."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
from tests.system.pool_image import MEMBERS, A, B, C, D, PoolImage
from tests.system.vm_image import RETIRED_IMAGE

from captf_controllers.localenv.environment import find_runtime
from captf_controllers.runner.plan.refresh_result import addresses_in
from captf_controllers.runner.plan.summary import MISSING_OUTPUT
from captf_runtime.testing.programs import require

#: Each member has a data disk, and a shared resource refers to every VM.
DISKS_AND_BALANCER = """
resource "hv_disk" "data" {
  for_each = var.captf_members
  name     = "disk-${hv_vm.member[each.key].name}"
}
resource "hv_device" "balancer" { name = join(",", concat(["balancer"], [for vm in hv_vm.member : vm.id])) }
"""
#: The refresh of a VM waits for a data source, so it does not run once that fails.
BEHIND_LOOKUP = MEMBERS.replace("var.suffix", "data.terraform_remote_state.image.outputs.suffix")


def vm(member: str) -> str:
    return f'module.role.hv_vm.member["{member}"]'


def pool_in(folder: Path, runtime: str) -> PoolImage:
    pool = PoolImage(folder, require("tofu") if runtime == "tofu" else find_runtime())
    pool.write_module(DISKS_AND_BALANCER)
    pool.override_output("provider_id_list", '[for vm in hv_vm.member : "hv://${vm.id}"]')
    return pool


@pytest.fixture(scope="module", params=["default", pytest.param("tofu", marks=pytest.mark.long)])
def runtime(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory, runtime: str) -> PoolImage:
    pool = pool_in(tmp_path_factory.mktemp("original"), runtime)
    assert pool.apply([A, B, C]).exit == 0
    pool.mark()
    return pool


@pytest.fixture
def pool(tmp_path: Path, runtime: str, original: PoolImage) -> PoolImage:
    """A pool of three members that does not find the VM of the first one."""
    pool = pool_in(tmp_path, runtime)
    pool.copy_state_of(original)
    shutil.copytree(original.hypervisor.folder, pool.hypervisor.folder, dirs_exist_ok=True)
    pool.hypervisor.inject(A, "denied")
    pool.request |= {"in_use": [A, B, C], "ready": [B, C]}
    return pool


def with_disks(*members: str) -> set[str]:
    return {*members, *(f"disk-{name}" for name in members)}


def members_of(names: set[str]) -> set[str]:
    return {name for name in names if not name.startswith("balancer")}


def test_member_stays_with_its_disk_while_the_pool_adds_and_removes_others(pool: PoolImage) -> None:
    pool.request |= {"in_use": [A, B], "ready": [A, B]}
    applied = pool.apply([A, B, D])
    assert applied.exit == 0, applied.log
    assert (members_of(pool.vms()), members_of(pool.marked())) == (with_disks(A, B, D), with_disks(A, B))
    ids = [str(pool.id_of(name)) for name in (A, B, D)]
    assert ",".join(["balancer", *ids]) in pool.vms()
    assert pool.outputs()["provider_id_list"] == [f"hv://{id_}" for id_ in ids]
    assert (pool.missing(), vm(A) in addresses_in(pool.state())) == ([vm(A)], True)

    pool.hypervisor.inject(A, None)
    assert pool.apply([A, B, D], op="refresh").exit == 0
    assert MISSING_OUTPUT not in pool.outputs()


@pytest.mark.long
def test_failed_partial_apply_keeps_only_the_entry_of_the_member_that_it_leaves_out(pool: PoolImage) -> None:
    pool.hypervisor.delete(pool.id_of(C))
    pool.request |= {"in_use": [A, B], "ready": [B]}
    assert pool.apply([A, B, C], op="refresh").exit == 0
    entry, _ = pool.listed().entries
    pool.wait(minutes=3)
    pool.hypervisor.inject(f"disk-{D}", "untracked")

    # The VM of the third member is created again, and its old entry must not release the new one.
    assert pool.apply([A, B, C, D]).error["step"] == "apply"
    assert (pool.listed().entries, vm(A) in addresses_in(pool.state())) == ((entry,), True)
    assert with_disks(A, B) <= pool.marked()
    assert C in pool.vms()


@pytest.mark.long
def test_removal_of_a_migrated_member_erases_its_disk_only_with_an_approval(pool: PoolImage) -> None:
    pool.request |= {"in_use": [B, C], "ready": [A, B, C]}
    assert "although the Node of" in pool.apply([A, B, C], op="refresh").error["tail"]
    pool.wait(minutes=10)
    pool.node_down_since = pool.now
    pool.request["ready"] = [B, C]
    pool.wait(minutes=60)
    plan = pool.apply([B, C]).result["plan"]
    assert (plan["resources"][0], members_of(pool.marked())) == (f"{vm(A)} (missing)", with_disks(A, B, C))

    assert pool.apply([B, C], f"--expect-plan={plan['hash']}").exit == 0
    assert (members_of(pool.marked()), pool.missing()) == ({A, *with_disks(B, C)}, [])


@pytest.mark.long
def test_destroy_with_a_failed_refresh_waits_only_for_the_member_whose_vm_it_misses(pool: PoolImage) -> None:
    (pool.module / "retired.tf").write_text(RETIRED_IMAGE)
    pool.request |= {"in_use": [], "ready": [A, B, C]}
    stopped = pool.apply([A, B, C], op="destroy")
    assert f"although the Node of {A} is Ready" in stopped.error["tail"]
    assert (pool.missing(), members_of(pool.vms())) == ([vm(A)], with_disks(A, B, C))

    pool.wait(minutes=3)
    assert (pool.job("destroy", ready=[B, C]).exit, pool.vms()) == (0, {A})


@pytest.mark.long
def test_destroy_stops_if_its_failed_refresh_has_not_reached_the_vms(pool: PoolImage) -> None:
    pool.write_module(DISKS_AND_BALANCER + RETIRED_IMAGE, members=BEHIND_LOOKUP)
    pool.request["in_use"] = []
    state = pool.state_file.read_bytes()
    assert pool.apply([A, B, C], op="destroy").error["cause"] == "not-refreshed"
    doubted = pool.job("destroy", changed=["variables.region"])
    assert "after a change of variables.region" in doubted.error["tail"]
    assert (pool.state_file.read_bytes(), members_of(pool.vms())) == (state, with_disks(A, B, C))
