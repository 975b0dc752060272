"""Which changes of an object's metadata trigger its handlers."""

import pytest
from tests.support.notes import NOTE, Note, NoteSpec, NoteStatus, StartOperator, create_note, wait_for_ready

from captf_runtime import Client, Operator, Run
from captf_runtime.objects import CONFIG_MAP, finalizers_of, owner_reference_to
from captf_runtime.testing.waiting import eventually

pytestmark = pytest.mark.api_server(controllers=False)


def test_each_change_of_the_metadata_triggers_one_reconcile(
    client: Client, start_operator: StartOperator
) -> None:
    operator, runs = Operator("notes"), []

    @operator.reconcile(NOTE)
    def count(note: Note, run: Run) -> NoteStatus:
        runs.append(note.spec.text)
        return NoteStatus(note.spec.text, ticks=len(runs))

    @operator.finalize(NOTE, "example.com/own")
    def clean_up(note: Note, run: Run) -> None:
        pass

    start_operator(operator)
    create_note(client, "a")
    wait_for_ready(client, "a")
    owner = client.create(CONFIG_MAP, {"metadata": {"name": "owner"}}, "default")
    changes = [
        {"ownerReferences": [owner_reference_to(owner).to_dict()]},
        {"ownerReferences": [owner_reference_to(owner, controller=True).to_dict()]},
        {"ownerReferences": None},
        {"labels": {"a": "b"}},
        {"annotations": {"a": "b"}},
    ]
    for expected, change in enumerate(changes, start=2):
        client.patch(NOTE, "a", {"metadata": change}, "default")
        eventually(lambda expected=expected: NOTE.get(client, "a", "default").status.ticks == expected)
    NOTE.patch(client, NOTE.get(client, "a", "default"), spec=NoteSpec("last"))
    eventually(lambda: NOTE.get(client, "a", "default").status.text == "last")
    assert runs.index("last") == 1 + len(changes), (
        "neither the own finalizer nor the status triggers a reconcile"
    )


def test_handler_that_holds_a_finalizer_while_it_runs_does_not_trigger_itself(
    client: Client, start_operator: StartOperator
) -> None:
    operator, runs = Operator("notes"), []

    @operator.reconcile(NOTE, writes=[NOTE])
    def hold(note: Note, run: Run) -> NoteStatus:
        runs.append(note.name)
        for finalizers in (["example.com/busy"], []):
            run.client.patch(NOTE, note.name, {"metadata": {"finalizers": finalizers}}, note.namespace)
        return NoteStatus(note.spec.text)

    start_operator(operator)
    for name in ("a", "b", "c"):
        create_note(client, name)
        wait_for_ready(client, name)
    assert runs == ["a", "b", "c"]


def test_finalize_handler_can_wait_for_the_other_finalizers(
    client: Client, start_operator: StartOperator
) -> None:
    operator = Operator("notes")

    @operator.reconcile(NOTE)
    def do_nothing(note: Note, run: Run) -> None:
        pass

    @operator.finalize(NOTE, "example.com/own")
    def clean_up_last(note: Note, run: Run) -> None:
        if "example.com/other" in finalizers_of(note.object):
            run.requeue_after(3600)

    start_operator(operator)
    create_note(client, "a")
    wait_for_ready(client, "a")
    client.patch(NOTE, "a", {"metadata": {"finalizers": ["example.com/own", "example.com/other"]}}, "default")
    NOTE.delete(client, "a", "default")
    wait_for_ready(client, "a", "False Deleting")
    client.patch(NOTE, "a", {"metadata": {"finalizers": ["example.com/own"]}}, "default")
    eventually(lambda: not NOTE.list(client, "default"))
