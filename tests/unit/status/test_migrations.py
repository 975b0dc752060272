"""The facts of a condition are read from the status that an older manager wrote."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from captf_controllers.api import causes
from captf_controllers.api.workspace import ConditionFacts, WorkspaceStatus
from captf_controllers.status.conditions import Conditions
from captf_controllers.status.observation import stored_observations

REJECTED = (
    "The request POST jobs was rejected: exceeded quota. The controller retries. To fix this, change the quota, "
    "policy, admission webhook or permission that rejects the request"
)


@pytest.mark.parametrize("stored", [None, "an earlier rejection"])
def test_rejection_is_read_from_the_message_of_an_older_manager(stored: str | None) -> None:
    type_ = "RequestRejected"
    conditions = Conditions.of(()).set(type_, "True", type_, REJECTED, now=datetime.now(UTC))
    facts = (ConditionFacts(type=type_, rejection=stored),)
    status = WorkspaceStatus(conditions=conditions.items, condition_facts=facts)
    assert stored_observations(status)[type_].rejection == "exceeded quota"


def test_wait_for_a_test_of_credentials_is_read_from_an_older_manager() -> None:
    type_ = "ApplyJobSucceeded"
    conditions = Conditions.of(()).set(
        type_, "Unknown", "WaitingForClusterOperation", "", now=datetime.now(UTC)
    )
    facts = (ConditionFacts(type=type_, cause="AwaitingWitness"),)
    status = WorkspaceStatus(conditions=conditions.items, condition_facts=facts)
    assert stored_observations(status)[type_].cause == causes.AWAITING_TEST
