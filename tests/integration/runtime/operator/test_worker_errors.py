"""A handler passes on the `NotLeader` of a forked worker, although its own process still leads."""

import pytest
from tests.support.notes import NOTE, NoteStatus, StartOperator, create_note

from captf_runtime import Client, NotLeader, Operator
from captf_runtime.objects import EVENTS_V1
from captf_runtime.testing.waiting import eventually

pytestmark = pytest.mark.api_server(controllers=False)


@pytest.mark.parametrize(
    ("handler", "options"), [("reconcile", {}), ("timer", {"interval": 0.1}), ("daemon", {})]
)
def test_failure_is_reported_and_retried(
    client: Client, start_operator: StartOperator, handler: str, options: dict[str, float]
) -> None:
    operator = Operator("notes")
    errors = [NotLeader()]
    if handler != "reconcile":
        operator.reconcile(NOTE)(lambda note, run: None)

    @getattr(operator, handler)(NOTE, **options)
    def work(note, run):
        if errors:
            raise errors.pop()
        return NoteStatus("done")

    start_operator(operator)
    create_note(client, "a")
    eventually(lambda: NOTE.get(client, "a", "default").status.text == "done")
    eventually(lambda: any("NotLeader" in event["note"] for event in client.list(EVENTS_V1, "default").items))
