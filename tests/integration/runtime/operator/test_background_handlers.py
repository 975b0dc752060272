"""Timers, daemons, `async def` handlers and startup handlers, on a real API server with a virtual clock."""

import asyncio
import threading
from contextlib import suppress
from queue import Empty, SimpleQueue

import pytest
from msgspec.structs import replace
from tests.support.notes import (
    NOTE,
    Note,
    NoteSpec,
    NoteStatus,
    StartOperator,
    create_note,
    ready,
    wait_for_ready,
)

from captf_runtime import Client, Operator, ReconcileError, Run, TerminalError
from captf_runtime.objects import labels_of
from captf_runtime.testing.apiserver import ApiServer
from captf_runtime.testing.clock import VirtualClock
from captf_runtime.testing.running_operator import running_operator
from captf_runtime.testing.waiting import eventually

pytestmark = pytest.mark.api_server(controllers=False, rbac=True)


def wait_for_status(client: Client, expected: NoteStatus, name: str = "a") -> None:
    eventually(lambda: NOTE.get(client, name, "default").status == expected)


def test_timer_runs_at_its_interval_and_its_failure_holds_ready(
    client: Client, start_operator: StartOperator
) -> None:
    operator, clock, broken, times = Operator("notes"), VirtualClock(), threading.Event(), []
    start = clock.monotonic()
    operator.reconcile(NOTE)(lambda note, run: replace(note.status, text=note.spec.text))

    @operator.timer(NOTE, interval=60, initial_delay=10)
    def tick(note: Note, run: Run) -> NoteStatus:
        times.append(run.clock.monotonic() - start)
        if broken.is_set():
            run.requeue_after(5)
            raise ReconcileError("the backend is down")
        return replace(note.status, ticks=note.status.ticks + 1)

    start_operator(operator, clock=clock)
    note = create_note(client, "a")
    wait_for_ready(client, "a")
    clock.advance(10)
    wait_for_status(client, NoteStatus("", 1))
    broken.set()
    clock.advance(60)
    wait_for_ready(client, "a", "False ReconcileFailed timer tick: the backend is down")
    NOTE.patch(client, note, spec=NoteSpec("changed"))
    wait_for_status(client, NoteStatus("changed", 1))
    assert ready(client, "a").startswith("False")  # A successful reconcile does not hide the failed timer.
    broken.clear()
    clock.advance(5)
    wait_for_ready(client, "a")
    assert (times, NOTE.get(client, "a", "default").status.ticks) == ([10, 70, 75], 2)


def test_daemon_restarts_and_stops_before_the_finalizer(
    client: Client, start_operator: StartOperator
) -> None:
    operator, clock, events, may_stop = Operator("notes"), VirtualClock(), [], threading.Event()
    operator.reconcile(NOTE)(lambda note, run: None)
    operator.finalize(NOTE, "example.com/notes")(lambda note, run: events.append("finalize"))

    @operator.daemon(NOTE)
    def follow(note: Note, run: Run) -> None:
        events.append(f"start {note.spec.text}")
        if len(events) == 1:
            raise ConnectionError
        try:
            if note.spec.text == "second":
                run.update_status(NoteStatus("second"))
            run.context.sleep(3600)
        finally:
            if note.spec.text == "second":
                may_stop.wait(60)
            events.append(f"stop {note.spec.text}")

    start_operator(operator, clock=clock)
    note = create_note(client, "a", "first")
    wait_for_ready(client, "a", "False ReconcileFailed daemon follow: ConnectionError")
    clock.wait_for_waiters(1)
    clock.advance(1)
    eventually(lambda: len(events) == 2)
    assert ready(client, "a").startswith("False")
    clock.advance(60)
    wait_for_ready(client, "a")
    NOTE.patch(client, note, spec=NoteSpec("second"))
    wait_for_status(client, NoteStatus("second"))
    NOTE.delete(client, "a", "default")
    wait_for_ready(client, "a", "False Deleting Waiting for daemon follow to stop.")
    may_stop.set()
    eventually(lambda: not NOTE.list(client))
    assert events == ["start first", "start first", "stop first", "start second", "stop second", "finalize"]


def test_corrected_spec_clears_the_failures_of_a_timer_and_a_daemon(
    client: Client, start_operator: StartOperator
) -> None:
    operator, runs = Operator("notes"), []
    operator.reconcile(NOTE)(lambda note, run: None)

    @operator.timer(NOTE, interval=86_400)
    def back_up(note: Note, run: Run) -> None:
        runs.append(note.spec.text)
        if note.spec.text.startswith("bad timer"):
            raise TerminalError(note.spec.text)

    @operator.daemon(NOTE)
    async def follow(note: Note, run: Run) -> None:
        if note.spec.text == "bad daemon":
            raise TerminalError(note.spec.text)
        await asyncio.Event().wait()

    start_operator(operator, clock=VirtualClock())
    create_note(client, "a", "bad timer 1")
    for text, expected in (
        ("bad timer 1", "False ReconcileFailed timer back_up: bad timer 1"),
        ("bad timer 2", "False ReconcileFailed timer back_up: bad timer 2"),
        ("bad daemon", "False ReconcileFailed daemon follow: bad daemon"),
        ("good", "True Reconciled"),
    ):
        client.patch(NOTE, "a", {"spec": {"text": text}}, "default")
        wait_for_ready(client, "a", expected)
        # The daemon can fail before the timer runs.
        eventually(lambda text=text: text == "good" or text in runs)
    assert runs == ["bad timer 1", "bad timer 2", "bad daemon"]  # A timer that succeeded keeps its interval.


def test_daemon_restores_its_own_status_field_and_no_other(
    api_server: ApiServer, client: Client, start_operator: StartOperator
) -> None:
    operator, commands = Operator("notes"), SimpleQueue[threading.Event]()
    operator.reconcile(NOTE)(lambda note, run: NoteStatus(labels_of(note.object)["team"]))

    @operator.daemon(NOTE)
    def monitor(note: Note, run: Run) -> None:
        while not run.context.stopping:
            with suppress(Empty):
                done = commands.get(timeout=0.05)
                run.update_status(replace(note.status, ticks=1))
                done.set()

    def status_after_update() -> NoteStatus:
        commands.put(done := threading.Event())
        assert done.wait(60)
        return NOTE.get(client, "a", "default").status

    start_operator(operator)
    create_note(client, "a", labels={"team": "red"})
    assert status_after_update() == NoteStatus("red", 1)
    client.patch(NOTE, "a", {"metadata": {"labels": {"team": "blue"}}}, "default")
    wait_for_status(client, NoteStatus("blue", 0))
    assert status_after_update() == NoteStatus("blue", 1)
    writes = len(api_server.requests.select(resource="notes", subresource="status"))
    assert status_after_update() == NoteStatus("blue", 1)
    assert len(api_server.requests.select(resource="notes", subresource="status")) == writes


def test_async_handlers_share_one_loop_and_stop_in_order(api_server: ApiServer, client: Client) -> None:
    operator, events, loops = Operator("notes"), [], set()

    async def record(event: str) -> None:
        await asyncio.sleep(0)
        loops.add(asyncio.get_running_loop())
        events.append(event)

    operator.on_startup(lambda: record("startup"))
    operator.on_shutdown(lambda: record("shutdown"))
    operator.validate(NOTE)(lambda note, request: record("validate"))

    @operator.reconcile(NOTE, when=lambda note: note.spec.text != "ignore")
    async def handle(note: Note, run: Run) -> NoteStatus:
        await record("reconcile")
        if note.spec.text == "exit":
            raise SystemExit
        return replace(note.status, text="done")

    @operator.daemon(NOTE)
    async def wait_forever(note: Note, run: Run) -> None:
        if note.spec.text == "block":
            run.update_status()
        try:
            await asyncio.to_thread(run.update_status, replace(note.status, ticks=1))
            await asyncio.Event().wait()
        finally:
            await record(f"cancelled {note.name}")

    with running_operator(api_server, operator, clock=VirtualClock()):
        failing = create_note(client, "b", "exit")
        wait_for_ready(client, "b", "False ReconcileFailed SystemExit")
        wait_for_status(client, NoteStatus("", 1), "b")
        create_note(client, "c", "block")
        wait_for_ready(client, "c", "use await asyncio.to_thread")
        create_note(client, "a")
        wait_for_status(client, NoteStatus("done", 1))
        NOTE.patch(client, failing, spec=NoteSpec("ignore"))
        eventually(lambda: "cancelled b" in events)
    assert events[:3] + events[-2:] == ["startup", "validate", "reconcile", "cancelled a", "shutdown"]
    (loop,) = loops
    assert loop.is_closed()
