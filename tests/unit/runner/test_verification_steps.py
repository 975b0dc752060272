"""The step that follows each kind of miss, with and without a refresh, and what the Job reports about it."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from tests.unit.runner.verification_inputs import VERIFIED, pod, state

from captf_controllers.runner.errors import PrepareError
from captf_controllers.runner.plan.ended_vms import Keep
from captf_controllers.runner.plan.missing import ALL_RESOURCES, History, MissingResource, Stage, resource_id
from captf_controllers.runner.plan.not_found_verification import Step, Stop, Verification
from captf_controllers.runner.plan.refresh_result import NO_REFRESH, RefreshResult, State
from captf_controllers.runner.plan.verification_request import REQUEST_FILE, PodCredentials, read_verification
from captf_controllers.runner.plan.verification_result import (
    MAX_PROVIDER_LENGTH,
    installed_providers,
    provider_list,
    verification_result,
)
from captf_controllers.runner.redaction import credentials_directory

CLOUD = "example/cloud"
USUAL = Verification("key")
READY = replace(USUAL, ready=("m",))
IN_USE = replace(USUAL, keep=Keep.ALL)
DROPS = replace(USUAL, noted=frozenset())
EDITED = replace(USUAL, changed=("source.image",), accepted=frozenset({CLOUD}))
RESTORED = {ALL_RESOURCES: MissingResource(is_restored=True)}

STORED = state("vm.a disk.a", name="own")
MISSED = state("vm.a disk.a", "vm.a", name="own")
NO_VM = state("disk.a", name="own")
RENAMED = STORED | {"resources": state("vm.a", name="other")["resources"] + NO_VM["resources"]}
POOL_OUTPUTS = {"outputs": {"instances": {"value": []}}}
#: An earlier Job has removed the only resource, because its ID returned with another name.
REMOVED = state("") | {"outputs": {"captf_missing": {"value": {"addresses": ["vm.a"], "removed": ["vm.a"]}}}}


def recorded(stage: Stage) -> History:
    return {resource_id("vm.a"): MissingResource(stage)}


def assert_step(step: Step | Stop | None, expected: Step | str | None) -> None:
    """Compare a step, or a stop with a part of its message."""
    if isinstance(expected, str):
        assert isinstance(step, Stop)
        assert expected in step.message
    else:
        assert step == expected


Row = tuple[Verification, State, State, History, Any]
WITH_REFRESH: dict[str, Row] = {
    "moved instance": (USUAL, MISSED, NO_VM, recorded(Stage.MOVED), "has probably moved"),
    "exempt member": (replace(USUAL, exempt=("m",)), MISSED, NO_VM, {}, "is not replaced automatically"),
    "VM of a machine in use": (IN_USE, MISSED, NO_VM, {}, "may be in use"),
    "disk of a machine in use": (IN_USE, state("vm.a disk.a", "disk.a"), state("vm.a"), {}, "may be in use"),
    "record of a machine in use": (
        IN_USE,
        state("vm.a dns_record.a", "dns_record.a"),
        state("vm.a"),
        {},
        Step.PROCEED,
    ),
    "VM of a machine that is not in use": (USUAL, MISSED, NO_VM, {}, Step.PROCEED),
    "untested values": (replace(USUAL, changed=("unknown",)), STORED, NO_VM, {}, "that no Job has tested"),
    "renamed while a Node is Ready": (
        READY,
        MISSED,
        RENAMED,
        recorded(Stage.MISSING),
        "accepts the new name",
    ),
    "renamed without a record of the manager": (READY, MISSED, RENAMED, {}, Step.REMOVE_RENAMED),
    "renamed after a restore": (READY, STORED, RENAMED, RESTORED, "under its stored name"),
    "already removed": (replace(DROPS, must_find_any=True), REMOVED, REMOVED, {}, Step.PROCEED),
}


@pytest.mark.parametrize("situation", WITH_REFRESH)
def test_step_after_a_refresh(situation: str) -> None:
    verification, before, after, history, expected = WITH_REFRESH[situation]
    assert_step(verification.next_step(RefreshResult.of(before, after, history)), expected)


DESPITE_APPROVAL: dict[str, Row] = {
    "nothing is missing": (USUAL, STORED, STORED, {}, None),
    "changed settings": (EDITED, STORED, NO_VM, {}, None),
    "reused ID": (USUAL, MISSED, RENAMED, {}, None),
    "first miss": (DROPS, STORED, NO_VM, {}, "for the first time"),
    "first miss of a Ready Node's VM": (READY, STORED, NO_VM, {}, "is Ready"),
    "first miss beside a Ready Node": (
        READY,
        STORED | POOL_OUTPUTS,
        NO_VM,
        {},
        "whether a running Node is affected",
    ),
    "listed as missing": (READY, MISSED, NO_VM, recorded(Stage.MISSING_INSTANCE), None),
    "moved instance": (USUAL, MISSED, NO_VM, recorded(Stage.MOVED), "moved to another host"),
    "machine in use": (IN_USE, MISSED, NO_VM, {}, "may be in use"),
    "listed as missing, but without a note": (DROPS, MISSED, NO_VM, {}, "for the first time"),
    "name of a Ready Node": (READY, MISSED, RENAMED, recorded(Stage.MISSING), "no plan can be approved"),
}


@pytest.mark.parametrize("situation", DESPITE_APPROVAL)
def test_no_approval_covers_a_first_miss_or_another_name(situation: str) -> None:
    verification, before, after, history, expected = DESPITE_APPROVAL[situation]
    assert_step(verification.stop_despite_approval(RefreshResult.of(before, after, history)), expected)


def test_question_about_a_name_is_the_same_with_an_approval() -> None:
    refreshed = RefreshResult.of(STORED, RENAMED, RESTORED)
    assert USUAL.stop_despite_approval(refreshed) == USUAL.next_step(refreshed)


#: The second state has what the failed refresh has seen.
WITHOUT_REFRESH: dict[str, Row] = {
    "nothing is missing": (USUAL, STORED, STORED, {}, Step.PROCEED),
    "another image": (EDITED, STORED, STORED, {}, Step.REQUIRE_REFRESH),
    "another image and no resource in an account": (EDITED, state(""), state(""), {}, Step.REQUIRE_REFRESH),
    "first miss": (DROPS, STORED, NO_VM, {}, "for the first time"),
    "first miss of a Ready Node's VM": (READY, STORED, NO_VM, {}, "is Ready"),
    "first miss of a Ready Node's disk": (
        replace(READY, noted=frozenset()),
        STORED,
        state("vm.a", name="own"),
        {},
        "for the first time",
    ),
    "missed instance": (USUAL, MISSED, NO_VM, recorded(Stage.MISSING_INSTANCE), Step.REMOVE_RENAMED),
    "missed instance of a Ready Node": (READY, MISSED, NO_VM, recorded(Stage.MISSING_INSTANCE), "is Ready"),
    "instance missed before its Node returned": (READY, MISSED, NO_VM, recorded(Stage.MISSING), "is Ready"),
    "moved instance": (USUAL, MISSED, NO_VM, recorded(Stage.MOVED), "has probably moved"),
    "renamed instance of a Ready Node": (
        READY,
        MISSED,
        RENAMED,
        recorded(Stage.MISSING_INSTANCE),
        "is Ready",
    ),
    "missed disk of a Ready Node, without a note": (
        replace(READY, noted=frozenset()),
        state("vm.a disk.a", "disk.a"),
        state("vm.a"),
        {},
        "for the first time",
    ),
    "returned with its name": (USUAL, MISSED, STORED, {}, Step.PROCEED),
    "renamed after a restore": (USUAL, STORED, RENAMED, RESTORED, "under its stored name"),
    "renamed while the Node is Ready": (READY, MISSED, RENAMED, recorded(Stage.MISSING), "with another name"),
    "renamed, and outlived by its Node": (
        READY,
        state("vm.a disk.a", "disk.a", name="own"),
        STORED
        | {"resources": state("vm.a", name="own")["resources"] + state("disk.a", name="other")["resources"]},
        {resource_id("disk.a"): MissingResource(Stage.OUTLIVED, accepts_new_name=True)},
        Step.PROCEED,
    ),
    "already removed": (USUAL, REMOVED, REMOVED, {}, Step.PROCEED),
    "already removed, with a Ready Node": (READY, REMOVED, REMOVED, {}, Step.PROCEED),
}


def plan_without_refresh(
    verification: Verification, before: State, seen: State, history: History
) -> RefreshResult:
    partial = RefreshResult.of(before, seen, history)
    planned = verification.without_refresh(RefreshResult.of(before, before, history), partial.found)
    return verification.with_reused_ids(planned, partial)


@pytest.mark.parametrize("situation", WITHOUT_REFRESH)
def test_step_of_a_destroy_without_a_refresh(situation: str) -> None:
    verification, before, seen, history, expected = WITHOUT_REFRESH[situation]
    assert_step(verification.next_step(plan_without_refresh(verification, before, seen, history)), expected)


def test_destroy_without_a_refresh_spares_a_reused_id_while_another_member_is_ready() -> None:
    addresses = 'vm.a["down"] vm.a["m"]'
    before = state(addresses, 'vm.a["down"]', name="own")
    before["outputs"]["instances"] = {"value": [{"member": "m"}]}
    seen = state('vm.a["down"]', name="other")
    seen["resources"] += state('vm.a["m"]', name="own")["resources"]

    planned = plan_without_refresh(READY, before, seen, {})

    assert READY.next_step(planned) == Step.REMOVE_RENAMED
    assert planned.renamed == {'vm.a["down"]'}


@pytest.mark.parametrize(("address", "other"), [("vm.a", "disk.a"), ("disk.a", "vm.a")])
def test_destroy_without_a_refresh_stops_for_a_reused_id_while_the_node_is_ready(
    address: str, other: str
) -> None:
    before = state("vm.a disk.a", address, name="own")
    seen = state(address, name="other")
    seen["resources"] += state(other, name="own")["resources"]

    planned = plan_without_refresh(
        READY, before, seen, {resource_id(address): MissingResource(Stage.MISSING)}
    )

    assert_step(READY.next_step(planned), f"cannot find {address} with its name")
    assert verification_result(READY, planned)["losses"] == {resource_id(address): address == "vm.a"}


def test_destroy_without_a_refresh_spares_the_reused_id_of_a_ready_members_disk() -> None:
    before = state('vm.a["m"] disk.a["m"]', 'disk.a["m"]', name="own")
    before["outputs"]["instances"] = {"value": [{"member": "m"}]}
    seen = state('disk.a["m"]', name="other")
    seen["resources"] += state('vm.a["m"]', name="own")["resources"]

    planned = plan_without_refresh(READY, before, seen, {})

    assert READY.next_step(planned) == Step.REMOVE_RENAMED
    assert planned.renamed == {'disk.a["m"]'}


@pytest.mark.parametrize(("address", "is_kept"), [("box.a", True), ("vm.a", False)])
def test_missed_resource_of_a_ready_node_stays_missing_unless_the_destroy_must_read_it(
    address: str, *, is_kept: bool
) -> None:
    before = state("box.a vm.a", address)

    planned = READY.without_refresh(RefreshResult.of(before, before))

    assert READY.next_step(planned) == Step.PROCEED
    assert bool(READY.kept_by_destroy(planned)) == is_kept
    assert planned.found_vms == {"vm.a"}


def test_stop_for_a_returned_member_names_only_what_is_still_missing() -> None:
    before = state("vm.a disk.a", "vm.a disk.a")
    before["outputs"]["instances"] = {"value": []}
    assert_step(READY.next_step(RefreshResult.of(before, state("disk.a"))), "cannot find vm.a although")


@pytest.mark.parametrize(
    ("verification", "before", "expected"),
    [
        (READY, STORED, "All other resources were destroyed"),
        (READY, REMOVED, None),
        (USUAL, STORED, None),
        (replace(READY, allow_missing=True), STORED, None),
    ],
)
def test_destroy_keeps_missing_resources_while_the_node_is_ready(
    verification: Verification, before: State, expected: str | None
) -> None:
    assert_step(verification.kept_by_destroy(RefreshResult.of(before, state(""))), expected)


@pytest.mark.parametrize(
    ("verification", "details"),
    [
        (USUAL, {"resources": []}),
        (replace(USUAL, changed=("credentials",)), {"unproven": [CLOUD], "blocked": True}),
    ],
)
def test_destroy_without_a_refresh_is_no_witness(verification: Verification, details: dict[str, Any]) -> None:
    planned = plan_without_refresh(verification, STORED, STORED, {})
    assert verification_result(verification, planned) == {"credentials": "key", "matches": (), **details}


def test_report_before_a_plan_has_only_the_credentials() -> None:
    assert verification_result(USUAL) == {"credentials": "key", "matches": ()}
    assert verification_result(Verification()) == {}


def test_provider_with_a_long_name_is_not_reported() -> None:
    assert provider_list([CLOUD, "x" * (MAX_PROVIDER_LENGTH + 1)]) == [CLOUD]


def test_job_verifies_unless_it_has_no_request_or_may_miss_resources() -> None:
    verifications = USUAL, Verification(), replace(USUAL, allow_missing=True)
    assert [one.wanted for one in verifications] == [True, False, False]


def test_unknown_settings_stay_the_only_change() -> None:
    assert pod("new", credentials=VERIFIED, changed=["unknown"]).changed == ("unknown",)


def test_installed_providers_are_those_of_the_lock_file_with_an_account(tmp_path: Path) -> None:
    assert installed_providers(tmp_path) == set()
    blocks = (f'provider "example.com/{name}" {{}}\n' for name in (CLOUD, "hashicorp/random"))
    (tmp_path / ".terraform.lock.hcl").write_text("".join(blocks))
    assert installed_providers(tmp_path) == {CLOUD}


def test_request_is_optional_but_must_be_an_object(tmp_path: Path) -> None:
    config = tmp_path / "captf/config"
    assert read_verification(tmp_path, config, {}) == Verification()
    (tmp_path / REQUEST_FILE).write_text("[]")
    with pytest.raises(PrepareError, match="is not a JSON object"):
        read_verification(tmp_path, config, {})


def test_only_the_keys_of_the_mounted_secret_are_credentials(tmp_path: Path) -> None:
    config = tmp_path / "captf/config"
    mounted = credentials_directory(config)
    (mounted / "folder").mkdir(parents=True)
    (mounted / "..data").write_text("of the kubelet")
    (mounted / "KEY").write_text("key")
    (tmp_path / REQUEST_FILE).write_text("{}")
    expected = PodCredentials({"KEY": b"key"}, {}, (), {}).fingerprint("")
    assert read_verification(tmp_path, config, {}).credentials == expected


def test_job_that_verifies_nothing_proceeds() -> None:
    assert Verification().next_step(NO_REFRESH) == Step.PROCEED


@pytest.mark.parametrize(
    ("verification", "reached", "expected"),
    [
        (DROPS, ["vm.a"], "cannot find disk.a because the refresh failed first"),
        (replace(DROPS, noted=frozenset({resource_id("disk.a")})), ["vm.a"], Step.PROCEED),
        (USUAL, ["vm.a"], Step.PROCEED),
        (DROPS, ["vm.a", "disk.a"], Step.PROCEED),
        (DROPS, [], Step.PROCEED),  # The destroy fails for the VM instead.
    ],
)
def test_unread_resource_needs_a_note(
    verification: Verification, reached: list[str], expected: Step | str
) -> None:
    planned = plan_without_refresh(verification, STORED, STORED, {}).with_unread(reached)
    assert_step(verification.next_step(planned), expected)
    has_unread = expected == Step.PROCEED and "disk.a" not in reached
    assert verification_result(verification, planned).get("unread", False) == has_unread


@pytest.mark.parametrize(
    ("verification", "seen", "losses"),
    [
        (READY, NO_VM, {resource_id("vm.a"): True}),
        (DROPS, NO_VM, None),
        (READY, RENAMED, None),
    ],
)
def test_failed_refresh_reports_the_missed_vm_of_a_ready_node(
    verification: Verification, seen: State, losses: dict[str, bool] | None
) -> None:
    report = verification_result(verification, plan_without_refresh(verification, STORED, seen, {}))
    assert (report["blocked"], report.get("losses")) == (True, losses)


@pytest.mark.parametrize(
    ("found", "missing", "is_cleared"),
    [
        ("libvirt_domain.a", "libvirt_volume.a", True),
        ("cloud_instance.a", "cloud_disk.a", True),
        ("box.a", "dns_record.a", True),
        ("libvirt_domain.a", "box.a", False),  # The domain may be a gateway.
        ("libvirt_domain.a", "cloud_network_instance.a", False),
        ("cloud_instance.a", "box.a", False),  # The instance may be a database.
        ("box.a", "cloud_disk.a", False),  # No found resource depends on it.
        ("libvirt_domain.a", "libvirt_domain.b", False),
    ],
)
def test_destroy_without_a_refresh_reports_the_missing_resources_that_are_not_the_instance(
    found: str, missing: str, *, is_cleared: bool
) -> None:
    planned = plan_without_refresh(USUAL, state(f"{found} {missing}", missing), state(found), {})
    assert verification_result(USUAL, planned).get("losses") == (
        {resource_id(missing): False} if is_cleared else None
    )


@pytest.mark.parametrize(
    ("stage", "node_stayed_ready", "is_in_doubt"),
    [(Stage.MOVED, False, True), (Stage.MOVED, True, False), (Stage.OUTLIVED, False, False)],
)
def test_new_name_of_a_moved_instance_of_an_unknown_type_is_in_doubt(
    stage: Stage, node_stayed_ready: bool, is_in_doubt: bool
) -> None:
    record = MissingResource(stage, accepts_new_name=True, node_stayed_ready=node_stayed_ready)
    assert record.with_new_name(set(), set(), is_vm=False).may_be_own == is_in_doubt
