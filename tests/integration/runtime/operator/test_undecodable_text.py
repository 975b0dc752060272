"""A message that quotes a file name which is not UTF-8 is still reported."""

import pytest
from tests.support.notes import NOTE, Note, NoteSpec, StartOperator, create_note, wait_for_ready

from captf_runtime import Client, Operator, ReconcileError, Run

pytestmark = pytest.mark.api_server(controllers=False)

NAME = b"gr\xf6sse.txt".decode(errors="surrogateescape")


def test_failure_and_conditions_are_stored(client: Client, start_operator: StartOperator) -> None:
    operator = Operator("notes")

    @operator.reconcile(NOTE)
    def read(note: Note, run: Run) -> None:
        if note.spec.text == "fail":
            run.set_condition("Readable", False, "Failed", NAME)
            raise ReconcileError(f"cannot read {NAME}")

    start_operator(operator)
    create_note(client, "a")
    wait_for_ready(client, "a")
    NOTE.patch(client, NOTE.get(client, "a", "default"), spec=NoteSpec("fail"))
    wait_for_ready(client, "a", "False ReconcileFailed cannot read gr?sse.txt")
    assert NOTE.get(client, "a", "default").conditions.message("Readable") == "gr?sse.txt"
