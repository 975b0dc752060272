from __future__ import annotations

import hmac
import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from tests.support.fake_runtime import FakeImage
from tests.unit.runner.verification_inputs import VERIFIED, pod, state

from captf_controllers.authoring.checking.provider_table import PROVIDERS
from captf_controllers.runner.plan.missing import resource_id
from captf_controllers.runner.plan.not_found_verification import Step
from captf_controllers.runner.plan.provider_table import KNOWN_VM_TYPES, is_vm
from captf_controllers.runner.plan.refresh_result import RefreshResult
from captf_controllers.runner.plan.summary import Plan, PlanError
from captf_controllers.runner.plan.verification_request import (
    REQUEST_FILE,
    PodCredentials,
    parse_verification,
)
from captf_controllers.runner.plan.verification_result import verification_result
from captf_controllers.runner.protocol.result import EMPTY_PLAN_HASH

ACCEPTED = {
    "salt": "other",
    "credentials": pod("new", salt="other").credentials,
    "providers": ["example/cloud"],
}


@pytest.mark.parametrize(
    ("key", "request_", "found", "missed_before", "deleted"),
    [
        ("old", {}, "", "", True),
        ("old", {"ready": ["m"]}, "role.a", "", False),
        ("old", {"ready": ["m"]}, "role.a", "vm.a", True),
        ("old", {"changed": ["exports"]}, "vm.b", "", False),
        ("old", {"changed": ["exports"]}, "", "vm.a", True),
        ("old", {"changed": ["jobs"]}, "role.a", "", False),
        ("old", {"changed": ["jobs"]}, "vm.b", "", True),
        ("new", {}, "", "", False),
        ("new", {}, "", "vm.a", True),
        ("new", {"changed": ["identityRef", "source.image"]}, "", "vm.a", True),
        ("new", {}, "vm.b", "", True),
        ("new", {}, "role.a", "", False),
        ("new", {}, "role.a", "vm.a", True),
        ("new", {"changed": ["unknown"]}, "vm.b", "", False),
        ("new", {"accepted": [ACCEPTED]}, "", "", True),
        ("newer", {"accepted": [ACCEPTED]}, "", "", False),
        ("new", {"accepted": [ACCEPTED | {"providers": ["example/dns"]}]}, "", "", False),
        ("new", {"accepted": [ACCEPTED | {"place": "2026-01-01T00:00:00Z"}]}, "", "", False),
        ("new", {"accepted": [ACCEPTED], "changed": ["identityRef"]}, "", "", False),
        ("new", {"allowMissing": True, "changed": ["jobs"], "ready": ["m"]}, "", "", True),
    ],
)
def test_missing_resource_counts_as_deleted_only_with_evidence(
    key: str, request_: dict[str, Any], found: str, missed_before: str, deleted: bool
) -> None:
    verification = pod(key, credentials=VERIFIED, **request_)
    before = state(f"vm.a {found}", missed_before)
    step = verification.next_step(RefreshResult.of(before, state(found)))
    assert getattr(step, "addresses", step) == (Step.PROCEED if deleted else ["vm.a"])
    assert verification.next_step(RefreshResult.of(before, before)) == Step.PROCEED


@pytest.mark.parametrize(
    ("found", "missed_before", "witnessed", "found_any"),
    [
        ("vm.a disk.a", "", True, True),
        ("vm.a", "", False, True),
        ("vm.a", "disk.a", True, True),
        ("", "vm.a disk.a", False, False),
    ],
)
def test_witness_finds_every_type_apart_from_known_losses(
    found: str, missed_before: str, witnessed: bool, found_any: bool
) -> None:
    refreshed = RefreshResult.of(state("vm.a disk.a", missed_before), state(found))
    report = verification_result(pod("new", credentials=VERIFIED), refreshed)
    assert report["witnessed"] == ["example/cloud"] * witnessed
    assert report["found"] == ["example/cloud"] * found_any
    assert report["unproven"] == ["example/cloud"] * (not witnessed)


@pytest.mark.parametrize(
    ("missed_before", "name", "reused"),
    [("box.a", "other", True), ("box.a", "own", False), ("", "renamed", False)],
)
def test_only_a_missed_resource_with_another_name_belongs_to_someone_else(
    missed_before: str, name: str, reused: bool
) -> None:
    refreshed = RefreshResult.of(state("box.a", missed_before, name="own"), state("box.a", name=name))
    assert refreshed.renamed == refreshed.missing.keys() == ({"box.a"} if reused else set())
    assert bool(refreshed.witnessed) is not reused


def test_instance_types_agree_with_the_table_for_module_authors() -> None:
    types = {name: facts.is_vm for provider in PROVIDERS for name, facts in provider.resources.items()}
    assert {name: is_vm(name) for name in types} == types
    assert {name: name in KNOWN_VM_TYPES for name in types} == types


@pytest.mark.parametrize(
    ("found", "lost", "health", "instances"),
    [
        ("disk.a record.a", "vm.a", "running", "vm.a"),
        ("", "vm.a disk.a", "terminated", "vm.a"),
        ("vm.a", "record.a", "running", ""),
        ("vm.a", "record.a", "terminated", "record.a"),
        ("box.a", "record.a", "running", "record.a"),
        ("box.a", "disk.a", "degraded", ""),
        ("box.a", "disk.a", "terminated", "disk.a"),
    ],
)
def test_types_outputs_and_dependencies_show_which_loss_may_be_the_instance(
    found: str, lost: str, health: str, instances: str
) -> None:
    before = state(f"{lost} {found}")
    before["resources"][-1]["instances"][0]["dependencies"] = ["disk.a"]
    outputs = {"health": {"value": {"state": health}}, "provider_id": {"value": "id"}}
    refreshed = replace(RefreshResult.of(before, state(found)), outputs=outputs)
    assert verification_result(pod("old"), refreshed)["losses"] == {
        resource_id(one): one in instances for one in lost.split()
    }


@pytest.mark.parametrize(
    ("found", "lost", "provider_id", "may_be_instance"),
    [
        ("box.a", "record.a", "cloud://zone/42", False),
        ("vm.a", "haproxy_server.a", "cloud://zone/42", False),
        ("box.a", "record.a", "cloud://zone/142", True),
        ("key_pair.a", "vm.a", "cloud://zone/42", True),
        ("haproxy_server.a", "vm.a", "cloud://zone/other", True),
    ],
)
def test_no_loss_is_the_instance_if_the_provider_id_names_a_found_resource(
    found: str, lost: str, provider_id: str, may_be_instance: bool
) -> None:
    outputs = {"health": {"value": {"state": "running"}}, "provider_id": {"value": provider_id}}
    before = state(f"{lost} {found}", id="42") | {"outputs": outputs}
    before["resources"][0]["instances"] = [{"attributes": {"id": "other"}}]
    refreshed = replace(RefreshResult.of(before, state(found, id="42")), outputs=outputs)
    assert verification_result(pod("old"), refreshed)["losses"] == {resource_id(lost): may_be_instance}


@pytest.mark.parametrize(
    ("vm", "attributes"),
    [
        ("libvirt_domain.a", {}),
        ("proxmox_lxc.a", {}),
        ("unknown_server.a", {}),
        ("unknown_compute_instance_v2.a", {}),
        ("unknown_box.a", {"memory": 2048}),
    ],
)
@pytest.mark.parametrize("entry", ["haproxy_server.a", "dns_record.a"])
@pytest.mark.parametrize("vm_is_missing", [False, True])
def test_resource_that_depends_on_the_instance_is_not_taken_for_it(
    vm: str, attributes: dict[str, int], entry: str, vm_is_missing: bool
) -> None:
    missing, found = (vm, entry) if vm_is_missing else (entry, vm)
    before = state(f"{vm} {entry}")
    before["resources"][0]["instances"] = [{"attributes": attributes}]
    before["resources"][1]["instances"] = [{"dependencies": [vm]}]
    outputs = {"health": {"value": {"state": "running"}}, "provider_id": {"value": "captf://m"}}
    refreshed = replace(RefreshResult.of(before, state(found)), outputs=outputs)
    assert verification_result(pod("old"), refreshed)["losses"] == {resource_id(missing): vm_is_missing}


@pytest.mark.parametrize(
    ("vm", "record"),
    [
        ("libvirt_domain.a", "netbox_virtual_machine.a"),
        ("libvirt_domain.a", "unknown_inventory_vm.a"),
        ("azurerm_linux_virtual_machine.a", "azurerm_backup_protected_vm.a"),
        ("unknown_vm.a", "netbox_virtual_machine.a"),
        ("unknown_server.a", "nautobot_virtual_machine.a"),
    ],
)
@pytest.mark.parametrize("dependent", ["vm", "record"])
@pytest.mark.parametrize("provider_id", ["captf://m", "inventory://7"])
@pytest.mark.parametrize("vm_is_missing", [False, True])
def test_record_that_looks_like_a_vm_is_not_taken_for_the_instance(
    vm: str, record: str, dependent: str, provider_id: str, vm_is_missing: bool
) -> None:
    missing, found = (vm, record) if vm_is_missing else (record, vm)
    outputs = {"health": {"value": {"state": "running"}}, "provider_id": {"value": provider_id}}
    before = state(f"{vm} {record}") | {"outputs": outputs}
    before["resources"][0]["instances"] = [{"dependencies": [record] if dependent == "vm" else []}]
    before["resources"][1]["instances"] = [
        {"dependencies": [vm] if dependent == "record" else [], "attributes": {"id": "7", "memory": 2048}}
    ]
    refreshed = replace(RefreshResult.of(before, state(found)), outputs=outputs)
    # Nothing distinguishes this record from a VM that depends on nothing, or that has the provider ID.
    is_named = provider_id == "inventory://7"
    is_ambiguous = record.endswith("_vm.a") and (dependent == "vm" or is_named)
    assert verification_result(pod("old"), refreshed)["losses"] == {
        resource_id(missing): vm_is_missing or is_ambiguous
    }
    is_lost = vm_is_missing or (is_ambiguous and is_named)
    assert refreshed.without_instance(["m"]) == ["m"] * is_lost


@pytest.mark.parametrize(("provider_id", "is_protected"), [("captf://m", True), ("libvirt://7", False)])
def test_vm_beside_a_known_type_is_protected_unless_the_provider_id_names_the_other(
    provider_id: str, is_protected: bool
) -> None:
    outputs = {"health": {"value": {"state": "running"}}, "provider_id": {"value": provider_id}}
    before = state("libvirt_domain.b xenorchestra_vm.a") | {"outputs": outputs}
    before["resources"][0]["instances"] = [{"attributes": {"id": "7"}}]
    refreshed = replace(RefreshResult.of(before, state("libvirt_domain.b")), outputs=outputs)
    assert verification_result(pod("old"), refreshed)["losses"] == {
        resource_id("xenorchestra_vm.a"): is_protected
    }
    assert refreshed.without_instance(["m"]) == []


@pytest.mark.parametrize("needs", [[], ["aws_instance.gateway"]])
def test_vm_with_the_provider_id_is_the_instance_beside_a_vm_of_a_known_type(needs: list[str]) -> None:
    outputs = {"health": {"value": {"state": "running"}}, "provider_id": {"value": "xen://7"}}
    before = state("xenorchestra_vm.a aws_instance.gateway") | {"outputs": outputs}
    before["resources"][0]["instances"] = [{"attributes": {"id": "7"}, "dependencies": needs}]
    refreshed = replace(RefreshResult.of(before, state("aws_instance.gateway")), outputs=outputs)
    assert verification_result(pod("old"), refreshed)["losses"] == {resource_id("xenorchestra_vm.a"): True}
    assert refreshed.without_instance(["m"]) == ["m"]


@pytest.mark.parametrize("other", ["libvirt_domain.router", "aws_instance.gateway"])
def test_vm_of_a_known_type_is_the_instance_even_if_it_depends_on_another_vm(other: str) -> None:
    before = state(f"libvirt_domain.a {other}")
    before["resources"][0]["instances"] = [{"dependencies": [other]}]
    assert RefreshResult.of(before, state(other)).instances_by_state == {"libvirt_domain.a"}


@pytest.mark.parametrize("entry", ["haproxy_server.a", "cloud_slb_backend_server.a", "dns_a_record_set.a"])
def test_entry_of_a_load_balancer_or_zone_is_not_taken_for_an_instance_of_an_unknown_type(entry: str) -> None:
    outputs = {"health": {"value": {"state": "running"}}, "provider_id": {"value": "captf://m"}}
    refreshed = replace(RefreshResult.of(state(f"box.a {entry}"), state("box.a")), outputs=outputs)
    verification = pod("old", credentials=VERIFIED, ready=["m"])
    assert verification_result(verification, refreshed)["losses"] == {resource_id(entry): False}
    assert verification.next_step(refreshed) == Step.PROCEED


def test_found_resource_that_shares_the_id_of_a_missing_instance_is_not_taken_for_it() -> None:
    outputs = {"health": {"value": {"state": "running"}}, "provider_id": {"value": "cloud://42"}}
    before = state("cloud_instance.a cloud_backup_policy.a", id="42") | {"outputs": outputs}
    refreshed = replace(RefreshResult.of(before, state("cloud_backup_policy.a", id="42")), outputs=outputs)
    assert verification_result(pod("old"), refreshed)["losses"] == {resource_id("cloud_instance.a"): True}
    assert refreshed.without_instance(["m"]) == ["m"]


def test_check_keeps_a_renamed_resource_and_ignores_its_outputs() -> None:
    before = state("vm.a", "vm.a", name="own") | {"serial": 1}
    before["outputs"] |= {"health": {"value": {"state": "terminated"}}}
    outputs = {"health": {"value": {"state": "running"}}, "provider_id": {"value": "other"}}
    refreshed = replace(RefreshResult.of(before, before | state("vm.a", name="other")), outputs=outputs)
    verification = pod("old", credentials=VERIFIED)
    assert verification.next_step(refreshed, is_check=True) == Step.PROCEED
    assert verification.next_step(refreshed) == Step.REMOVE_RENAMED
    stored = refreshed.state_with_missing()
    assert stored["resources"] == before["resources"]
    assert (stored["outputs"]["health"], stored["outputs"].get("provider_id")) == (
        before["outputs"]["health"],
        None,
    )
    assert stored["outputs"]["captf_missing"]["value"]["remaining"] == 0


def test_check_of_a_pool_keeps_a_renamed_member_without_listing_it() -> None:
    before = state("vm.a", "vm.a", name="own") | {"serial": 1}
    before["outputs"] |= {"instances": {"value": []}}
    outputs = {"instances": {"value": [{"member": "a"}]}}
    refreshed = replace(RefreshResult.of(before, before | state("vm.a", name="other")), outputs=outputs)
    assert pod("old", credentials=VERIFIED).next_step(refreshed, is_check=True) == Step.PROCEED
    stored = refreshed.state_with_missing()
    assert (stored["resources"], stored["outputs"]["instances"]) == (before["resources"], {"value": []})


@pytest.mark.parametrize(
    ("request_", "found", "missed_before", "stop"),
    [
        ({"noted": []}, "disk.a", "", "for the first time"),
        ({"noted": [resource_id("vm.a")]}, "disk.a", "", "for the first time"),
        ({"noted": []}, "disk.a", "vm.a", "for the first time"),
        ({"noted": [resource_id("vm.a")]}, "disk.a", "vm.a", None),
        ({"noted": [], "allowMissing": True}, "disk.a", "", None),
        ({"noted": [resource_id("vm.a")], "mustFindAny": True}, "disk.a", "vm.a", None),
        ({"noted": [resource_id("vm.a")], "mustFindAny": True}, "", "vm.a", "any other resource"),
        ({"mustFindAny": True, "allowMissing": True}, "", "", None),
    ],
)
def test_job_drops_only_what_the_state_lists_as_missing_and_its_note_names(
    request_: dict[str, Any], found: str, missed_before: str, stop: str | None
) -> None:
    refreshed = RefreshResult.of(state(f"vm.a {found}", missed_before), state(found))
    step = pod("old", credentials=VERIFIED, **request_).next_step(refreshed)
    assert stop in step.message if stop else step == Step.PROCEED


def outputs_after_check(found: str, missing: str, **outputs: Any) -> dict[str, Any]:
    """Return the stored outputs of a machine."""
    before = state(f"{found} {missing}") | {"outputs": {"provider_id": {"value": "cloud://7"}}}
    refreshed = RefreshResult.of(before, state(found) | {"serial": 1})
    observed = {name: {"value": value} for name, value in outputs.items()}
    stored = replace(refreshed, outputs=observed).state_with_missing()["outputs"]
    return {name: output["value"] for name, output in stored.items()}


@pytest.mark.parametrize(
    ("found", "missing", "is_found"),
    [
        ("libvirt_domain.a", "netbox_virtual_machine.a", True),
        ("netbox_virtual_machine.a", "libvirt_domain.a", False),
        ("libvirt_domain.gateway", "acme_vm.a", False),
        ("record.a", "box.a", False),
    ],
)
def test_outputs_that_follow_a_missing_resource_show_whether_the_instance_was_found(
    found: str, missing: str, is_found: bool
) -> None:
    outputs = outputs_after_check(found, missing, health={"state": "terminated"})
    assert outputs.get("provider_id") == ("cloud://7" if is_found else None)


def test_removed_resource_stays_missing_in_later_checks() -> None:
    before = state("vm.a disk.a", "vm.a", name="own")
    after = state("vm.a disk.a", name="other")
    edited = RefreshResult.of(before, after).remove_renamed_from(before | {"serial": 7, "lineage": "stored"})
    assert (edited["serial"], edited["lineage"]) == (8, "stored")
    assert edited["resources"] == state("disk.a", name="own")["resources"]
    for _ in range(2):
        edited = RefreshResult.of(edited, edited).state_with_missing()
        missing = edited["outputs"]["captf_missing"]["value"]
        assert (missing["addresses"], missing["remaining"]) == (["vm.a"], 1)


@pytest.mark.parametrize(
    ("request_", "missed_before", "allowed", "removed"),
    [
        ({}, "", False, ""),
        ({}, "vm.a", False, "vm.a"),
        ({"accepted": [ACCEPTED]}, "vm.a", True, "vm.a"),
        ({"changed": ["source.image"]}, "vm.a disk.a", True, "vm.a disk.a"),
        ({"ready": ["m"]}, "vm.a disk.a", False, ""),
    ],
)
def test_destroy_without_a_refresh_trusts_known_losses_unless_a_node_is_ready(
    request_: dict[str, Any], missed_before: str, allowed: bool, removed: str
) -> None:
    verification = pod("new", credentials=VERIFIED, **request_)
    stored = state("vm.a disk.a", missed_before)
    planned = verification.without_refresh(RefreshResult.of(stored, stored))
    assert (verification.next_step(planned) != Step.REQUIRE_REFRESH, planned.renamed) == (
        allowed,
        set(removed.split()),
    )


@pytest.mark.parametrize(
    ("accepted", "step"),
    [
        (["example/cloud"], Step.REQUIRE_REFRESH),
        (["example/dns"], Step.REQUIRE_REFRESH),
        (["example/cloud", "example/dns"], Step.PROCEED),
    ],
)
def test_destroy_without_a_refresh_needs_new_credentials_accepted_for_every_provider(
    accepted: list[str], step: Step
) -> None:
    verification = pod("new", credentials=VERIFIED, accepted=[ACCEPTED | {"providers": accepted}])
    stored = state("vm.a record.a")
    stored["resources"][1]["provider"] = 'provider["example.com/example/dns"]'
    assert verification.next_step(verification.without_refresh(RefreshResult.of(stored, stored))) == step


@pytest.mark.parametrize("type_", ["libvirt_cloudinit_disk", "libvirt_ignition", "libvirt_combustion"])
def test_libvirt_seed_is_a_file_of_the_job_unless_it_is_in_a_storage_pool(type_: str) -> None:
    file = state(f"{type_}.seed", path="/tmp/seed")
    volume = state(f"{type_}.seed", pool="default")
    assert not RefreshResult.of(file, state("")).missing
    assert [*RefreshResult.of(volume, state("")).missing] == [f"{type_}.seed"]


@pytest.mark.parametrize(
    "change",
    [
        {"version": 5},
        {"resources": None},
        {"resources": [{"kind": "managed", "instances": []}]},
        {"resources": [{"mode": "managed", "objects": [{}]}]},
        {"resources": [{"mode": "managed", "provider": {}, "instances": [{}]}]},
    ],
)
def test_state_with_an_unknown_layout_is_not_taken_for_an_empty_one(change: dict[str, Any]) -> None:
    with pytest.raises(PlanError, match="unknown layout"):
        RefreshResult.of(state("vm.a") | change, state(""))


def test_content_of_variables_and_volumes_is_part_of_the_credentials() -> None:
    east = PodCredentials({}, {"REGION": "east"}, ["REGION"], {"cloud/region": b"east"})
    request = {"salt": "s", "credentials": east.fingerprint("s")}
    assert not parse_verification(request, east._replace(environ={"REGION": "east", "POD": "b"})).changed
    for west in (east._replace(environ={"REGION": "west"}), east._replace(volumes={"cloud/region": b"west"})):
        assert parse_verification(request, west).changed == ("credentials",)


def test_fingerprint_of_v0_4_0_still_matches() -> None:
    stored = hmac.new(b"s", b'[["KEY", "6b", "k"]]', "sha256").hexdigest()[:24]
    credentials = PodCredentials({"KEY": b"k"}, {"KEY": "k"}, (), {"ca/bundle": b"x"})
    assert not parse_verification({"salt": "s", "credentials": stored}, credentials).changed


def test_key_that_changed_after_the_volume_was_mounted_counts_as_a_change() -> None:
    assert not pod("old", credentials=VERIFIED).changed
    assert pod("old", variable="new", credentials=VERIFIED).changed == ("credentials",)


def test_fingerprint_depends_on_the_secret_salt() -> None:
    assert pod("old", salt="other").credentials != VERIFIED


def test_plan_that_only_forgets_missing_resources_is_not_empty() -> None:
    assert Plan({}, (), (), ("vm",)).summarise(bytes(32)).hash != EMPTY_PLAN_HASH


@pytest.mark.parametrize("op", ["apply", "refresh", "destroy"])
def test_unreadable_plan_file_stops_the_job(tmp_path: Path, op: str) -> None:
    image = FakeImage(tmp_path)
    (image.config / REQUEST_FILE).write_text(json.dumps({"changed": ["jobs"]}))
    ran = image.run(op)
    assert (ran.exit, ran.calls[-1][0]) == (1, "plan")
    assert "missing resources cannot be detected" in ran.error["tail"]
