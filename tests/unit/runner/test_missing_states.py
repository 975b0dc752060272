"""The list of missing resources, and the states in which a Job stores it."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from tests.unit.runner.verification_inputs import A, B, entry, of, refresh, state

from captf_controllers.runner.missing.entries import Entry, MissingList
from captf_controllers.runner.missing.states import (
    after_check,
    after_failed_apply,
    after_partial_apply,
    before_restore,
    list_in,
    with_list,
)
from captf_controllers.runner.plan.refresh_result import RefreshResult, addresses_in
from captf_controllers.runner.plan.summary import MISSING_OUTPUT, PlanError

VM = entry("vm.a")
LISTED = MissingList((VM,))


def values(**outputs: Any) -> dict[str, Any]:
    return {name: {"value": value} for name, value in outputs.items()}


@pytest.mark.parametrize(
    "listed", [MissingList(), LISTED, MissingList(reported=("vm.a",)), MissingList(unread=("disk.a",))]
)
def test_list_is_stored_as_the_next_serial_and_an_empty_one_has_no_output(listed: MissingList) -> None:
    before = state("vm.a disk.a", [entry("disk.a")])
    before["outputs"] |= values(provider_id="x")
    stored = with_list(before, listed)
    assert (list_in(stored), stored["serial"], stored["resources"]) == (listed, 2, before["resources"])
    assert stored["outputs"].keys() == {"provider_id", *[MISSING_OUTPUT] * any(listed)}


def test_backup_gets_the_current_entries_of_its_resources_and_keeps_the_rest() -> None:
    disk = entry("disk.a")
    backup = state("vm.a disk.a", [disk, VM._replace(since="earlier")], id="1")
    restored = before_restore(backup, MissingList((VM, entry("vm.removed", id="2"))))
    assert restored == state("vm.a disk.a", [disk, VM], id="1")


def test_backup_from_before_a_move_gets_the_entry_at_its_own_address() -> None:
    restored = before_restore(state("vm.old", id="1"), MissingList((entry("vm.new"),)))
    assert restored == state("vm.old", [entry("vm.old")], id="1")


@pytest.mark.parametrize(
    "backup", [state("vm.a", [VM], id="1"), state("vm.a", id="2"), state("disk.a", id="1")]
)
def test_backup_is_unchanged_if_it_lacks_no_entry(backup: dict[str, Any]) -> None:
    assert before_restore(backup, LISTED) is None


def test_spared_resource_leaves_the_state() -> None:
    assert addresses_in(with_list(state("vm.a disk.a"), MissingList(), without={"vm.a"})) == {"disk.a"}


def test_addresses_of_an_earlier_release_are_confirmed_entries_unless_they_left_the_state() -> None:
    listed = MissingList.of({"addresses": ["vm.a", "vm.b"], "removed": ["vm.b"]})
    assert (listed.entries, listed.addresses) == ((Entry("vm.a", is_confirmed=True),), {"vm.a", "vm.b"})


def test_member_of_the_wrong_type_counts_as_absent() -> None:
    value = {"entries": [{"address": "vm.a", "id": 1, "is_confirmed": "true"}], "unread": [1, "disk.a"]}
    assert MissingList.of(value) == MissingList((Entry("vm.a"),), unread=("disk.a",))
    assert MissingList.of("text") == MissingList()


def test_digest_covers_each_field() -> None:
    changed = [
        VM._replace(**{name: not old if isinstance(old, bool) else "x"}) for name, old in VM._asdict().items()
    ]
    assert len({one.digest for one in (VM, *changed)}) == len(VM) + 1


def checked(listed: MissingList, before: dict[str, Any], after: dict[str, Any], *, ready: bool) -> Any:
    """Return the state after a check that has missed the VM. `before` and `after` are outputs."""
    refreshed = refresh("disk.a", "vm.a")
    refreshed = replace(refreshed, before={**refreshed.before, "outputs": before}, outputs=after)
    return after_check(refreshed, listed, has_ready_node=ready)


@pytest.mark.parametrize(
    ("observed", "ready", "health"),
    [({}, False, "degraded"), ({}, True, "running"), ({"health": {"state": "stopped"}}, False, "stopped")],
)
def test_check_keeps_a_missing_resource_and_the_outputs_that_follow_from_it(
    observed: dict[str, Any], ready: bool, health: str
) -> None:
    before = values(provider_id="x", health={"state": "running"}, replicas=2, instances=["a"])
    after = values(provider_id=None, replicas=1, **observed)
    stored = checked(LISTED, before, after, ready=ready)
    outputs = {name: one["value"] for name, one in stored["outputs"].items()}
    assert (outputs["provider_id"], outputs["replicas"], outputs["instances"]) == ("x", 1, ["a"])
    assert outputs["health"]["state"] == health
    assert (addresses_in(stored), list_in(stored)) == ({"vm.a", "disk.a"}, MissingList((VM,), ("vm.a",)))
    assert checked(LISTED, stored["outputs"], after, ready=ready) is None


def test_check_that_finds_everything_again_stores_the_refreshed_outputs_without_a_list() -> None:
    refreshed = refresh("vm.a", listed=[VM])
    refreshed = replace(refreshed, after={**refreshed.after, "outputs": values(provider_id="x")})
    stored = after_check(refreshed, MissingList(), has_ready_node=False)
    assert stored is not None
    assert stored["outputs"] == values(provider_id="x")


def test_check_stores_a_new_name_although_no_output_has_changed() -> None:
    assert after_check(refresh("disk.a"), MissingList(), has_ready_node=False) is None
    assert after_check(refresh(renamed="disk.a"), MissingList(), has_ready_node=False) is not None


def test_partial_apply_keeps_only_the_entries_of_the_members_that_it_has_left_out() -> None:
    listed = MissingList((entry(of(A), A), entry(of(B), B)))
    stored = after_partial_apply(state(of(A), listed.entries), listed, {A})
    assert stored is not None
    assert list_in(stored) == MissingList(listed.entries[:1], (of(A),))
    assert after_partial_apply(stored, listed, {A}) is None


def test_failed_apply_keeps_only_a_dropped_resource_whose_lookup_may_have_failed() -> None:
    refreshed = refresh("disk.a", "helm_release.a vm.a")
    stored = after_failed_apply(refreshed, state("disk.a"))
    assert stored is not None
    assert (addresses_in(stored), stored["serial"]) == ({"disk.a", "helm_release.a"}, 2)
    assert after_failed_apply(refreshed, stored) is None


@pytest.mark.parametrize("type_", ["libvirt_cloudinit_disk", "libvirt_ignition", "libvirt_combustion"])
def test_libvirt_seed_is_a_file_of_the_job_unless_it_is_in_a_storage_pool(type_: str) -> None:
    file = state(f"{type_}.seed", path="/tmp/seed")
    volume = state(f"{type_}.seed", pool="default")
    assert not RefreshResult.of(file, state("")).not_found
    assert RefreshResult.of(volume, state("")).not_found == {f"{type_}.seed"}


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
