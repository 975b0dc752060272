"""The choice of the members that a pool adds and removes, and their names."""

from __future__ import annotations

import re
from collections import Counter

import pytest

from captf_controllers.api import names
from captf_controllers.pool.scaling_and_rollout import (
    MAX_BURST,
    Changes,
    Member,
    decide,
    observe,
    surge_limit,
)


def test_new_members_go_to_the_emptiest_failure_domains() -> None:
    members = [Member(name="m", failure_domain="a", ready=True)]
    assert decide(members, 5, ["c", "b", "a"]).add == ("b", "c", "a", "b")
    assert decide([], 10**9, []).add == (None,) * MAX_BURST


def test_scale_in_prefers_marked_then_unready_then_outdated_members_then_full_domains() -> None:
    members = [
        Member(name="marked", ready=True, marked=True),
        Member(name="unready", outdated="version"),
        Member(name="outdated", ready=True, outdated="version"),
        Member(name="z", ready=True, failure_domain="a"),
        *(Member(name=name, ready=True, failure_domain="b") for name in ("b1", "b2")),
    ]
    assert list(decide(members, 2, []).remove) == ["marked", "unready", "outdated", "b2"]


def test_scale_in_removes_a_failed_member_before_one_that_is_starting() -> None:
    members = [
        Member(name="a-failed", has_instance=False, failures=1),
        Member(name="b-new", has_instance=False),
        Member(name="c-booting"),
        Member(name="d-warming", ready=True, warming_up=True),
        Member(name="e-available", ready=True),
    ]
    assert list(decide(members, 1, []).remove) == ["a-failed", "b-new", "c-booting", "d-warming"]


@pytest.mark.parametrize(("full", "chosen"), [("a", ("b", "c")), ("b", ("c", "a")), ("c", ("a", "b"))])
def test_failing_members_move_to_the_following_failure_domains(full: str, chosen: tuple[str, str]) -> None:
    members = [Member(name=name, failure_domain=full, failures=2) for name in "xy"]
    assert decide(members, 2, ["c", "a", "b"], due="xy").add == chosen
    assert decide(members, 2, ["c", "a", "b"]) == Changes((), {}), "the backoff has not ended"
    assert decide(members, 2, [full], due="xy") == Changes((), {}, ("x", "y"))


def test_reverted_version_removes_the_member_that_never_became_ready() -> None:
    members = [Member(name="old", ready=True), Member(name="broken", outdated="version")]
    assert list(decide(members, 1, []).remove) == ["broken"]


def test_silent_member_with_data_is_removed_last_unless_it_is_outdated_or_marked() -> None:
    members = [
        Member(name="marked", protected=True, marked=True),
        Member(name="never joined", outdated="version"),
        Member(name="silent and outdated", protected=True, has_instance=False, outdated="version"),
        Member(name="outdated", ready=True, outdated="version"),
        Member(name="newer", ready=True, created=2),
        Member(name="older", ready=True, created=1),
        Member(name="silent", protected=True, created=3),
    ]
    assert list(decide(members, 0, []).remove) == [one.name for one in members]


@pytest.mark.parametrize(
    ("replicas", "removed"),
    [
        (5, ["marked"]),
        (4, ["marked", "never joined"]),
        (3, ["marked", "never joined"]),
        (2, ["marked", "never joined"]),
        (1, ["marked", "never joined", "newer"]),
    ],
)
def test_scale_in_removes_no_working_member_in_place_of_a_silent_one_with_data(
    replicas: int, removed: list[str]
) -> None:
    members = [
        Member(name="marked", ready=True, marked=True),
        Member(name="never joined"),
        Member(name="newer", ready=True, created=2),
        Member(name="older", ready=True, created=1),
        *(Member(name=name, protected=True) for name in ("silent", "also silent")),
    ]
    assert list(decide(members, replicas, []).remove) == removed


def test_rollout_waits_while_the_instance_of_its_new_member_is_in_doubt() -> None:
    members = [
        Member(name="old", ready=True, outdated="version"),
        Member(name="new", ready=True, in_doubt=True),
    ]
    assert decide(members, 1, []) == Changes((), {})


@pytest.mark.parametrize(
    ("max_surge", "replicas", "limit"),
    [(None, 50, 1), (5, 2, 5), ("10%", 100, 10), ("10%", 11, 2), ("10%", 0, 1), (0, 9, 1), ("many", 9, 1)],
)
def test_max_surge_is_rounded_up_to_a_member(max_surge: int | str | None, replicas: int, limit: int) -> None:
    assert surge_limit(max_surge, replicas) == limit


@pytest.mark.parametrize(
    ("old", "joined", "booting", "replicas", "added", "removed"),
    [
        pytest.param(10, 0, 0, 10, 1, (0, 0), id="the first batch has one member"),
        pytest.param(9, 0, 1, 10, 1, (0, 0), id="the only new member has not joined"),
        pytest.param(9, 1, 0, 10, 4, (0, 0), id="full batch"),
        pytest.param(2, 8, 0, 10, 2, (0, 0), id="last batch"),
        pytest.param(9, 4, 1, 10, 0, (0, 0), id="one member of the batch has not joined"),
        pytest.param(9, 5, 0, 10, 0, (4, 0), id="the batch has joined"),
        pytest.param(9, 4, 0, 10, 0, (3, 0), id="one member of the batch was removed"),
        pytest.param(10, 0, 1, 7, 0, (2, 1), id="scale-in while the first member does not join"),
        pytest.param(9, 1, 6, 10, 0, (0, 2), id="maxSurge was lowered"),
    ],
)
def test_rollout_in_batches(
    old: int, joined: int, booting: int, replicas: int, added: int, removed: tuple[int, int]
) -> None:
    members = [
        *(Member(name=f"old-{number}", ready=True, outdated="version") for number in range(old)),
        *(Member(name=f"joined-{number}", ready=True) for number in range(joined)),
        *(Member(name=f"booting-{number}") for number in range(booting)),
    ]
    changes = decide(members, replicas, [], max_surge=4)
    groups = Counter(name.partition("-")[0] for name in changes.remove)
    assert (len(changes.add), (groups["old"], groups["booting"]), groups["joined"]) == (added, removed, 0)


def test_scale_to_zero_does_not_wait_for_a_rollout() -> None:
    members = [Member(name="old", ready=True, outdated="version"), Member(name="new")]
    assert decide(members, 0, []).remove.keys() == {"old", "new"}


def test_draining_member_is_replaced_and_held_member_is_not() -> None:
    assert decide([Member(name="m", stage="draining")], 1, []).add == (None,)
    assert decide([Member(name="m", stage="held")], 1, []).add == ()


@pytest.mark.parametrize("pool", ["workers", "eu.prod", "a" * 56 + ".b" * 90])
def test_member_names_are_host_names(pool: str) -> None:
    name = names.new_member_name(pool)
    assert re.fullmatch(r"[a-z0-9][-a-z0-9]{5,62}", name)
    assert names.is_member_name(pool, name)
    assert not names.is_member_name(pool, f"{name}-1")


def test_long_pool_name_is_hashed_as_in_cluster_api() -> None:
    assert names.pool_label_value("a" * 63) == "a" * 63
    assert names.pool_label_value("a" * 64) == "hash_2W8PhQ_z"


@pytest.mark.parametrize(
    ("replicas", "deleted", "newest", "added", "removed"),
    [
        pytest.param(4, 1, 0, 1, [], id="no scale-in"),
        pytest.param(3, 1, 0, 1, ["unanswered"], id="scale-in and one deletion"),
        pytest.param(3, 2, 0, 2, ["unanswered"], id="scale-in and two deletions"),
        pytest.param(3, 1, 10, 0, [], id="the replacement is the unanswered creation"),
    ],
)
def test_unanswered_creation_does_not_take_the_place_of_a_deleted_member(
    replicas: int, deleted: int, newest: int, added: int, removed: list[str]
) -> None:
    members = [
        Member(name="unanswered", created=newest, has_instance=False, failures=1, may_have_untracked_vm=True),
        *(Member(name=f"deleted-{number}", stage="draining", deleted=10) for number in range(deleted)),
        *(Member(name=f"running-{number}", ready=True) for number in range(3 - deleted)),
    ]
    changes = decide(members, replicas, [])
    assert (len(changes.add), list(changes.remove)) == (added, removed)


@pytest.mark.parametrize(
    ("stage", "other_stage", "reason", "message"),
    [
        ("active", "held", "MemberDeletionHeld", "other"),
        ("active", "draining", "MemberDraining", "other"),
        ("active", "drained", "MemberDestroying", "other"),
        ("active", "active", "MembersReady", "2 of 2 members are ready"),
        ("drained", "draining", "MemberDestroying", "missing"),
    ],
)
def test_missing_member_is_reported_only_if_it_causes_a_wait(stage, other_stage, reason, message) -> None:
    members = [
        Member(name="a", ready=True, stage=stage, awaits_release=True, waiting_for="missing"),
        Member(name="b", ready=True, stage=other_stage, waiting_for="other"),
    ]
    condition = observe(members, Changes((), {}), 2)
    assert (condition.reason, condition.message) == (reason, message)
