"""While the API server rejects one kind of request, the work finishes or the object names the cause.

Each scenario of the crash tests first runs undisturbed. It then runs again for each kind of request that the manager
sent, with that kind rejected for up to twenty minutes, and must reach the same result afterwards.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import cycle
from typing import Any

import pytest
from tests.chaos.invariants import conditions_of
from tests.chaos.write_scenarios import (
    DELETIONS,
    MAX_RECONCILES,
    POOL,
    READY,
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
from tests.support.fake_server import MANAGER
from tests.support.steps import Step, do, given, run_steps, scenario_id

from captf_controllers.advice.classification import classify
from captf_controllers.api import labels
from captf_controllers.rbac.sweep import sweep_all
from captf_runtime.client import ApiError
from captf_runtime.testing.faults import Action, Match, error, forbidden

CAUSE = "rules.example.com"
DENIED_READ = forbidden(f"the authorizer {CAUSE} does not allow this")
DENIED_WRITE = forbidden(f'admission webhook "{CAUSE}" denied the request: not today')
UNREACHABLE_WEBHOOK = error(
    500, "InternalError", f'failed calling webhook "{CAUSE}": failed to call webhook: connection refused'
)


@pytest.fixture(scope="module")
def shared_harness() -> Iterator[Harness]:
    with AdmittingHarness(shipped_role=True) as harness:
        yield harness


@dataclass
class Work:
    """A creation, an update or a deletion that is about to begin."""

    case: Case
    is_done: Callable[[], bool]
    snapshot: Callable[[Case], dict[str, Any]]
    module: Module = Module.SUCCEEDS

    def run(self, rounds: int) -> bool:
        """Reconcile, approve plans and finish Jobs. Return whether the work was done within `rounds`."""
        for _ in range(rounds):
            self._settle()
            approve_plans(self.case.harness)
            if jobs := startable_jobs(self.case):
                self.case.advance(1)
                finish_job(self.case, jobs[0], self.module)
            elif self.is_done() and not self.case.unfinished_jobs():
                return True
            else:
                self.case.advance(240)
        return False

    def result(self) -> dict[str, Any]:
        """Finish the work, and return what a user then sees."""
        assert self.run(MAX_RECONCILES), conditions_of(self.case.object)
        assert "RequestRejected" not in conditions_of(self.case.object)
        sweep_all(self.case.harness.client)
        return self.snapshot(self.case)

    def _settle(self) -> None:
        """Reconcile again after each write to the object, as its watch does, whatever the backoff is."""
        for _ in range(8):
            before = self.case.object
            try:
                self.case.reconcile()
            except* ApiError as failed:
                if CAUSE not in repr(failed.exceptions):
                    raise
            if self.case.object == before:
                return
        raise AssertionError(f"a loop of writes: {self.case.harness.writes()[-8:]}")


def rejections(harness: Harness) -> list[tuple[Match, Action]]:
    """Return the rejections of each kind of request that the manager has sent.

    To save time, the kinds of write get the two responses in turn, unless `ON_REQUEST` is set.
    """
    both = [DENIED_WRITE, UNREACHABLE_WEBHOOK]
    for_writes = cycle([both] if os.environ.get("ON_REQUEST") else [[one] for one in both])
    sent = sorted({(one.verb, one.resource, one.subresource) for one in harness.requests()})
    return [
        (Match(verb, resource, subresource=subresource, user=MANAGER), response)
        for verb, resource, subresource in sent
        # A manager that may not read CRDs uses discovery, which the fake API server does not serve.
        if resource != "customresourcedefinitions"
        for response in ([DENIED_READ] if verb in ("get", "list") else next(for_writes))
    ]


def assert_reported(case: Case, rejected: Match) -> None:
    assert f'captf_needs_attention{{kind="{case.kind}",name="{case.name}"' in case.harness.scrape()
    if (rejected.resource, rejected.subresource) != (f"{case.kind.lower()}s", "status"):
        assert classify(case.object).needs_person
        assert CAUSE in str(conditions_of(case.object))


def without_notes(result: dict[str, Any]) -> dict[str, Any]:
    secrets = {name: one for name, one in result["secrets"].items() if labels.NOT_FOUND not in one["labels"]}
    return result | {"secrets": secrets}


def reject_each_request(work: Work, *, abandons: bool = False) -> None:
    harness = work.case.harness
    start = harness.checkpoint()
    harness.rewind(start)
    expected = work.result()
    for match, response in rejections(harness):
        harness.rewind(start)
        fault = harness.server.faults.add(match, response)
        try:
            if not work.run(5):
                assert_reported(work.case, match)
            assert fault.hits
            fault.remove()
            if abandons and (match.verb, match.resource) == ("create", "secrets"):
                # A note that cannot be written does not hold an abandon.
                assert without_notes(work.result()) == without_notes(expected)
            else:
                assert work.result() == expected
        except AssertionError as failure:
            failure.add_note(f"after the response {response.code} to {match}")
            raise


def update_snapshot(case: Case) -> dict[str, Any]:
    """Return `snapshot_with_plans` without superseded plans. A Job whose plan cannot be stored is repeated."""
    result = snapshot_with_plans(case)
    return result | {"plans": [plan for plan in result["plans"] if plan[0] != "Superseded"]}


def deletion_snapshot(case: Case) -> dict[str, Any]:
    """Return `snapshot` without the conditions of a released object, which only a delayed deletion may have."""
    return snapshot(case) | {"conditions": None} if case.released else snapshot_with_plans(case)


@pytest.mark.parametrize(
    ("scenario", "kind"),
    [(scenario, kind) for scenario, kinds in DELETIONS.items() for kind in kinds],
    ids=scenario_id,
)
def test_deletion_reports_and_survives_each_rejection(
    harness: Harness, scenario: tuple[Step, ...], kind: str
) -> None:
    case = Case(harness, kind)
    run_steps(case, *scenario)
    stays = scenario[-1] is do.adopt_retained_state
    work = Work(case, lambda: has_adopted(case) if stays else case.released, deletion_snapshot)
    reject_each_request(work, abandons=do.abandon in scenario)


@pytest.mark.parametrize(
    ("kind", "scenario", "module", "final"),
    [*UPDATES, (POOL, (given.unreconciled_object,), Module.SUCCEEDS, READY)],
    ids=scenario_id,
)
def test_update_reports_and_survives_each_rejection(
    harness: Harness, kind: str, scenario: tuple[Step, ...], module: Module, final: dict[str, str]
) -> None:
    case = Case(harness, kind)
    run_steps(case, *scenario)
    [(type_, wanted)] = final.items()
    reject_each_request(Work(case, lambda: case.status_and_reason(type_) == wanted, update_snapshot, module))
