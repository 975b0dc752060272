"""The facts that a decision needs are read from the status of every release."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from captf_controllers.jobs.blocker import Blocker
from captf_controllers.observe.previous import FailedJob, Previous, read_previous
from captf_controllers.observe.side_effects import SideEffect
from captf_runtime.objects import Object

TIME = "2026-01-01T00:00:00Z"
SINCE = datetime(2026, 1, 1, tzinfo=UTC)
DESTROY = "captf-m-m1-destroy-a1-0a1b2c"
FAILURE = f"Job {DESTROY}: step destroy failed: boom"
DELETING = {"type": "Deleting", "status": "True", "reason": "Deleting", "lastTransitionTime": TIME}


def read_status(status: Object, **metadata: str | None) -> Previous:
    """Read the status of a terminating machine."""
    stored = {"name": "m1", "uid": "uid", "creationTimestamp": TIME, "deletionTimestamp": TIME} | metadata
    return read_previous({"kind": "TerraformMachine", "metadata": stored, "status": status})


def stored_condition(condition: str, message: str = "") -> Object:
    fields = dict(zip(("type", "status", "reason"), condition.split("/"), strict=True))
    return fields | {"message": message, "lastTransitionTime": TIME}


def read(condition: str, message: str = "", *others: Object, **fields: object) -> Previous:
    """Read a status of an earlier release. Without `conditionFacts`, it is a status that v0.1.0 wrote."""
    return read_status({"conditions": [stored_condition(condition, message), *others], **fields})


def test_conditions_are_not_read_if_the_status_has_the_fields() -> None:
    assert read("Paused/True/LeftBehind", "why", DELETING, lastObserved={}) == Previous()


RECORD = {
    "uid": "uid",
    "observedAt": TIME,
    "sideEffect": {"reason": "CRDDeleted", "message": "why"},
    "destroy": {"outcome": "Succeeded"},
}
STATUSES = {
    "fields": {"lastObserved": {}, "deletion": RECORD},
    "conditions": {
        "conditions": [
            DELETING,
            stored_condition("Paused/True/CRDDeleted", "why"),
            stored_condition("ApplyJobSucceeded/True/DestroySucceeded"),
        ]
    },
}


@pytest.mark.parametrize("status", STATUSES)
@pytest.mark.parametrize(
    ("metadata", "is_own"),
    [
        ({}, True),
        ({"deletionTimestamp": None}, False),
        ({"uid": "restored", "creationTimestamp": "2026-01-01T00:10:00Z"}, False),
    ],
)
def test_deletion_of_an_earlier_object_can_only_hold_a_destroy(
    status: str, metadata: dict[str, str | None], is_own: bool
) -> None:
    previous = read_status(STATUSES[status], **metadata)
    assert (previous.deleting_since, previous.destroy_succeeded) == (SINCE if is_own else None, is_own)
    assert previous.side_effect == SideEffect("CRDDeleted", "why")


def test_own_deletion_counts_if_the_clock_of_the_manager_is_behind() -> None:
    assert read_status(STATUSES["fields"], creationTimestamp="2026-01-01T00:10:00Z").deleting_since == SINCE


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
    assert read(f"Paused/True/{reason}", "why", DELETING).side_effect == SideEffect(reason, "why")


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        ("DriftDetected/True/DriftReported", Previous(drift="text")),
        ("DriftDetected/False/NoDrift", Previous()),
        ("OutputsPublished/False/OutputsNotPublished", Previous(outputs_published=True)),
    ],
)
def test_drift_and_published_outputs_are_remembered(condition: str, expected: Previous) -> None:
    assert read(condition, "text") == expected


@pytest.mark.parametrize(
    "fields", [{}, {"conditionFacts": [{"type": "ApplyJobSucceeded", "job": DESTROY, "detail": FAILURE}]}]
)
@pytest.mark.parametrize(("last", "failed"), [("destroy", True), ("restore", True), ("apply", False)])
def test_destroy_has_failed_only_if_it_has_run(fields: dict[str, object], last: str, failed: bool) -> None:
    message = f"{FAILURE}. Next attempt after the backoff. Ways out: retain."
    last_run = {"job": "j", "operation": last}
    previous = read("ApplyJobSucceeded/False/DestroyFailed", message, DELETING, lastRun=last_run, **fields)
    assert previous.failed_destroy == (FailedJob(DESTROY, "DestroyFailed", FAILURE) if failed else None)


@pytest.mark.parametrize(
    "facts",
    [
        None,
        [{"type": "ApplyJobSucceeded", "detail": "the last destroy failed"}],
        [{"type": "ApplyJobSucceeded", "cause": "ResourcesMissing"}],
    ],
    ids=["v0.1.0", "v0.6.0", "v0.12.0"],
)
def test_backoff_without_its_job_is_no_blocker(facts: list[Object] | None) -> None:
    message = "the last destroy failed. Next attempt not before 2026-01-01T00:01:00Z."
    previous = read("ApplyJobSucceeded/False/DestroyFailed", message, DELETING, conditionFacts=facts)
    assert previous.blocker("destroy") is None


def test_destroy_that_could_not_start_is_a_blocker() -> None:
    previous = read("ApplyJobSucceeded/False/DestroyFailed", "Unreadable inputs", DELETING, conditionFacts=[])
    assert previous.blocker("destroy") == Blocker("DestroyFailed", "Unreadable inputs")
    assert previous.blocker("restore") is None
