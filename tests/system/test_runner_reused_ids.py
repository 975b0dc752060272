"""No Job acts on a VM that got the ID of a deleted one, and no Job forgets a VM that was renamed or moved."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest
from tests.system.vm_image import (
    RETIRED_IMAGE,
    VmImage,
    address,
    extend_request,
    plan_key,
    verifying_image,
)

from captf_controllers.runner.plan.missing import ALL_RESOURCES, resource_id
from captf_controllers.runner.plan.verification_request import REQUEST_FILE

WEB = address("web")
# Both values are tuples, whose types have an entry for each item.
POOL_OUTPUTS = """
output "provider_id_list" { value = [for vm in hv_vm.this : "hv://${vm.id}"] }
output "instances" { value = [for name, vm in hv_vm.this : { member = name, provider_id = "hv://${vm.id}" }] }
"""


@pytest.fixture(scope="module", params=["default", pytest.param("tofu", marks=pytest.mark.long)])
def runtime(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory, runtime: str) -> VmImage:
    """A check has missed the VM `web`, and another VM got its ID afterwards."""
    image = verifying_image(tmp_path_factory.mktemp("original"), runtime)
    (image.config / REQUEST_FILE).write_text(json.dumps({"salt": "s", "allowMissing": True}))
    credentials = image.run("apply").result["verification"]["credentials"]
    (image.config / REQUEST_FILE).write_text(json.dumps({"salt": "s", "credentials": credentials}))
    vm = image.hypervisor.folder / "100.vm"
    vm.rename(image.directory / "deleted")
    assert image.run("refresh").exit == 0
    assert image.outputs()["captf_missing"]["addresses"] == [WEB]
    (image.directory / "deleted").rename(vm)
    image.hypervisor.edit(100, name="other")
    return image


@pytest.fixture
def image(tmp_path: Path, runtime: str, original: VmImage) -> VmImage:
    image = verifying_image(tmp_path, runtime)
    shutil.copy(original.state_file, image.state_file)
    shutil.copy(original.config / REQUEST_FILE, image.config)
    shutil.copy(original.hypervisor.folder / "100.vm", image.hypervisor.folder)
    return image


def pass_history(image: VmImage, *conclusions: str, ready: bool = False) -> None:
    """Tell the runner what the manager has concluded about the loss of `web`."""
    request = json.loads((image.config / REQUEST_FILE).read_text())
    request["losses"] = {name: [resource_id(WEB)] for name in ("missed", *conclusions)}
    (image.config / REQUEST_FILE).write_text(json.dumps(request | {"ready": ["web"] * ready}))


@pytest.mark.long
def test_new_name_is_accepted_only_after_the_node_has_shown_that_the_vm_exists(image: VmImage) -> None:
    state = image.state_file.read_bytes()
    pass_history(image, ready=True)
    held = image.run("refresh")
    assert "returned with another name" in held.error["tail"]
    assert held.result["verification"]["losses"] == {resource_id(WEB): True}
    assert image.state_file.read_bytes() == state
    pass_history(image, "renamable", ready=True)
    assert (image.run("destroy", image.existing_state()).exit, image.hypervisor.vms()) == (0, {})


def test_destroy_without_a_refresh_waits_for_a_vm_that_has_moved(image: VmImage) -> None:
    (image.hypervisor.folder / "100.vm").unlink()
    (image.module / "retired.tf").write_text(RETIRED_IMAGE)
    state = image.state_file.read_bytes()
    pass_history(image, "outlived", "contradicted")
    held = image.run("destroy", image.existing_state())
    assert (held.error["kind"], held.result["verification"]["blocked"]) == ("blocked", True)
    assert "moved to another host" in held.error["tail"]
    assert image.state_file.read_bytes() == state


def assert_stops_for_the_name(image: VmImage, op: str) -> None:
    state = image.state_file.read_bytes()
    held = image.run(op, image.existing_state(), plan_key(image))
    assert '"web" is now "other"' in held.error["tail"]
    assert held.error["resources"] == [{"address": WEB, "summary": "has another name"}]
    assert held.error["cause"] == "renamed"
    assert not held.result["plan"]
    assert (image.state_file.read_bytes(), image.hypervisor.vms()) == (state, {100: "other"})


@pytest.mark.long
@pytest.mark.parametrize("op", ["refresh", "drift", "plan", "apply", "destroy"])
def test_another_name_stops_each_job_if_the_node_was_back(image: VmImage, op: str) -> None:
    pass_history(image, "nodeWasBack")
    assert_stops_for_the_name(image, op)


@pytest.mark.long
def test_destroy_without_a_refresh_waits_for_allow_missing_if_the_node_was_back(image: VmImage) -> None:
    (image.module / "ip.tf").write_text('output "ip" { value = hv_vm.this["web"].ips[0] }')
    image.hypervisor.edit(100, ips=[])
    pass_history(image, "nodeWasBack")
    assert_stops_for_the_name(image, "destroy")
    extend_request(image, allowMissing=True)
    assert (image.run("destroy", image.existing_state()).exit, image.hypervisor.vms()) == (0, {100: "other"})


def test_no_approval_covers_the_other_vm(image: VmImage) -> None:
    pass_history(image, ready=True)
    for approval in ((), (f"--expect-plan=p2:{'0' * 64}",)):
        held = image.run("apply", image.existing_state(), plan_key(image), *approval)
        assert not held.result["plan"]
        assert f"no plan can be approved while {WEB} has another name" in held.error["tail"]
    assert image.hypervisor.vms() == {100: "other"}


def test_destroy_spares_the_other_vm(image: VmImage) -> None:
    destroyed = image.run("destroy", image.existing_state())
    assert (destroyed.exit, image.hypervisor.vms()) == (0, {100: "other"})
    assert destroyed.result["verification"]["notFound"] == WEB


def test_destroy_without_a_refresh_spares_the_other_vm(image: VmImage) -> None:
    (image.module / "ip.tf").write_text('output "ip" { value = hv_vm.this["web"].ips[0] }')
    image.hypervisor.edit(100, ips=[])
    destroyed = image.run("destroy", image.existing_state())
    assert destroyed.steps[1] == ("plan", 1)
    assert (destroyed.exit, image.hypervisor.vms()) == (0, {100: "other"})
    assert destroyed.result["verification"]["notFound"] == WEB


@pytest.mark.long
def test_destroy_without_a_refresh_deletes_a_vm_that_returned_powered_off(image: VmImage) -> None:
    (image.module / "ip.tf").write_text('output "ip" { value = hv_vm.this["web"].ips[0] }')
    image.hypervisor.edit(100, name="web", ips=[])
    image.environ["SSH_PASSWORD"] = "hv_vm"  # The VM's address contains a value that is redacted.
    destroyed = image.run("destroy", image.existing_state())
    assert (destroyed.exit, image.hypervisor.vms()) == (0, {})
    assert "notFound" not in destroyed.result["verification"]


def test_destroy_spares_the_other_vm_if_a_failing_data_source_prevents_its_refresh(image: VmImage) -> None:
    (image.module / "retired.tf").write_text(RETIRED_IMAGE)
    vms = image.module / "vms.tf"
    vms.write_text(vms.read_text().replace("each.key", "data.terraform_remote_state.image.outputs.name"))
    destroyed = image.run("destroy", image.existing_state())
    assert destroyed.steps[1] == ("plan", 1)
    assert (destroyed.exit, image.hypervisor.vms()) == (0, {100: "other"})


@pytest.mark.parametrize(("name", "left"), [("other", {100: "other"}), ("web", {})])
def test_destroy_of_a_restored_state_without_a_refresh_deletes_only_its_own_vm(
    image: VmImage, name: str, left: dict[int, str]
) -> None:
    state = json.loads(image.state_file.read_bytes())
    del state["outputs"]["captf_missing"]  # The backup is older than the miss.
    image.state_file.write_text(json.dumps(state))
    request = json.loads((image.config / REQUEST_FILE).read_text())
    (image.config / REQUEST_FILE).write_text(json.dumps(request | {"losses": {"restored": [ALL_RESOURCES]}}))
    (image.module / "ip.tf").write_text('output "ip" { value = hv_vm.this["web"].ips[0] }')
    image.hypervisor.edit(100, name=name, ips=[])
    if left:
        assert_stops_for_the_name(image, "destroy")
        extend_request(image, allowMissing=True)
    destroyed = image.run("destroy", image.existing_state())
    assert destroyed.steps[1] == ("plan", 1)
    assert (destroyed.exit, image.hypervisor.vms()) == (0, left)


@pytest.mark.long
@pytest.mark.parametrize("op", ["refresh", "apply", "destroy"])
def test_another_name_of_a_restored_member_stops_each_job(image: VmImage, op: str) -> None:
    extend_request(image, losses={"restored": [resource_id("web")]}, ready=["db"])
    assert_stops_for_the_name(image, op)


def test_apply_creates_a_new_vm_and_changes_nothing_else(image: VmImage) -> None:
    applied = image.run("apply", image.existing_state())
    assert (applied.exit, image.hypervisor.vms()) == (0, {100: "other", 101: "web"})
    assert applied.result["changes"] == {"add": 1, "change": 0, "destroy": 0, "imported": 0}
    assert "captf_missing" not in image.outputs()


@pytest.mark.long
def test_check_keeps_the_vm_in_the_state_and_still_reports_it(image: VmImage) -> None:
    checked = image.run("drift", image.existing_state())
    assert checked.result["drift"]["resources"] == image.outputs()["captf_missing"]["addresses"] == [WEB]
    (vm,) = (one for one in json.loads(image.state_file.read_bytes())["resources"] if one["type"] == "hv_vm")
    assert [one["attributes"]["name"] for one in vm["instances"]] == ["web"]


@pytest.mark.long
def test_check_of_a_pool_omits_the_other_vm_from_a_state_that_stays_readable(image: VmImage) -> None:
    (image.module / "pool.tf").write_text(POOL_OUTPUTS)
    root = json.loads((image.config / "main.tf.json").read_text())
    root["output"] |= {
        name: {"value": f"${{module.role.{name}}}"} for name in ("provider_id_list", "instances")
    }
    (image.config / "main.tf.json").write_text(json.dumps(root))
    for _ in range(2):
        assert image.run("refresh", image.existing_state()).exit == 0
        assert (image.outputs()["provider_id_list"], image.outputs()["instances"]) == ([], [])


@pytest.mark.long
def test_destroy_waits_for_a_ready_node_whose_vm_an_earlier_job_has_removed(image: VmImage) -> None:
    state = json.loads(image.state_file.read_bytes())
    state["resources"] = [one for one in state["resources"] if one["type"] != "hv_vm"]
    state["outputs"]["captf_missing"]["value"]["removed"] = [WEB]
    image.state_file.write_text(json.dumps(state))
    pass_history(image, "renamable", ready=True)
    assert "although the Node of web is Ready" in image.run("destroy", image.existing_state()).error["tail"]
    assert json.loads(image.state_file.read_bytes())["resources"] == state["resources"]


@pytest.mark.long
def test_failed_apply_keeps_a_helm_release_to_which_access_is_denied(tmp_path: Path, runtime: str) -> None:
    image = verifying_image(tmp_path, runtime)
    (image.module / "helm.tf").write_text('resource "helm_release" "cni" {\n provider = hv\n name = "cni"\n}')
    (image.config / REQUEST_FILE).write_text(json.dumps({"salt": "s", "allowMissing": True}))
    credentials = image.run("apply").result["verification"]["credentials"]
    (image.config / REQUEST_FILE).write_text(json.dumps({"salt": "s", "credentials": credentials}))
    created = image.hypervisor.vms()
    image.hypervisor.inject("cni", "denied")
    assert "Access denied" in image.run("apply", image.existing_state()).error["tail"]
    image.hypervisor.inject("cni", None)
    assert (image.run("apply", image.existing_state()).exit, image.hypervisor.vms()) == (0, created)
