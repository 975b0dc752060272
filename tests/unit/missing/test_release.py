"""Each row of the table at its limits, the time for which a Node counts as alive, and a pool's series of checks."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime, timedelta

import pytest
from tests.support.job_objects import at
from tests.unit.missing.objects import NOW, ago, entry, state_with, vm_entry

from captf_controllers.api.annotations import PAUSED
from captf_controllers.capi.node_health import node_alive_until
from captf_controllers.missing.check_series import CheckSeriesStore
from captf_controllers.missing.release import CheckSeries, Facts, Row, Verdict, decide, is_lost
from captf_controllers.runner.missing.entries import Entry, MissingList
from captf_controllers.runner.plan.summary import MISSING_OUTPUT
from captf_controllers.state.missing import missing_in
from captf_controllers.state.parsing import MAX_RESOURCES, Output
from captf_runtime.objects import Object, format_time

READY = Facts(alive_until=NOW)
GROUP_APPLY = Facts(is_created_by_group=True)


def down_for(seconds: float, *, unpaused_for: float | None = None) -> Facts:
    return Facts(alive_until=ago(seconds), unpaused_at=None if unpaused_for is None else ago(unpaused_for))


def checked(first: float, newest: float) -> Facts:
    return replace(GROUP_APPLY, checks=CheckSeries(ago(first), ago(newest)))


#: The entry, the facts, the row, and the verdict's time in seconds from now.
CASES: dict[str, tuple[Entry, Facts, Row, float | None]] = {
    "allow-missing overrides every doubt": (
        vm_entry(0, is_confirmed=False),
        Facts(is_allowed=True, is_doubted_by_earlier_release=True, alive_until=NOW),
        Row.ALLOWED,
        None,
    ),
    "disk of a Machine in use": (entry(599), Facts(is_in_use=True), Row.IN_USE, 1),
    "disk of a Machine in use after ten minutes": (entry(600), Facts(is_in_use=True), Row.STILL_IN_USE, None),
    "disk of a Machine in use, listed by 0.12.0": (entry(since=""), Facts(is_in_use=True), Row.IN_USE, 600),
    "no plan is offered for a Machine in use": (
        entry(is_confirmed=False),
        Facts(is_in_use=True),
        Row.IN_USE,
        420,
    ),
    "record of a Machine in use": (entry(holds_nothing=True), Facts(is_in_use=True), Row.DELETED, 0),
    "record of 0.12.0": (entry(), Facts(is_doubted_by_earlier_release=True), Row.EARLIER_RELEASE, None),
    "time confirms nothing": (entry(9999, is_confirmed=False), Facts(), Row.UNCONFIRMED, None),
    "destroy of a cluster that misses everything": (
        entry(misses_everything=True),
        Facts(is_destroyed_with_cluster=True),
        Row.NOTHING_FOUND,
        None,
    ),
    "destroy of a cluster that misses a part": (
        entry(),
        Facts(is_destroyed_with_cluster=True),
        Row.DELETED,
        0,
    ),
    "apply of a cluster that misses everything": (entry(misses_everything=True), Facts(), Row.DELETED, 0),
    "VM whose Machine is gone": (vm_entry(), Facts(), Row.NO_MACHINE, None),
    "disk whose Machine is gone": (entry(machine="web"), Facts(), Row.DELETED, 0),
    "VM that never had a Machine": (vm_entry(machine=""), Facts(), Row.DELETED, 0),
    "Node Ready for under ten minutes": (vm_entry(599), READY, Row.ALIVE, 1),
    "Node Ready for ten minutes": (vm_entry(600), READY, Row.OUTLIVED, None),
    "Node down within ten minutes": (vm_entry(1599), down_for(1000), Row.DELETED, -820),
    "Node down after ten minutes": (vm_entry(1600), down_for(1000), Row.OUTLIVED, None),
    "disk of a Ready Node": (entry(600, machine="web"), READY, Row.DELETED, -420),
    "renamed, Node alive after the miss": (vm_entry(300, is_renamed=True), down_for(299), Row.RENAMED, None),
    "renamed disk of a Ready Node": (entry(is_renamed=True), READY, Row.RENAMED, None),
    "renamed, Node down at the miss": (vm_entry(300, is_renamed=True), down_for(300), Row.DELETED, -120),
    "missed for under three minutes": (entry(179), Facts(), Row.RECENT, 1),
    "new miss of a Node that has long been down": (vm_entry(179), down_for(9999), Row.RECENT, 1),
    "Node down for under three minutes": (vm_entry(300), down_for(179), Row.RECENT, 1),
    "Node down for three minutes": (vm_entry(300), down_for(180), Row.DELETED, 0),
    "under a minute after a pause": (vm_entry(300), down_for(300, unpaused_for=59), Row.RECENT, 1),
    "a minute after a pause": (vm_entry(300), down_for(300, unpaused_for=60), Row.DELETED, 0),
    "disk just after a pause": (entry(), down_for(300, unpaused_for=0), Row.DELETED, 0),
    "pool without a complete check": (entry(599), GROUP_APPLY, Row.NOT_LOST, 1),
    "pool without a complete check for ten minutes": (entry(600), GROUP_APPLY, Row.UNCHECKED, None),
    "pool with one check": (entry(900), checked(100, 100), Row.NOT_LOST, 80),
    "pool with two checks in under three minutes": (entry(900), checked(200, 21), Row.NOT_LOST, -20),
    "pool with two checks three minutes apart": (entry(900), checked(200, 20), Row.DELETED, -20),
    "pool whose checks have missed only another resource": (entry(190), checked(900, 11), Row.NOT_LOST, -10),
}


@pytest.mark.parametrize("name", CASES)
def test_first_matching_row_decides(name: str) -> None:
    missing, facts, row, seconds = CASES[name]
    assert decide(missing, facts, NOW) == Verdict(row, None if seconds is None else at(seconds))


def test_each_row_has_a_case() -> None:
    assert {row for _, _, row, _ in CASES.values()} == set(Row)


@pytest.mark.parametrize(
    ("verdict", "checks"),
    [
        (Verdict(Row.ALLOWED), CheckSeries(ago(900), NOW)),
        (Verdict(Row.RECENT, NOW), CheckSeries(ago(900), NOW)),
        (Verdict(Row.DELETED, ago(900)), None),
    ],
)
def test_resource_is_lost_only_if_it_counts_as_deleted_and_was_checked(
    verdict: Verdict, checks: CheckSeries | None
) -> None:
    assert not is_lost(verdict, checks)


@pytest.mark.parametrize(
    "since",
    [
        "",
        "soon",
        "2026-01-01",
        "2026-01-01T00:00:00",
        "2026-02-30T00:00:00Z",
        "0001-01-01T00:00:00+23:00",
        "\ud800",
    ],
    ids=ascii,
)
def test_entry_without_a_valid_time_waits(since: str) -> None:
    assert decide(vm_entry(since=since), READY, NOW) == Verdict(Row.RECENT)
    assert decide(entry(since=since), Facts(), NOW) == Verdict(Row.RECENT)


def test_time_in_the_future_counts_as_now() -> None:
    assert decide(entry(since="9999-12-31T23:59:59Z"), Facts(), NOW) == Verdict(Row.RECENT, at(180))


def test_earliest_time_does_not_release_the_vm_of_a_ready_node() -> None:
    assert decide(vm_entry(since="0001-01-01T00:00:00Z"), READY, NOW) == Verdict(Row.OUTLIVED)


def read(value: bytes) -> MissingList:
    return missing_in(replace(state_with(), outputs={MISSING_OUTPUT: Output(value, b"", False)}))


@pytest.mark.parametrize(
    "value",
    [
        b"null",
        b"[]",
        b'"text"',
        b"{",
        b"\xff",
        b"[" * 100_000,
        b'{"entries":"vm"}',
        b'{"entries":[null,1,"vm",[],{}]}',
        b'{"entries":[{"address":"vm","since":"2020-01-01T00:00:00Z","is_confirmed":"true"}]}',
        b'{"entries":[{"address":7,"since":1,"machine":{},"is_confirmed":true}]}',
        b'{"addresses":["vm",1,null],"removed":3,"unread":{}}',
    ],
    ids=lambda value: ascii(value[:40]),
)
def test_malformed_list_releases_nothing(value: bytes) -> None:
    assert not any(decide(one, Facts(), NOW).is_released for one in read(value).entries)


def test_oversized_list_is_not_decoded() -> None:
    assert read(b'{"entries":[' + b"{}," * (MAX_RESOURCES + 1) + b"{}]}") == MissingList()


def machine(*conditions: tuple[str, str, datetime], **metadata: object) -> Object:
    listed = [
        {"type": type_, "status": status, "lastTransitionTime": format_time(time)}
        for type_, status, time in conditions
    ]
    return {"metadata": metadata, "status": {"conditions": listed}}


@pytest.mark.parametrize(
    ("obj", "seconds_ago"),
    [
        (machine(("NodeReady", "True", ago(900)), ("NodeHealthy", "False", ago(900))), 0),
        (machine(("NodeReady", "Unknown", ago(900)), ("NodeHealthy", "Unknown", ago(60))), 60),
        (machine(("NodeReady", "False", ago(60)), ("NodeHealthy", "False", ago(900))), 60),
        (machine(("NodeReady", "Unknown", at(900)), ("NodeHealthy", "Unknown", ago(60))), 0),
        (machine(("NodeReady", "Unknown", ago(900)), ("Deleting", "True", ago(1))), 900),
        (machine(("NodeReady", "Unknown", ago(900)), annotations={PAUSED: ""}), 0),
        (machine(creationTimestamp=format_time(ago(30))), 30),
        (machine(), 0),
    ],
    ids=[
        "Ready",
        "slow clock",
        "later NodeReady",
        "fast clock",
        "terminating",
        "paused",
        "just moved",
        "no time",
    ],
)
def test_node_is_alive_until_the_last_change_of_its_conditions(obj: Object, seconds_ago: float) -> None:
    assert node_alive_until(obj, NOW) == ago(seconds_ago)


def test_series_lasts_from_the_end_of_the_first_check_to_the_start_of_the_newest() -> None:
    store = CheckSeriesStore()
    store.add("pool", ago(300), ago(280) + timedelta(microseconds=1))
    for now in (ago(80), NOW):
        store.add("pool", ago(100), now)
        assert store.get("pool") == CheckSeries(ago(280), ago(100))
    assert store.get("another pool") is None


def test_series_starts_again_after_its_end() -> None:
    store = CheckSeriesStore()
    store.end("pool")
    store.add("pool", ago(300), ago(280))
    store.end("pool")
    store.add("pool", ago(20), NOW)
    assert store.get("pool") == CheckSeries(NOW, ago(20))
