"""The choice of witnesses, and the wait of a first apply."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from captf_controllers.api.owner import Owner
from captf_controllers.ledger import stored_inputs
from captf_controllers.ledger.stored_inputs import WitnessedValues
from captf_controllers.verification.witnesses import (
    ANY_PROVIDER,
    Candidate,
    Decision,
    Request,
    after_blocked_job,
    before_first_apply,
)

NOW = datetime(2026, 1, 1, tzinfo=UTC)


def ago(seconds: int) -> datetime:
    return NOW - timedelta(seconds=seconds)


def candidate(
    name: str,
    providers: tuple[str, ...] | None = ("vms",),
    found_none: tuple[str, ...] | None = None,
    key: str = "new",
    **fields: Any,
) -> Candidate:
    """Describe a machine. With `found_none`, its check has missed resources with `key`."""
    rejected = None if found_none is None else stored_inputs.TestedAccess("", "salt", key, found_none)
    witnessed = WitnessedValues("salt", {}, "old", providers, rejected=rejected)
    return Candidate(Owner("TerraformMachine", "team", name, name), witnessed, **fields)


def first_apply(*candidates: Candidate, providers: tuple[str, ...] = ("vms",), age: int = 0) -> Decision:
    return before_first_apply(candidates, providers, lambda salt: "new", ago(age), NOW)


def asked(decision: Decision) -> list[str]:
    return [owner.name for owner in decision.ask]


def test_ready_machines_are_asked_first_and_failing_ones_last() -> None:
    decision = first_apply(
        candidate("failing", is_in_use=True, check_error="step"),
        candidate("no-node"),
        candidate("paused", is_in_use=True, can_check=False),
        candidate("other-provider", ("dns",), is_in_use=True),
        candidate("ready-1", is_in_use=True),
        candidate("ready-2", is_in_use=True),
    )
    assert asked(decision) == ["ready-1", "ready-2", "no-node"]
    assert decision.awaited == list(decision.ask)


def test_each_provider_gets_its_own_witnesses() -> None:
    machines = [candidate(name) for name in "abcd"]
    assert asked(first_apply(*machines, candidate("e", ("dns",)), providers=("dns", "vms"))) == list("abce")


def test_object_without_recorded_providers_is_asked_but_one_without_resources_is_not() -> None:
    assert asked(first_apply(candidate("a", ()), candidate("b", None), providers=(ANY_PROVIDER,))) == ["b"]


@pytest.mark.parametrize(("seconds", "waits"), [(119, True), (120, False)])
def test_hanging_witness_is_awaited_for_two_minutes(seconds: int, waits: bool) -> None:
    decision = first_apply(candidate("a", request=Request(ago(seconds), "new")))
    assert (decision.ask, bool(decision.awaited), decision.rejected) == ({}, waits, [])


def test_three_failed_witnesses_end_the_test_of_a_key() -> None:
    failed = [candidate(name, check_error="step", request=Request(ago(30), "new", False)) for name in "abc"]
    assert first_apply(*failed, candidate("d")) == Decision({}, [], [])


@pytest.mark.parametrize(("age", "began"), [(100, ago(100)), (0, NOW)], ids=["waiting", "just created"])
def test_another_key_does_not_extend_a_wait(age: int, began: datetime) -> None:
    decision = first_apply(candidate("a", request=Request(ago(100), "older")), candidate("b"), age=age)
    assert {owner.name: request.time for owner, request in decision.ask.items()} == {
        "a": ago(100),
        "b": began,
    }


def test_witness_that_hangs_since_an_older_key_does_not_end_the_wait_for_others() -> None:
    decision = first_apply(candidate("a", request=Request(ago(900), "older")), candidate("b"), age=1000)
    assert [owner.name for owner in decision.awaited] == ["b"]


@pytest.mark.parametrize(
    ("candidates", "rejected"),
    [
        ([candidate("a", found_none=("vms",))], [("vms",)]),
        ([candidate("a", found_none=())], []),
        ([candidate("a", found_none=("vms",)), candidate("b", found_none=())], []),
        ([candidate("a", found_none=("vms",)), candidate("b", ("dns",), found_none=())], [("vms",)]),
        ([candidate("a", found_none=("vms",), key="older")], []),
        ([candidate("a", found_none=("vms",), can_check=False)], []),
        ([candidate("a", found_none=("vms",), is_down=True)], []),
    ],
    ids=["nothing", "a part", "another found a part", "another provider", "older key", "terminating", "dead"],
)
def test_key_is_rejected_only_if_no_witness_finds_anything(
    candidates: list[Candidate], rejected: list[tuple[str, ...]]
) -> None:
    assert [entry.providers for entry in first_apply(*candidates).rejected] == rejected


def after_block(*candidates: Candidate) -> list[str]:
    return [owner.name for owner in after_blocked_job(candidates, ("vms",), ago(20), NOW)]


def test_blocked_jobs_share_their_witnesses() -> None:
    running = candidate("a", request=Request(ago(60), "x"))
    finished = candidate("b", request=Request(ago(10), "x", False))
    assert after_block(running, finished, candidate("c"), candidate("d")) == ["c"]


def test_blocked_job_replaces_hanging_witnesses_and_asks_no_blocked_object() -> None:
    hanging = [candidate(name, request=Request(ago(300), "x")) for name in "abc"]
    assert after_block(
        *hanging, candidate("d", check_error="blocked"), candidate("e", check_error="step")
    ) == ["e"]


def test_objects_whose_checks_proved_nothing_take_turns() -> None:
    earlier = [candidate(name, request=Request(ago(300), "x", False)) for name in "abc"]
    assert after_block(*earlier, candidate("d")) == ["d", "a", "b"]
