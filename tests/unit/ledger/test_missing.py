from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from captf_controllers.ledger.missing import MissingRecord
from captf_controllers.runner.plan.missing import MAX_MISSING, Stage, decode_history, encode_history

NONE = MissingRecord("suffix")


def minute(number: float) -> datetime:
    return datetime(2026, 1, 1, tzinfo=UTC) + timedelta(minutes=number)


START = minute(-60)


def after(*events: tuple[float, str], clock_offset: float = 0) -> MissingRecord:
    """Return the losses after Jobs that miss the instance, and observations of a Node that is ready or down."""
    losses = NONE
    for time, event in events:
        now = minute(time + clock_offset)
        if event == "miss":
            losses = losses.after_job({"vm": True}, minute(time), now)
        else:
            losses = losses.with_node(is_ready=event == "ready", observed_since=START, now=now)
        losses = MissingRecord.parse(losses.encode(), "suffix")
    return losses


@pytest.mark.parametrize("clock_offset", [-20, 0, 20])
@pytest.mark.parametrize(
    ("events", "moved"),
    [
        ([(9.9, "ready")], False),
        ([(10, "ready")], True),
        ([(7, "miss"), (10, "ready")], True),
        ([(10, "ready"), (11, "down"), (12, "miss"), (12, "down")], True),
        ([(11, "down")], False),
        ([(5, "down"), (60, "ready")], False),
        ([(5, "down"), (60, "miss"), (69, "ready")], False),
        ([(5, "down"), (60, "miss"), (70, "ready")], True),
    ],
)
def test_node_outlives_a_loss_after_ten_minutes_without_an_interruption(
    events: list[tuple[float, str]], moved: bool, clock_offset: float
) -> None:
    assert after((0, "miss"), *events, clock_offset=clock_offset).has_moved is moved


def test_loss_ends_when_a_job_finds_the_resource() -> None:
    assert after((0, "miss"), (10, "ready")).after_job({}, minute(11), minute(11)).encode() is None


def test_resource_without_which_the_instance_was_found_never_becomes_the_instance() -> None:
    losses = NONE.after_job({"disk": False}, minute(0), minute(0)).with_node(
        is_ready=True, observed_since=START, now=minute(10)
    )
    history = losses.after_job({"disk": True, "vm": True}, minute(11), minute(11)).history(None)
    assert (history["disk"].stage, history["vm"].stage) == (Stage.OUTLIVED, Stage.MISSING_INSTANCE)
    sent = encode_history(history)
    assert sent == {
        "missed": ["disk", "vm"],
        "renamable": ["disk"],
        "outlived": ["disk"],
        "contradicted": ["vm"],
    }
    assert decode_history(sent) == history


@pytest.mark.parametrize(("became_ready", "renamable"), [(None, False), (-1, False), (1, False), (3, True)])
def test_new_name_is_accepted_if_the_node_became_ready_after_the_last_miss(
    became_ready: int | None, renamable: bool
) -> None:
    losses = after((0, "miss"), (2, "miss"))
    assert losses.history(minute(became_ready) if became_ready else None)["vm"].accepts_new_name is renamable


def test_largest_record_can_be_read() -> None:
    keys = [f"{number:08x}" for number in range(2 * MAX_MISSING)]
    losses = NONE.after_job(dict.fromkeys(keys, False), minute(0.001), minute(0.001))
    losses = losses.including(keys, None, minute(1))
    assert len(losses.items) == MAX_MISSING
    assert MissingRecord.parse(losses.encode(), "suffix") == losses


@pytest.mark.parametrize(
    "text",
    [
        "[",
        '{"suffix":"copied","items":{"vm":{"outlived":true}}}',
        '{"suffix":"suffix","items":{"vm":{"readySince":"2026-01-01T00:00:00"}}}',
        '{"suffix":"suffix","items":{"vm":{}}}' + " " * 4096,
    ],
    ids=["malformed", "copied", "no time zone", "oversized"],
)
def test_unusable_annotation_has_no_losses(text: str) -> None:
    assert MissingRecord.parse(text, "suffix") == NONE


@pytest.mark.parametrize(("checked", "was_back"), [(None, True), (4, True), (5, True), (6, False)])
def test_return_of_a_node_ends_only_with_a_later_check(checked: int | None, was_back: bool) -> None:
    stored = after((0, "miss"), (1, "down")).with_returns({"vm": minute(5)}, minute(0)).encode()
    losses = MissingRecord.parse(stored, "suffix").with_returns({}, minute(checked) if checked else None)
    record = decode_history(encode_history(losses.history(None)))["vm"]
    assert (record.node_was_back, record.accepts_new_name) == (was_back, False)
    assert not losses.node_was_back("disk")


def test_returns_of_a_large_pool_fit_into_the_annotation() -> None:
    returned = {f"{number:08x}": minute(5) for number in range(5000)}
    stored = after((0, "miss")).with_returns(returned, None).encode()
    assert all(map(MissingRecord.parse(stored, "suffix").node_was_back, returned))


def test_first_successful_check_after_a_failed_one_is_a_first_miss() -> None:
    losses = NONE.with_state(["vm"], minute(0), minute(0)).with_instances(["id"], minute(0))
    losses = losses.after_failed_check(minute(3)).with_state(["vm"], minute(0), minute(4))
    losses = MissingRecord.parse(losses.encode(), "suffix")
    losses = losses.with_state(["vm"], minute(9), minute(9)).with_instances(["id"], minute(9))
    assert not losses.is_instance_lost("id", minute(9))
    assert losses.is_instance_lost("id", minute(12))


def test_check_with_the_time_of_a_failed_one_neither_ends_nor_restarts_the_wait() -> None:
    losses = NONE.with_state(["vm"], minute(0), minute(0)).with_instances(["id"], minute(0))
    losses = losses.after_failed_check(minute(3))
    assert losses.with_state(["vm"], minute(3), minute(4)) == losses
    assert not losses.is_instance_lost("id", minute(3))


def test_failed_check_does_not_withdraw_a_second_check_that_has_agreed() -> None:
    losses = NONE.with_state(["vm"], minute(0), minute(0)).with_state(["vm"], minute(3), minute(3))
    assert losses.after_failed_check(minute(4)) == losses


@pytest.mark.parametrize("second_check", [None, minute(4)], ids=["pending", "has agreed"])
def test_second_check_of_a_disk_does_not_confirm_a_later_miss_of_the_vm(
    second_check: datetime | None,
) -> None:
    losses = NONE.with_state(["disk"], minute(0), minute(0)).with_state(["disk"], second_check, minute(4))
    for now in (minute(10), minute(11)):
        losses = losses.with_state(["disk", "vm"], minute(9), now)
        assert losses.second_check_time(has_checked=True) == minute(13)
