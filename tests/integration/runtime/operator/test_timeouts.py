"""Handlers that hang, with and without a timeout."""

import asyncio
import threading

import pytest
from tests.support.notes import NOTE, Note, NoteStatus, StartOperator, create_note, wait_for_ready

from captf_runtime import Client, Operator, Run
from captf_runtime.objects import EVENTS_V1
from captf_runtime.testing.apiserver import ApiServer
from captf_runtime.testing.clock import VirtualClock
from captf_runtime.testing.faults import Match, internal_error
from captf_runtime.testing.waiting import eventually

pytestmark = pytest.mark.api_server(controllers=False)


@pytest.mark.parametrize("handler", ["reconcile", "timer"])
def test_overdue_function_blocks_only_its_object_and_its_late_result_is_stored(
    handler: str, client: Client, start_operator: StartOperator
) -> None:
    operator, clock, may_end, orders = Operator("notes"), VirtualClock(), threading.Event(), []

    def order(note: Note, run: Run) -> NoteStatus:
        if not note.status.server:
            orders.append((note.name, threading.current_thread()))
            assert note.name != "hung" or may_end.wait(120)
        return NoteStatus(server=note.name)

    if handler == "timer":
        operator.reconcile(NOTE, concurrency=1)(lambda note, run: None)
        operator.timer(NOTE, interval=3600, timeout=30)(order)
    else:
        operator.reconcile(NOTE, concurrency=1, timeout=30)(order)
    start_operator(operator, clock=clock)
    try:
        create_note(client, "hung")
        ((_, worker),) = eventually(lambda: orders)
        clock.advance(30)
        assert wait_for_ready(client, "hung", "exceeded its timeout of 30 s").startswith("False")
        client.patch(NOTE, "hung", {"spec": {"text": "new"}}, "default")
        create_note(client, "other")
        eventually(lambda: NOTE.get(client, "other", "default").status.server)
    finally:
        may_end.set()
    wait_for_ready(client, "hung")
    assert NOTE.get(client, "hung", "default").status.server == "hung"
    assert [name for name, _ in orders] == ["hung", "other"]
    eventually(lambda: not worker.is_alive())


def test_timeout_is_reported_although_the_first_status_write_fails(
    api_server: ApiServer, client: Client, start_operator: StartOperator
) -> None:
    operator, clock = Operator("notes"), VirtualClock()
    started, may_end = threading.Event(), threading.Event()

    @operator.reconcile(NOTE, timeout=30)
    def hang(note: Note, run: Run) -> None:
        started.set()
        assert may_end.wait(120)

    start_operator(operator, clock=clock)
    fault = api_server.faults.add(Match(verb="patch", subresource="status"), internal_error(), times=1)
    try:
        create_note(client, "hung")
        assert started.wait(60)
        clock.advance(30)
        assert wait_for_ready(client, "hung", "exceeded its timeout of 30 s").startswith("False")
        assert fault.hits == 1
    finally:
        may_end.set()


def test_finalize_handler_waits_for_an_overdue_function(
    client: Client, start_operator: StartOperator
) -> None:
    operator, clock, may_end, calls = Operator("notes"), VirtualClock(), threading.Event(), []
    operator.finalize(NOTE, "example.com/notes")(
        lambda note, run: calls.append(f"remove {note.status.server}")
    )

    @operator.reconcile(NOTE, concurrency=1, timeout=30)
    def order(note: Note, run: Run) -> NoteStatus:
        if note.name == "hung":
            calls.append("order")
            assert may_end.wait(120)
        return NoteStatus(server="one")

    start_operator(operator, clock=clock)
    try:
        create_note(client, "hung")
        eventually(lambda: calls)
        clock.advance(30)
        NOTE.delete(client, "hung", "default")
        create_note(client, "marker")  # The new worker reaches this after the deletion.
        wait_for_ready(client, "marker")
    finally:
        may_end.set()
    eventually(lambda: len(NOTE.list(client)) == 1)
    assert calls == ["order", "remove one"]


@pytest.mark.parametrize("is_async", [True, False])
def test_waiting_handler_ends_at_its_timeout_and_is_retried(
    is_async: bool, client: Client, start_operator: StartOperator
) -> None:
    operator, clock, calls = Operator("notes"), VirtualClock(), []
    operator.reconcile(NOTE)(lambda note, run: None)

    @operator.finalize(NOTE, "example.com/notes", timeout=30)
    def remove(note: Note, run: Run) -> object:
        calls.append(run.context.remaining())
        if len(calls) > 1:
            return None
        return asyncio.Event().wait() if is_async else run.context.sleep(1e9)

    start_operator(operator, clock=clock)
    create_note(client, "a")
    wait_for_ready(client, "a")
    NOTE.delete(client, "a", "default")
    assert eventually(lambda: calls) == [30]
    clock.advance(30)
    wait_for_ready(client, "a", "False ReconcileFailed the handler exceeded its timeout of 30 s")
    eventually(lambda: clock.advance(1) or not NOTE.list(client))
    assert len(calls) == 2


def test_stuck_handler_without_a_timeout_is_reported(
    client: Client, start_operator: StartOperator, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("captf_runtime.operator.watchdog.STUCK_AFTER", 0)
    operator = Operator("notes")

    @operator.reconcile(NOTE)
    def wait_for_the_report(note: Note, run: Run) -> None:
        eventually(lambda: client.list(EVENTS_V1, "default", field_selector="regarding.name=a"))

    start_operator(operator)
    create_note(client, "a")
    wait_for_ready(client, "a")
    (event,) = client.list(EVENTS_V1, "default", field_selector="regarding.name=a")
    assert (event["type"], event["reason"]) == ("Warning", "HandlerStuck")
