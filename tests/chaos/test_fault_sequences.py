"""Explores every sequence of up to three faults against the real rule for "not found".

Faults and repairs happen in any order and at any time. Checks and applies may run at any moment or never, and a
deletion may be requested at any moment. No user approves or overrides anything.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterator
from datetime import datetime
from typing import get_args

import pytest
from tests.chaos.fault_sequences.jobs import Change, Table, run_job
from tests.chaos.fault_sequences.world import (
    LONG_WAIT,
    NODE_LAG,
    PARTS,
    SHORT_WAIT,
    Subject,
    World,
    after_step,
    events,
)

from captf_controllers.missing import release
from captf_controllers.missing.release import Facts, Row, Verdict
from captf_controllers.runner.missing.entries import Entry

#: The parts that a failed refresh may leave unread. Terraform reads a resource after its dependencies.
UNREAD = (("record",), ("record", "vm"), PARTS)

UNTRACKED = "a resource leaves the state without a note"
WRONG_PLACE = "a Job changes resources in another account or region, although one of them exists"
SECOND_VM = "an apply creates the VM or the disk of a Machine again"
STRANGER = "a Job changes someone else's VM"
RUNNING_NODE = "the VM of a Ready Node is left running, or loses its disk"
#: This remains possible, and docs/limits.md describes it.
LEFT_WITH_NOTE = "a VM is left running, and a note names it"


def harms(world: World, subject: Subject, op: str, change: Change) -> Iterator[str]:
    """Judge a change by the true state of the platform."""
    has_machine = subject in ("machine", "member")
    unseen = {part for part in change.touched if world.response(part) == "not found"}
    left = {part for part in change.dropped | unseen if world.exists(part)}
    if left - change.noted:
        yield UNTRACKED
    if not world.is_in_account and any(world.exists(part) for part in ("disk", "record")):
        yield WRONG_PLACE
    if op == "apply" and has_machine and change.dropped & {"vm", "disk"}:
        yield SECOND_VM
    if "vm" in change.touched and world.has_stranger and world.is_in_account:
        yield STRANGER
    if "vm" in left:
        is_ready = has_machine and world.node_works and world.down_for is None
        yield RUNNING_NODE if is_ready else LEFT_WITH_NOTE


def jobs(world: World) -> list[tuple[str, tuple[str, ...]]]:
    """Return the operation and the unread parts of each Job that may run."""
    if not world.is_deleting:
        return [("refresh", ()), ("apply", ())]
    return [("destroy", unread) for unread in (UNREAD if world.refresh_fails else [()])]


def explore(subject: Subject, table: Table, *, until: str = "") -> dict[str, set[frozenset[str]]]:
    """Return the sets of faults that can lead to each harm. The search ends early at the harm `until`."""
    causes = defaultdict(set)
    seen, queue = {World()}, deque([World()])
    while queue and until not in causes:
        world = queue.popleft()
        following = list(events(world, subject))
        for op, unread in jobs(world):
            result = run_job(world, subject, op, unread, table)
            if isinstance(result, World):
                following.append(result)
                continue
            for harm in harms(world, subject, op, result):
                causes[harm].add(world.faults)
        new = set(following) - seen
        seen |= new
        queue.extend(new)
    return causes


def smallest(sets: set[frozenset[str]]) -> list[list[str]]:
    return sorted(sorted(one) for one in sets if not any(other < one for other in sets))


#: A VM is left only if a Job misses it, and no Job reads it under its name for three minutes afterwards.
HIDDEN = [["VM migrated"], ["VM renamed", "one wrong response"], ["one wrong response", "refresh fails"]]


@pytest.mark.long
@pytest.mark.parametrize("subject", get_args(Subject))
def test_three_faults_at_most_leave_a_hidden_vm_with_a_note(subject: Subject) -> None:
    causes = explore(subject, release.decide)
    of_node = ["Node down"] if subject in ("machine", "member") else []
    expected = [[*of_node, *faults] for faults in HIDDEN]
    assert {harm: smallest(sets) for harm, sets in causes.items()} == {LEFT_WITH_NOTE: expected}


def release_everything(entry: Entry, facts: Facts, now: datetime) -> Verdict:
    return Verdict(Row.DELETED)


@pytest.mark.parametrize("harm", [WRONG_PLACE, SECOND_VM, RUNNING_NODE])
def test_search_finds_the_harms_of_a_table_that_releases_everything(harm: str) -> None:
    assert harm in explore("machine", release_everything, until=harm)


@pytest.mark.parametrize("subject", get_args(Subject))
@pytest.mark.parametrize(
    "faults",
    [{"vm": "gone"}, {"has_disk": False}, {"has_record": False}, {"lies_once": True}, {"credentials": "new"}],
    ids=str,
)
def test_destroy_after_an_ordinary_fault_needs_no_person(subject: Subject, faults: dict[str, object]) -> None:
    world = World(is_deleting=True)._replace(**faults)
    for _ in range(LONG_WAIT + SHORT_WAIT + NODE_LAG):
        result = run_job(world, subject, "destroy", (), release.decide)
        if isinstance(result, Change):
            assert list(harms(world, subject, "destroy", result)) == []
            return
        world = after_step(result, subject)
    pytest.fail(f"the destroy still waits in {world}")
