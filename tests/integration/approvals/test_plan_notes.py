"""A plan Job removes a released resource with another name from the state, so it needs a note like an apply."""

from __future__ import annotations

import json
from datetime import timedelta

from tests.support.environment import OUTPUTS, TEAM, Harness
from tests.support.state_secrets import document, payload

from captf_controllers.api import labels
from captf_controllers.runner.missing.entries import Entry, MissingList
from captf_controllers.runner.missing.states import with_list
from captf_controllers.state.not_found_notes import read_note
from captf_runtime.objects import SECRET, format_time

KIND, NAME = "TerraformCluster", "prod"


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
