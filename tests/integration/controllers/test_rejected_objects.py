"""While an object has `RequestRejected`, the text of its rejection does not enqueue it."""

from __future__ import annotations

import pytest
from tests.support.environment import TEAM, Harness

from captf_controllers.api.kinds import TERRAFORM_MACHINE
from captf_runtime.objects import Object
from captf_runtime.testing.waiting import eventually


def rejection(message: str) -> Object:
    condition = {
        "type": "RequestRejected",
        "status": "True",
        "reason": "RequestRejected",
        "message": message,
        "lastTransitionTime": "2026-01-01T00:00:00Z",
    }
    return {"status": {"conditions": [condition]}}


def patch(harness: Harness, change: Object) -> None:
    subresource = "status" if "status" in change else ""
    harness.client.patch(TERRAFORM_MACHINE, "first", change, TEAM, subresource=subresource)


def count_reconciles(harness: Harness, reconciled: list[str], marker: str) -> int:
    """Return the number of reconciles of `first`, after the only worker has handled all events so far."""
    harness.create(
        TERRAFORM_MACHINE, {"metadata": {"name": marker}, "spec": {"source": {"image": "a:v1"}}}, TEAM
    )
    eventually(lambda: marker in reconciled)
    return reconciled.count("first")


@pytest.mark.parametrize(
    ("change", "is_enqueued"),
    [
        (rejection("workers-b is forbidden"), False),
        ({"status": {"conditions": None}}, True),
        ({"spec": {"deletionPolicy": "Retain"}}, True),
        ({"metadata": {"annotations": {"captf.io/retry-requested-at": "now"}}}, True),
    ],
    ids=["other text", "condition removed", "spec", "annotation"],
)
def test_only_a_change_beyond_the_rejection_enqueues_the_object(
    harness: Harness, reconciled: list[str], change: Object, is_enqueued: bool
) -> None:
    patch(harness, rejection("workers-a is forbidden"))
    before = count_reconciles(harness, reconciled, "second")
    patch(harness, change)
    assert (count_reconciles(harness, reconciled, "third") > before) == is_enqueued
