"""No Job acts on a VM that got the ID of a deleted one, and no Job forgets a VM that was renamed or moved."""

from __future__ import annotations

import json
import shutil
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from tests.system.managed_image import MACHINE
from tests.system.vm_image import (
    RETIRED_IMAGE,
    VmImage,
    address,
    verifying_image,
)

from captf_controllers.runner.plan.summary import MISSING_OUTPUT

WEB = address("web")
NEEDS_ADDRESS = 'output "ip" { value = hv_vm.this["web"].ips[0] }'


@pytest.fixture(scope="module", params=["default", pytest.param("tofu", marks=pytest.mark.long)])
def runtime(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory, runtime: str) -> VmImage:
    """A check has missed the VM `web`, and another VM got its ID afterwards."""
    image = verifying_image(tmp_path_factory.mktemp("original"), runtime)
    assert image.job("apply").exit == 0
    vm = image.hypervisor.folder / "100.vm"
    vm.rename(image.directory / "deleted")
    assert (image.job("refresh").exit, image.missing()) == (0, [WEB])
    (image.directory / "deleted").rename(vm)
    image.hypervisor.edit(100, name="other")
    return image


@pytest.fixture
def image(tmp_path: Path, runtime: str, original: VmImage) -> VmImage:
    """The entry of `web` is old enough for a release, and its Node has been down since the miss."""
    image = verifying_image(tmp_path, runtime)
    image.copy_state_of(original)
    shutil.copy(original.hypervisor.folder / "100.vm", image.hypervisor.folder)
    image.wait(minutes=5)
    return image


def power_off(image: VmImage, **attributes: Any) -> None:
    """Let the refresh fail after it has read the VM."""
    (image.module / "ip.tf").write_text(NEEDS_ADDRESS)
    image.hypervisor.edit(100, ips=[], **attributes)


def prevent_refresh(image: VmImage) -> None:
    """Let the refresh fail before it reads the VM."""
    (image.module / "retired.tf").write_text(RETIRED_IMAGE)
    vms = image.module / "vms.tf"
    vms.write_text(vms.read_text().replace("each.key", "data.terraform_remote_state.image.outputs.name"))


def assert_stops_for_the_name(image: VmImage, op: str, *flags: str, **request: Any) -> None:
    """The Job may store only the list."""
    before = image.state()
    held = image.job(op, *flags, **request)
    assert '"web" is now "other"' in held.error["tail"]
    assert held.error["resources"] == [{"address": WEB, "summary": "has another name"}]
    assert (held.error["cause"], held.result["plan"]) == ("renamed", None)
    after = image.state()
    for state in (before, after):
        state["outputs"].pop(MISSING_OUTPUT, None)
        del state["serial"]
    assert (after, image.hypervisor.vms()) == (before, {100: "other"})


@pytest.mark.long
def test_vm_that_was_renamed_while_it_was_missing_is_destroyed_once_it_has_its_name_again(
    image: VmImage,
) -> None:
    assert_stops_for_the_name(image, "refresh", ready=[MACHINE])
    image.hypervisor.edit(100, name="web")
    assert (image.job("destroy", ready=[MACHINE]).exit, image.hypervisor.vms()) == (0, {})


def test_destroy_without_a_refresh_waits_for_a_vm_that_has_moved(image: VmImage) -> None:
    image.hypervisor.delete(100)
    (image.module / "retired.tf").write_text(RETIRED_IMAGE)
    state = image.state_file.read_bytes()
    image.wait(minutes=5)
    image.node_down_since = image.now
    image.wait(minutes=60)
    held = image.job("destroy")
    assert (held.error["kind"], held.result["verification"]["stop"]) == ("blocked", "missing")
    assert image.state_file.read_bytes() == state


@pytest.mark.long
@pytest.mark.parametrize("op", ["drift", "plan", "destroy"])
def test_another_name_stops_each_job_if_the_node_was_back(image: VmImage, op: str) -> None:
    image.node_down_since += timedelta(minutes=1)
    assert_stops_for_the_name(image, op)
    state = image.state_file.read_bytes()
    assert_stops_for_the_name(image, op)
    assert image.state_file.read_bytes() == state


@pytest.mark.long
def test_destroy_without_a_refresh_waits_for_allow_missing_if_the_node_was_back(image: VmImage) -> None:
    power_off(image)
    image.node_down_since += timedelta(minutes=1)
    assert_stops_for_the_name(image, "destroy")
    assert (image.job("destroy", allow_missing=True).exit, image.hypervisor.vms()) == (0, {100: "other"})


def test_no_approval_covers_the_other_vm(image: VmImage) -> None:
    for approval in ((), (f"--expect-plan=p2:{'0' * 64}",)):
        assert_stops_for_the_name(image, "apply", *approval, ready=[MACHINE])


@pytest.mark.parametrize("can_refresh", [True, False])
def test_destroy_lists_the_other_name_and_its_retry_spares_the_other_vm(
    image: VmImage, can_refresh: bool
) -> None:
    if not can_refresh:
        power_off(image)
    assert_stops_for_the_name(image, "destroy")
    destroyed = image.job("destroy")
    assert destroyed.steps[1] == ("plan", 2 if can_refresh else 1)
    assert (destroyed.exit, image.hypervisor.vms()) == (0, {100: "other"})
    assert destroyed.result["verification"]["not_found"] == WEB


@pytest.mark.long
def test_destroy_without_a_refresh_deletes_a_vm_that_returned_powered_off(image: VmImage) -> None:
    power_off(image, name="web")
    image.environ["SSH_PASSWORD"] = "hv_vm"  # The VM's address contains a value that is redacted.
    destroyed = image.job("destroy")
    assert (destroyed.exit, image.hypervisor.vms()) == (0, {})
    assert destroyed.result["verification"]["not_found"] == ""


def test_destroy_spares_the_other_vm_if_a_failing_data_source_prevents_its_refresh(image: VmImage) -> None:
    prevent_refresh(image)
    destroyed = image.job("destroy")
    assert destroyed.steps[1] == ("plan", 1)
    assert (destroyed.exit, image.hypervisor.vms()) == (0, {100: "other"})


@pytest.mark.parametrize(("name", "left"), [("other", {100: "other"}), ("web", {})])
def test_destroy_of_a_restored_state_without_a_refresh_deletes_only_its_own_vm(
    image: VmImage, name: str, left: dict[int, str]
) -> None:
    state = image.state()
    del state["outputs"][MISSING_OUTPUT]  # The backup is older than the miss.
    image.state_file.write_text(json.dumps(state))
    image.request["is_restored"] = True
    power_off(image, name=name)
    if left:
        assert_stops_for_the_name(image, "destroy")
    destroyed = image.job("destroy", allow_missing=bool(left))
    assert destroyed.steps[1] == ("plan", 1)
    assert (destroyed.exit, image.hypervisor.vms()) == (0, left)


def test_apply_creates_a_new_vm_and_changes_nothing_else(image: VmImage) -> None:
    assert_stops_for_the_name(image, "apply")
    applied = image.job("apply")
    assert (applied.exit, image.hypervisor.vms()) == (0, {100: "other", 101: "web"})
    assert applied.result["changes"] == {"add": 1, "change": 0, "destroy": 0, "imported": 0}
    assert MISSING_OUTPUT not in image.outputs()


@pytest.mark.long
def test_destroy_spares_a_disk_that_has_the_id_of_a_listed_one(tmp_path: Path, runtime: str) -> None:
    image = verifying_image(tmp_path, runtime)
    (image.module / "disk.tf").write_text('resource "hv_disk" "data" { name = hv_vm.this["web"].id }')
    assert image.job("apply").exit == 0
    image.hypervisor.inject("100", "denied")
    assert image.job("refresh").exit == 0
    image.hypervisor.inject("100", None)
    image.hypervisor.edit(101, name="other")
    image.wait(minutes=3)
    assert image.job("destroy").result["verification"]["stop"] == "renamed"
    assert (image.job("destroy").exit, image.hypervisor.vms()) == (0, {101: "other"})


@pytest.mark.long
def test_destroy_deletes_a_disk_with_another_name_that_no_job_has_missed(
    tmp_path: Path, runtime: str
) -> None:
    """A renamed disk needs no person. No Job can distinguish it from another disk that has got its ID."""
    image = verifying_image(tmp_path, runtime)
    (image.module / "disk.tf").write_text('resource "hv_disk" "data" { name = hv_vm.this["web"].id }')
    assert image.job("apply").exit == 0
    image.hypervisor.edit(101, name="other")
    assert (image.job("destroy").exit, image.hypervisor.vms()) == (0, {})


@pytest.mark.long
def test_failed_apply_keeps_a_helm_release_to_which_access_is_denied(tmp_path: Path, runtime: str) -> None:
    image = verifying_image(tmp_path, runtime)
    (image.module / "helm.tf").write_text('resource "helm_release" "cni" {\n provider = hv\n name = "cni"\n}')
    assert image.job("apply").exit == 0
    created = image.hypervisor.vms()
    image.hypervisor.inject("cni", "denied")
    assert image.job("apply").result["verification"]["stop"] == "missing"
    image.wait(minutes=3)
    assert "Access denied" in image.job("apply").error["tail"]
    image.hypervisor.inject("cni", None)
    assert (image.job("apply").exit, image.hypervisor.vms(), image.missing()) == (0, created, [])
