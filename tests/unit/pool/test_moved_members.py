"""The record of a member's missed instance follows the checks and the Node."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import msgspec
import pytest

from captf_controllers.api.annotations import INSTANCE_MISSED, PAUSED
from captf_controllers.jobs.verification_report import VerificationReport
from captf_controllers.pool.moved_members import is_member_missed, miss_record
from captf_controllers.runner.plan.missing import ALL_RESOURCES, resource_id
from captf_runtime.objects import format_time


def at(minute: int) -> datetime:
    return datetime(2026, 1, 1, tzinfo=UTC) + timedelta(minutes=minute)


def machine(recorded: str | None, status: str, changed: int) -> dict:
    condition = {"type": "NodeReady", "status": status, "lastTransitionTime": format_time(at(changed))}
    annotations = {INSTANCE_MISSED: recorded} if recorded else {}
    return {"metadata": {"annotations": annotations}, "status": {"conditions": [condition]}}


MISSED = format_time(at(10))
#: The Machine, the check's result, the minute since which the manager has run, the current minute, and the record.
CASES = {
    "first miss": (machine(None, "True", 0), True, 0, 10, MISSED),
    "miss while the Node is down": (machine(None, "Unknown", 5), True, 0, 10, None),
    "no check": (machine(None, "True", 0), None, 0, 10, None),
    "nine minutes": (machine(MISSED, "True", 0), True, 0, 19, MISSED),
    "ten minutes": (machine(MISSED, "True", 0), None, 0, 20, "moved"),
    "found just in time": (machine(MISSED, "True", 0), False, 0, 20, None),
    "Node went down earlier": (machine(MISSED, "Unknown", 19), None, 0, 30, None),
    "Node went down later": (machine(MISSED, "Unknown", 21), None, 0, 30, "moved"),
    "Node has returned": (machine(MISSED, "True", 15), True, 0, 30, format_time(at(30))),
    "manager has restarted": (machine(MISSED, "True", 0), None, 25, 30, MISSED),
    "moved, and down": (machine("moved", "Unknown", 25), True, 0, 30, "moved"),
    "moved back": (machine("moved", "Unknown", 25), False, 0, 30, None),
    "malformed": (machine("yesterday", "True", 0), None, 0, 30, None),
}


@pytest.mark.parametrize("situation", CASES)
def test_record(situation: str) -> None:
    obj, is_missed, observed_since, now, expected = CASES[situation]
    assert miss_record(obj, is_missed=is_missed, observed_since=at(observed_since), now=at(now)) == expected


def test_frozen_condition_of_a_paused_machine_shows_no_move() -> None:
    paused = machine(MISSED, "True", 0)
    paused["metadata"]["annotations"][PAUSED] = ""
    assert miss_record(paused, is_missed=True, observed_since=at(0), now=at(30)) is None


@pytest.mark.parametrize(("is_missed", "expected"), [(None, "moved"), (True, "moved"), (False, None)])
def test_move_in_the_ledger_lasts_until_the_instance_is_found(is_missed, expected) -> None:
    record = miss_record({}, is_missed=is_missed, observed_since=at(0), now=at(30), has_moved_before=True)
    assert record == expected


@pytest.mark.parametrize(
    ("missed", "unknown", "expected"),
    [
        ([], [], False),
        ([resource_id("other")], [resource_id("third")], False),
        ([resource_id("member")], [], True),
        ([resource_id("member")], [ALL_RESOURCES], True),
        ([ALL_RESOURCES], [ALL_RESOURCES], True),
        ([], [resource_id("member")], None),
        ([resource_id("other")], [ALL_RESOURCES], None),
    ],
)
def test_result_shows_whether_a_member_was_missed(missed, unknown, expected) -> None:
    report = VerificationReport(missed_members=missed, unknown_members=unknown)
    assert is_member_missed("member", [report]) is expected


def test_result_of_an_earlier_runner_does_not_show_that_an_unlisted_member_was_found() -> None:
    report = msgspec.convert({"missedMembers": [resource_id("missed")]}, VerificationReport)
    assert (is_member_missed("missed", [report]), is_member_missed("other", [report])) == (True, None)


def test_newest_result_that_has_looked_for_a_member_decides() -> None:
    newer = VerificationReport(unknown_members=(resource_id("unread"),))
    older = VerificationReport(missed_members=(resource_id("unread"), resource_id("found")))
    assert is_member_missed("unread", [newer, older]) is True
    assert is_member_missed("found", [newer, older]) is False
    assert is_member_missed("found", []) is None
