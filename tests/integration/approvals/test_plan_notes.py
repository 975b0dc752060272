"""A Job gets a note of each resource that it may drop. Even a plan drops a released resource with another name."""

from __future__ import annotations

import json
from datetime import timedelta

import pytest
from tests.support.deletion_case import Case
from tests.support.environment import OUTPUTS, TEAM, Harness
from tests.support.state_secrets import document, payload

from captf_controllers.api import labels
from captf_controllers.runner.missing.entries import Entry, MissingList
from captf_controllers.runner.missing.states import with_list
from captf_controllers.state.not_found_notes import read_note
from captf_runtime.objects import SECRET, format_time

KIND, NAME = "TerraformCluster", "prod"
LONG_AGO = "2020-01-02T03:00:00Z"


def test_plan_job_gets_a_note_of_a_released_resource(harness: Harness) -> None:
    harness.provisioned(KIND, NAME)
    since = format_time(harness.clock.now() - timedelta(minutes=5))
    entry = Entry("x.r0", since=since, is_confirmed=True, is_renamed=True)
    state = json.loads(document(serial=harness.serial(KIND, NAME), outputs=OUTPUTS[KIND], resources=2))
    harness.write_state(
        KIND, NAME, payload=payload(json.dumps(with_list(state, MissingList((entry,)))).encode())
    )

    harness.patch(KIND, NAME, {"spec": {"applyPolicy": "Manual", "source": {"image": "example.com/x:v2"}}})
    harness.settle(KIND, NAME)

    assert "plan" in harness.running_job(NAME)["metadata"]["labels"].values()
    notes = map(read_note, harness.reader.list(SECRET, TEAM, label_selector=labels.NOT_FOUND))
    assert [one.address for note in notes if note for one in note.resources] == ["x.r0"]


@pytest.mark.parametrize(
    ("listed", "noted"),
    [
        pytest.param(
            MissingList((Entry("x.new", "id-r1", LONG_AGO, is_confirmed=True),)), ["x.r1"], id="missing"
        ),
        pytest.param(MissingList(unread=("x.new",)), ["x.r0", "x.r1"], id="unread"),
    ],
)
def test_note_names_a_resource_whose_move_the_state_does_not_have_yet(
    harness: Harness, listed: MissingList, noted: list[str]
) -> None:
    case = Case(harness, KIND)
    case.provision()
    state = json.loads(document(serial=harness.serial(KIND, case.name), outputs=OUTPUTS[KIND], resources=2))
    for resource in state["resources"]:
        resource["instances"] = [{"attributes": {"id": f"id-{resource['name']}"}}]
    harness.write_state(KIND, case.name, payload=payload(json.dumps(with_list(state, listed)).encode()))

    case.delete()
    case.settle()

    assert case.job("destroy")
    notes = map(read_note, harness.reader.list(SECRET, TEAM, label_selector=labels.NOT_FOUND))
    assert [one.address for note in notes if note for one in note.resources] == noted
