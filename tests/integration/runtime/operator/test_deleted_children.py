"""A handler that deletes a child sees that deletion, also while the watch of the children lags."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from tests.support.notes import NOTE, Note, NoteSpec, NoteStatus, StartOperator, create_note, wait_for_ready

from captf_runtime import Client, Operator, Run
from captf_runtime.objects import CONFIG_MAP, is_deleting, name_of
from captf_runtime.operator.target import Target
from captf_runtime.testing import faults
from captf_runtime.testing.apiserver import ApiServer
from captf_runtime.testing.waiting import eventually

pytestmark = pytest.mark.api_server(controllers=False)


@contextmanager
def stalled_watch_of_children(api_server: ApiServer) -> Iterator[None]:
    fault = api_server.faults.add(faults.Match(verb="watch", resource="configmaps"), faults.silence())
    api_server.drop_connections()
    eventually(lambda: fault.hits)
    yield
    fault.remove()
    api_server.drop_connections()


def set_text(client: Client, text: str) -> None:
    eventually(lambda: NOTE.patch(client, NOTE.get(client, "a", "default"), spec=NoteSpec(text)))


def wait_for_text(client: Client, text: str) -> None:
    eventually(lambda: NOTE.get(client, "a", "default").status.text == text)


@pytest.mark.parametrize("label", ["unchanged", "changed"])
def test_child_that_is_deleted_and_applied_again_gets_the_new_initial_values(
    api_server: ApiServer, client: Client, start_operator: StartOperator, label: str
) -> None:
    operator = Operator("notes")

    @operator.reconcile(NOTE, owns=[CONFIG_MAP])
    def rotate(note: Note, run: Run) -> NoteStatus:
        if note.status.text != note.spec.text:
            run.delete(CONFIG_MAP, "child")
        content = {"metadata": {"labels": {"text": note.spec.text if label == "changed" else ""}}}
        run.apply(CONFIG_MAP, "child", content, initial={"data": {"key": note.spec.text}})
        return NoteStatus(note.spec.text, ticks=len(run.list(CONFIG_MAP, "default", label_selector="text")))

    start_operator(operator)
    create_note(client, "a", "old")
    eventually(lambda: NOTE.get(client, "a", "default").status.ticks == 1)
    with stalled_watch_of_children(api_server):
        set_text(client, "new")
        wait_for_text(client, "new")
        assert client.get(CONFIG_MAP, "child", "default")["data"] == {"key": "new"}


@pytest.mark.parametrize(
    ("finalizers", "steps"),
    [([], "delete"), (["example.com/keep"], "delete delete"), ([], "create delete")],
    ids=["deleted", "terminating", "created by the same reconcile"],
)
def test_next_reconcile_waits_until_the_cache_shows_the_deletion(
    api_server: ApiServer,
    client: Client,
    start_operator: StartOperator,
    monkeypatch: pytest.MonkeyPatch,
    finalizers: list[str],
    steps: str,
) -> None:
    operator, seen = Operator("notes"), {}
    content = {"metadata": {"labels": {"member": "yes"}, "finalizers": finalizers}}

    @operator.reconcile(NOTE, owns=[CONFIG_MAP])
    def follow_steps(note: Note, run: Run) -> NoteStatus:
        children = run.list(CONFIG_MAP, "default", label_selector="member")
        live = [name_of(child) for child in children if not is_deleting(child)]
        seen.setdefault(note.spec.text, (live, is_stalled))
        for step in note.spec.text.split():
            if step == "create":
                run.apply(CONFIG_MAP, "child", content)
            elif step == "delete":
                run.delete(CONFIG_MAP, "child")
        return NoteStatus(note.spec.text, ticks=len(live))

    is_stalled, timeouts = False, record_cache_timeouts(monkeypatch)
    start_operator(operator)
    existing = 0 if "create" in steps else 1
    create_note(client, "a", "create" * existing)
    wait_for_ready(client, "a")
    eventually(lambda: NOTE.get(client, "a", "default").status.ticks == existing)
    with stalled_watch_of_children(api_server):
        is_stalled = True
        set_text(client, steps)
        wait_for_text(client, steps)
        timeouts.clear()
        set_text(client, "next")
        eventually(lambda: timeouts or "next" in seen)
        is_stalled = False
    wait_for_text(client, "next")
    assert seen["next"] == ([], False)


def test_handler_runs_again_if_its_deleted_child_still_exists(
    api_server: ApiServer, client: Client, start_operator: StartOperator
) -> None:
    operator = Operator("notes")

    @operator.reconcile(NOTE, owns=[CONFIG_MAP])
    def create_then_delete(note: Note, run: Run) -> NoteStatus:
        if note.spec.text == "create":
            run.apply(CONFIG_MAP, "child", {})
        else:
            run.delete(CONFIG_MAP, "child")
        return NoteStatus(note.spec.text)

    start_operator(operator)
    create_note(client, "a", "create")
    wait_for_ready(client, "a")
    # `run.delete` ignores a conflict, so the child remains as if etcd had been restored after its deletion.
    denial = api_server.faults.add(faults.Match(verb="delete", resource="configmaps"), faults.conflict())
    set_text(client, "delete")
    wait_for_text(client, "delete")
    assert client.get(CONFIG_MAP, "child", "default")
    denial.remove()
    set_text(client, "delete again")
    wait_for_text(client, "delete again")
    assert not client.list(CONFIG_MAP, "default", field_selector="metadata.name=child").items


def record_cache_timeouts(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Return a list that gets an entry whenever a reconcile is postponed because the cache is behind."""
    timeouts: list[str] = []
    wait = Target.wait_for_cache

    def recording_wait(target: Target, handler: str) -> bool:
        is_current = wait(target, handler)
        if not is_current:
            timeouts.append(handler)
        return is_current

    monkeypatch.setattr(Target, "wait_for_cache", recording_wait)
    monkeypatch.setattr("captf_runtime.operator.object_state._CACHE_TIMEOUT", 0.2)
    return timeouts
