"""The entries that a refresh leads to, and the credentials that it tests."""

from __future__ import annotations

from typing import Any

import pytest
from tests.unit.runner.verification_inputs import (
    CLOUD,
    DNS,
    MACHINE,
    NOW,
    POOL,
    TESTED,
    A,
    B,
    entry,
    of,
    pod,
    refresh,
)

from captf_controllers.runner.missing.entries import Entry, MissingList
from captf_controllers.runner.missing.findings import Findings

VM = entry("vm.a")
DOUBTED = entry("vm.a", is_confirmed=False)


@pytest.mark.parametrize(
    ("key", "request_", "found", "is_confirmed"),
    [
        pytest.param("old", {}, "", True, id="no doubt"),
        pytest.param("old", {"changed": ["exports"]}, "vm.b", False, id="other settings"),
        pytest.param("old", {"changed": ["variables.region"]}, "role.a", False, id="wrong region"),
        pytest.param("new", {}, "", False, id="nothing found with a new key"),
        pytest.param("new", {}, "role.a", False, id="only a global role found"),
        pytest.param("new", {}, "dns_record.a", False, id="only another provider tested"),
        pytest.param("new", {}, "vm.b", True, id="another VM tests the key"),
        pytest.param("old", {"tested": {CLOUD: TESTED}}, "", True, id="tested for the provider"),
        pytest.param("old", {"tested": {DNS: TESTED}}, "", False, id="tested for another provider"),
    ],
)
def test_miss_is_confirmed_only_without_a_doubt(
    key: str, request_: dict[str, Any], found: str, is_confirmed: bool
) -> None:
    findings = Findings(pod(key, **request_), refresh(found, "vm.a"))
    assert findings.entries["vm.a"].is_confirmed == is_confirmed
    assert findings.unconfirmed == ([] if is_confirmed else ["vm.a"])


@pytest.mark.parametrize(
    ("found", "missed", "listed", "tested", "untested"),
    [
        ("vm.a disk.a", "", [], {CLOUD}, set()),
        ("disk.a", "vm.a", [], set(), {CLOUD}),
        ("disk.a", "vm.a", [VM], {CLOUD}, set()),
        ("disk.a", "vm.a", [DOUBTED], set(), {CLOUD}),
        ("", "vm.a", [VM], set(), {CLOUD}),
        ("vm.a", "dns_record.a", [], {CLOUD}, {DNS}),
    ],
)
def test_job_tests_its_key_by_finding_each_type_apart_from_confirmed_entries(
    found: str, missed: str, listed: list[Entry], tested: set[str], untested: set[str]
) -> None:
    findings = Findings(pod("new"), refresh(found, missed, listed=listed))
    assert (findings.tested, findings.untested) == (tested, untested)


@pytest.mark.parametrize(
    ("stored", "applies"),
    [
        pytest.param(entry("vm.a", id="", since=""), True, id="from 0.12.0"),
        pytest.param(entry("vm.gone", id="", since=""), False, id="from 0.12.0, no longer in the state"),
        pytest.param(entry("vm.a", id=""), False, id="the resource has got an ID"),
        pytest.param(entry("vm.a", id="2", since=""), False, id="another ID"),
    ],
)
def test_only_an_entry_of_an_earlier_release_applies_to_any_id(stored: Entry, applies: bool) -> None:
    findings = Findings(pod(), refresh("vm.a", listed=[stored]))
    assert [*findings.listed.values()] == ([stored] if applies else [])


def test_entry_without_an_id_follows_no_other_resource() -> None:
    assert MissingList((entry("vm.a", id=""),)).applied_to({"vm.b": ""}) == {}


def test_unread_or_renamed_resource_tests_no_key() -> None:
    for refreshed in (refresh("disk.a", unread="vm.a"), refresh("disk.a", renamed="vm.a")):
        findings = Findings(pod("new"), refreshed)
        assert (findings.found, findings.tested, findings.untested) == ({"disk.a"}, set(), {CLOUD})


def test_first_miss_has_the_time_of_the_job_and_its_machine() -> None:
    assert Findings(pod(**MACHINE), refresh("", "vm.a")).entries == {"vm.a": entry("vm.a", "m", since=NOW)}


@pytest.mark.parametrize("request_", [{}, {"changed": ["exports"]}, {"key": "new"}])
def test_later_miss_keeps_the_time_and_the_confirmation(request_: dict[str, Any]) -> None:
    assert Findings(pod(**request_), refresh("disk.a", "vm.a", listed=[VM])).entries == {"vm.a": VM}


def test_confirmation_keeps_the_time_of_the_doubted_miss() -> None:
    assert Findings(pod(), refresh("disk.a", "vm.a", listed=[DOUBTED])).entries == {"vm.a": VM}


def test_entry_applies_to_one_type_and_id() -> None:
    listed = [entry("vm.a", id="2"), entry("vm.gone", id="3"), entry("volume.gone")]
    findings = Findings(pod(changed=["exports"]), refresh("disk.a", "vm.a", listed=listed))
    assert (findings.listed, findings.entries) == ({}, {"vm.a": DOUBTED._replace(since=NOW)})


def test_entry_follows_a_moved_resource_and_gets_the_member_of_its_new_address() -> None:
    findings = Findings(pod(changed=["exports"], **POOL), refresh("", of(B), listed=[entry(of(A), A)]))
    assert findings.entries == {of(B): entry(of(B), B)}


def test_entry_does_not_pass_to_a_second_resource_with_its_id() -> None:
    assert Findings(pod(), refresh("", "vm.a vm.b", listed=[VM])).listed == {"vm.a": VM}


@pytest.mark.parametrize(
    "since", ["", "yesterday", "2027-01-02", "2027-01-02T03:00:00", "9999-01-02T03:00:00Z"]
)
def test_entry_without_a_valid_time_gets_the_time_of_the_job(since: str) -> None:
    findings = Findings(pod(), refresh("disk.a", "vm.a", listed=[VM._replace(since=since)]))
    assert findings.entries == {"vm.a": VM._replace(since=NOW)}


def test_entry_of_an_earlier_release_gets_its_time_and_id_from_the_next_job() -> None:
    listed = [Entry("vm.a", is_confirmed=True)]
    findings = Findings(pod(changed=["exports"], **MACHINE), refresh("", "vm.a", listed=listed))
    assert findings.entries == {"vm.a": entry("vm.a", "m", since=NOW)}


def test_entry_keeps_what_an_earlier_provider_id_has_shown() -> None:
    listed = entry("box.a", "member", is_vm=True)
    assert Findings(pod(), refresh("disk.a", "box.a", listed=[listed])).entries == {"box.a": listed}


def test_found_resource_loses_its_entry_and_an_unread_one_keeps_it() -> None:
    unread = entry("disk.a", is_confirmed=False, is_renamed=True, misses_everything=True)
    findings = Findings(pod(), refresh("vm.a", unread="disk.a disk.b", listed=[VM, unread]))
    assert findings.entries == {"disk.a": unread}


def test_job_that_may_be_in_another_account_changes_no_entry() -> None:
    renamed = entry("vm.a", is_renamed=True)
    findings = Findings(pod("new"), refresh("dns_record.a", "vm.a", listed=[renamed]))
    assert (findings.unreached, findings.entries) == ({"vm.a"}, {"vm.a": renamed})
    assert Findings(pod(), refresh("dns_record.a", "vm.a", listed=[renamed])).entries == {"vm.a": VM}
    assert not Findings(pod("new"), refresh("role.a", "vm.a")).unreached


def test_another_name_is_recorded_even_with_untested_credentials() -> None:
    findings = Findings(pod("new", **MACHINE), refresh(renamed="vm.a", listed=[entry("vm.a", "m")]))
    assert findings.entries == {"vm.a": entry("vm.a", "m", is_renamed=True)}


@pytest.mark.parametrize(
    ("address", "is_listed", "is_restored", "is_missing"),
    [
        ("vm.a", False, False, True),
        ("disk.a", False, False, False),
        ("disk.a", True, False, True),
        ("disk.a", False, True, True),
    ],
)
def test_another_name_is_a_miss_for_a_vm_and_for_a_listed_or_restored_resource(
    address: str, is_listed: bool, is_restored: bool, is_missing: bool
) -> None:
    refreshed = refresh("role.a", renamed=address, listed=[entry(address)] * is_listed)
    entries = Findings(pod(is_restored=is_restored), refreshed).entries.values()
    assert [(one.is_renamed, one.is_confirmed) for one in entries] == [(True, is_listed)] * is_missing


@pytest.mark.parametrize(
    ("request_", "found", "expected"), [({}, "", True), ({}, "role.a", False), (MACHINE, "", False)]
)
def test_entry_records_that_a_cluster_misses_everything(
    request_: dict[str, Any], found: str, expected: bool
) -> None:
    assert Findings(pod(**request_), refresh(found, "vm.a")).entries["vm.a"].misses_everything == expected
