"""A gate needs no code of its own to report its blocker, or to clear the report."""

from __future__ import annotations

import pytest
from tests.support.deletion_case import Case
from tests.support.steps import Scenario, do, given, run_steps

from captf_controllers.jobs.blocker import Blocker
from captf_controllers.reconcile.launch import start

DETAIL = "No Job starts before 22:00"


@pytest.mark.parametrize(
    ("operation", "type_", "setup"),
    [
        ("apply", "ApplyJobSucceeded", Scenario(given.new_object)),
        ("drift", "DriftJobSucceeded", Scenario(given.provisioned, do.wait_for_drift_check)),
        ("destroy", "ApplyJobSucceeded", Scenario(given.provisioned, do.delete)),
        ("restore", "RestoreJobSucceeded", Scenario(given.held_deletion, do.request_restore)),
    ],
)
def test_blocker_with_a_new_reason_is_reported_until_the_job_starts(
    case: Case, monkeypatch: pytest.MonkeyPatch, operation: str, type_: str, setup: Scenario
) -> None:
    run_steps(case, setup)
    operations = (operation, "refresh")  # The membership refresh of a pool is due before its drift check.
    with monkeypatch.context() as patch:
        gate = (lambda _: Blocker("MaintenanceWindow", DETAIL), operations)
        patch.setattr(start, "GATES", (gate, *start.GATES))
        case.settle()
        assert case.unfinished_jobs() == []
        assert case.status_and_reason(type_) == "Unknown/MaintenanceWindow"
        assert DETAIL in case.message(type_)
    case.settle()
    assert len(case.unfinished_jobs()) == 1
    assert "MaintenanceWindow" not in case.status_and_reason(type_)
