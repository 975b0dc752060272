"""`captf why` tells a backoff from a Job that could not start, in the status of this and of earlier releases."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from captf_controllers.advice.catalog import advice_for
from captf_controllers.api.workspace import ConditionFacts, WorkspaceStatus
from captf_controllers.deletion import waits
from captf_controllers.deletion.facts import Facts
from captf_controllers.jobs.blocker import Blocker
from captf_controllers.observe.evidence import Subject
from captf_controllers.status.conditions import Conditions
from captf_controllers.status.observation import Observations, facts_to_store, stored_observations

SUBJECT = Subject("TerraformMachine", "team-a", "m1", "5f1d3c2a-0000-4000-8000-00000000000a")
TYPE = "ApplyJobSucceeded"
OLD_TEXT = "the last destroy failed"


def stored(message: str, facts: tuple[ConditionFacts, ...] | None) -> Observations:
    now = datetime(2026, 1, 1, tzinfo=UTC)
    conditions = Conditions().set(TYPE, "False", "DestroyFailed", message, now=now).items
    return stored_observations(WorkspaceStatus(conditions=conditions, condition_facts=facts))


@pytest.mark.parametrize("resources_missing", [False, True])
def test_backoff_without_its_job_is_no_blocker_in_any_wording(resources_missing: bool) -> None:
    facts = Facts(subject=SUBJECT, destroy_backoff=60.0, resources_missing=resources_missing)
    (condition,) = waits.for_backoff(facts).conditions
    reworded = condition._replace(message="Other words. Retrying.", detail="Other words")
    conditions = stored(reworded.message, facts_to_store({TYPE: reworded}))
    assert waits.recorded_blocker(SUBJECT, conditions, "destroy") is None


@pytest.mark.parametrize(
    "facts", [None, (ConditionFacts(type=TYPE, detail=OLD_TEXT),)], ids=["v0.1.0", "v0.6.0"]
)
def test_backoff_of_an_earlier_release_keeps_its_meaning(facts: tuple[ConditionFacts, ...] | None) -> None:
    conditions = stored(f"{OLD_TEXT}. Next attempt not before 2026-01-01T00:01:00Z.", facts)
    assert waits.recorded_blocker(SUBJECT, conditions, "destroy") is None
    assert advice_for(conditions[TYPE]).options == advice_for(conditions[TYPE]._replace(cause="")).options


def test_destroy_that_could_not_start_is_a_blocker() -> None:
    blocker = Blocker("DestroyFailed", "The stored inputs cannot be read")
    (condition,) = waits.for_blocker(Facts(subject=SUBJECT), "destroy", blocker, abandonable=True).conditions
    conditions = stored(condition.message, facts_to_store({TYPE: condition}))
    assert waits.recorded_blocker(SUBJECT, conditions, "destroy") == blocker
