"""The facts that a decision needs are read from the status of every release."""

from __future__ import annotations

from datetime import UTC, datetime

import msgspec
import pytest

from captf_controllers.api.owner import Owner
from captf_controllers.api.workspace import WorkspaceStatus
from captf_controllers.observe.previous import FailedJob, Previous, read_previous
from captf_controllers.observe.side_effects import SideEffect

OWNER = Owner("TerraformMachine", "team-a", "m1", "uid")
SINCE = datetime(2026, 1, 1, tzinfo=UTC)
DESTROY = "captf-m-m1-destroy-a1-0a1b2c"
FAILURE = f"Job {DESTROY}: step destroy failed: boom"


def read(condition: str, message: str = "", **fields: object) -> Previous:
    """Read a status with one condition. Without `conditionFacts`, it is a status that v0.1.0 wrote."""
    stored = dict(zip(("type", "status", "reason"), condition.split("/"), strict=True))
    conditions = [stored | {"message": message, "lastTransitionTime": "2026-01-01T00:00:00Z"}]
    return read_previous(OWNER, msgspec.convert({"conditions": conditions, **fields}, WorkspaceStatus))


def test_pause_of_the_cluster_is_told_apart_from_the_annotation() -> None:
    by_cluster = Previous(paused=True, pause_changed_at=SINCE, cluster_paused_since=SINCE)
    assert read("Paused/True/Paused", "Cluster prod has spec.paused: true") == by_cluster
    assert read("Paused/True/Paused", conditionFacts=[{"type": "Paused", "cause": "Cluster"}]) == by_cluster
    assert read("Paused/True/Paused", "The annotation is set") == Previous(
        paused=True, pause_changed_at=SINCE
    )


def test_end_of_a_pause_is_remembered() -> None:
    assert read("Paused/False/NotPaused") == Previous(pause_changed_at=SINCE)


@pytest.mark.parametrize("reason", ["LeftBehind", "CRDDeleted", "StaleOwnerReference"])
def test_held_deletion_stays_held(reason: str) -> None:
    assert read(f"Paused/True/{reason}", "why").side_effect == SideEffect(reason, "why")


@pytest.mark.parametrize(
    "fields", [{}, {"conditionFacts": [{"type": "ApplyJobSucceeded", "job": DESTROY, "detail": FAILURE}]}]
)
@pytest.mark.parametrize(("last", "failed"), [("destroy", True), ("restore", True), ("apply", False)])
def test_destroy_has_failed_only_if_it_has_run(fields: dict[str, object], last: str, failed: bool) -> None:
    message = f"{FAILURE}. Next attempt after the backoff. Ways out: retain."
    previous = read(
        "ApplyJobSucceeded/False/DestroyFailed", message, lastRun={"job": "j", "operation": last}, **fields
    )
    assert previous.failed_destroy == (FailedJob(DESTROY, "DestroyFailed", FAILURE) if failed else None)
