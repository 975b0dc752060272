"""A manager that is killed after any single write leaves enough for its successor to reach the same result.

Each scenario first runs without a crash. The objects are saved after every write of the manager, because they are all
that a manager leaves behind if it is killed at that moment. A new manager then takes over from each saved state.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator

import pytest
from tests.chaos.invariants import TERMINAL_EVENTS
from tests.chaos.write_scenarios import (
    DELETIONS,
    MAX_RECONCILES,
    UPDATES,
    AdmittingHarness,
    Module,
    approve_plans,
    finish_job,
    has_adopted,
    snapshot,
    snapshot_with_plans,
    startable_jobs,
)
from tests.support.deletion_case import Case
from tests.support.environment import Harness
from tests.support.steps import Step, do, run_steps, scenario_id


@pytest.fixture(scope="module")
def shared_harness() -> Iterator[Harness]:
    with AdmittingHarness(shipped_role=True) as harness:
        yield harness


def crash_at_each_write(case: Case, drive: Callable[[], None], stride: int = 1) -> Iterator[int]:
    """Run `drive` to its end several times, and yield after each run.

    The first run has no crash and yields the number of writes before the finalizer was removed. Each later run
    yields the number of the write after which the manager was killed.
    """
    harness, had_finalizer, crashes = case.harness, [], []

    def save(write: int) -> None:
        had_finalizer.append(not case.released)
        crashes.append((write, harness.checkpoint(), list(harness.events.events)))

    harness.rewind(harness.checkpoint())
    harness.write_watch.watch(save)
    drive()
    harness.write_watch.watch(None)
    assert had_finalizer
    yield sum(had_finalizer)
    for last, checkpoint, events in crashes[::stride]:
        # An apply Job records the resourceVersion of the state lock, so the versions must not change.
        harness.server.roll_back(checkpoint.content)
        harness.clock.set(checkpoint.now)
        harness.events.events[:] = events
        harness.restart()
        drive()
        yield last


@pytest.mark.acceptance("RA14", "CG10")
@pytest.mark.parametrize(
    ("scenario", "kind"),
    [(scenario, kind) for scenario, kinds in DELETIONS.items() for kind in kinds],
    ids=scenario_id,
)
def test_deletion_has_the_same_result_after_a_crash_at_any_write(
    harness: Harness, scenario: tuple[Step, ...], kind: str
) -> None:
    case, stays = Case(harness, kind), scenario[-1] is do.adopt_retained_state
    run_steps(case, *scenario)

    def drive() -> None:
        for _ in range(MAX_RECONCILES):
            requeue = case.reconcile()
            if (has_adopted(case) if stays else case.released) and not case.unfinished_jobs():
                return
            if startable_jobs(case):
                case.end()
            else:
                case.advance(requeue or 1)
        raise AssertionError(f"not finished after {MAX_RECONCILES} reconciles")

    def final_events() -> list[str]:
        return [reason for reason in case.reasons() if reason in {*TERMINAL_EVENTS, "RetainedStateAdopted"}]

    crashes = crash_at_each_write(case, drive)
    before_release, expected, expected_events = next(crashes), snapshot(case), final_events()
    for last in crashes:
        assert snapshot(case) == expected, f"killed after write {last}"
        # An event is emitted after its write, so the event of the last write before the crash is lost.
        assert set(final_events()) <= set(expected_events), f"killed after write {last}"
        if last < before_release and not stays:
            assert final_events()[-1:] == expected_events[-1:], f"killed after write {last}"


@pytest.mark.parametrize(("kind", "scenario", "module", "final"), UPDATES, ids=scenario_id)
def test_update_has_the_same_result_after_a_crash_at_any_write(
    harness: Harness, kind: str, scenario: tuple[Step, ...], module: Module, final: dict[str, str]
) -> None:
    """To save time, only every fourth write is tested outside CI."""
    case, [(type_, wanted)] = Case(harness, kind), final.items()
    run_steps(case, *scenario)

    def drive() -> None:
        idle = 0
        for _ in range(MAX_RECONCILES):
            requeue, jobs = case.reconcile(), case.unfinished_jobs()
            approve_plans(harness)
            if startable_jobs(case):
                case.advance(1)
                finish_job(case, jobs[0], module)
                continue
            idle = idle + 1 if not jobs and case.status_and_reason(type_) == wanted else 0
            if idle > 1:
                return
            case.advance(61 if jobs else min(requeue, 600) or 1)
        raise AssertionError(
            f"not finished after {MAX_RECONCILES} reconciles: {case.status_and_reason(type_)}"
        )

    crashes = crash_at_each_write(case, drive, 1 if os.environ.get("CI") else 4)
    next(crashes)
    expected, events = snapshot_with_plans(case), {*case.reasons(), "StuckJobDeleted"}
    for last in crashes:
        assert snapshot_with_plans(case) == expected, f"killed after write {last}"
        assert set(case.reasons()) <= events, f"killed after write {last}"
