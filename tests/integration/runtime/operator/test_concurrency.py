"""The rules of "Concurrency" in docs/operator.md on a real API server: scenarios and random interleavings."""

import asyncio
import os
import random
import threading
import time
import uuid
from collections import Counter, defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any

import pytest
from msgspec.structs import replace
from tests.support.notes import NOTE, Note, NoteStatus, StartOperator, create_note, ready, wait_for_ready

from captf_runtime import Client, Operator, ReconcileError, Run
from captf_runtime.client import AlreadyExists, Conflict, InternalError, NotFound
from captf_runtime.objects import (
    CONFIG_MAP,
    finalizers_of,
    is_deleting,
    labels_of,
    name_of,
    resource_version_of,
    uid_of,
)
from captf_runtime.testing.apiserver import ApiServer
from captf_runtime.testing.faults import Match, internal_error
from captf_runtime.testing.running_operator import running_operator
from captf_runtime.testing.waiting import eventually

pytestmark = pytest.mark.api_server(controllers=False)


def test_daemon_updates_neither_wait_for_a_reconcile_nor_make_it_conflict(
    api_server: ApiServer, client: Client, start_operator: StartOperator
) -> None:
    operator = Operator("notes")
    reconciling, updated = asyncio.Event(), asyncio.Event()

    # With one thread, one object shows what six show with the default pool.
    @operator.on_startup
    async def use_one_thread() -> None:
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))

    @operator.reconcile(NOTE, owns=[CONFIG_MAP])
    async def publish(note: Note, run: Run) -> NoteStatus | None:
        if not (color := labels_of(note.object).get("color")):
            return None
        reconciling.set()
        await updated.wait()
        return replace(note.status, text=color)

    @operator.daemon(NOTE)
    async def monitor(note: Note, run: Run) -> None:
        await reconciling.wait()
        await asyncio.to_thread(run.update_status, replace(note.status, ticks=1))
        await run.update_status_async(replace(note.status, ticks=2))
        await run.apply_async(CONFIG_MAP, "obsolete", {})
        await run.delete_async(CONFIG_MAP, "obsolete")
        updated.set()

    start_operator(operator)
    create_note(client, "a")
    wait_for_ready(client, "a")
    client.patch(NOTE, "a", {"metadata": {"labels": {"color": "red"}}}, "default")
    statuses = eventually(lambda: [note.status for note in NOTE.list(client) if note.status.text])
    assert (statuses, len(client.list(CONFIG_MAP, "default"))) == ([NoteStatus("red", 2)], 0)
    assert api_server.requests.select(resource="notes", code=409) == []


def test_async_daemons_need_no_thread_while_they_run_or_wait_for_a_restart(
    client: Client, start_operator: StartOperator
) -> None:
    operator, started = Operator("maps"), set()
    operator.reconcile(CONFIG_MAP, label_selector="n")(lambda obj, run: None)

    @operator.daemon(CONFIG_MAP)
    async def monitor(obj: Any, run: Run) -> None:
        started.add(name_of(obj))
        if int(name_of(obj)) % 2:
            await asyncio.Event().wait()
        run.requeue_after(3600)

    def daemon_threads() -> int:
        return sum(each.name.startswith(("daemon", "operator-request")) for each in threading.enumerate())

    start_operator(operator)
    for number in range(50):
        client.create(CONFIG_MAP, {"metadata": {"name": str(number), "labels": {"n": ""}}}, "default")
    eventually(lambda: len(started) == 50)
    assert daemon_threads() <= 17  # The pool for requests, and the thread that restarts daemons.


def test_finalize_waits_for_a_write_of_a_cancelled_daemon(
    client: Client, start_operator: StartOperator
) -> None:
    operator, writing, may_write, seen = Operator("notes"), threading.Event(), threading.Event(), []
    operator.reconcile(NOTE, owns=[CONFIG_MAP])(lambda note, run: None)
    operator.finalize(NOTE, "example.com/notes")(
        lambda note, run: seen.extend(map(name_of, client.list(CONFIG_MAP, "default")))
    )

    class SlowContent:
        def model_dump(self, **_: object) -> dict[str, Any]:
            writing.set()
            may_write.wait(120)
            return {}

    @operator.daemon(NOTE)
    async def publish(note: Note, run: Run) -> None:
        await asyncio.to_thread(run.apply, CONFIG_MAP, "late", SlowContent())

    start_operator(operator)
    create_note(client, "a")
    try:
        assert writing.wait(60)
        NOTE.delete(client, "a", "default")
        wait_for_ready(client, "a", "Waiting for daemon publish")
        client.patch(NOTE, "a", {"metadata": {"labels": {"reconcile": "again"}}}, "default")
        create_note(client, "marker")
        wait_for_ready(client, "marker")
        assert ready(client, "a").startswith("False Deleting")
    finally:
        may_write.set()
    eventually(lambda: "late" in seen)


class Model:
    """Records the handlers that are running for each object, and each violation of the concurrency model."""

    EXCLUSIVE = frozenset({"reconcile", "finalize", "timer", "async timer"})

    def __init__(self, seed: int) -> None:
        self.random, self.lock = random.Random(seed), threading.Lock()
        self.running: defaultdict[str, set[str]] = defaultdict(set)
        self.started: defaultdict[str, Counter[str]] = defaultdict(Counter)
        self.violations: list[str] = []
        self.failure_rate = 0.15
        self.orders: Counter[str] = Counter()
        self.servers: dict[str, str] = {}  # The UID of the object for which each server was ordered.

    def order_server(self, note: Note) -> str:
        """Create a server in a cloud that assigns the ID, so that only the status can identify it."""
        server = uuid.uuid4().hex
        self.orders[uid_of(note.object)] += 1
        self.servers[server] = uid_of(note.object)
        return server

    @contextmanager
    def handler(self, name: str, note: Note) -> Iterator[float]:
        """Check the start of a handler, yield the seconds that it should work, and fail at random."""
        with self.lock:
            running, started = self.running[uid_of(note.object)], self.started[uid_of(note.object)]
            rules = {
                "overlaps itself": name in running,
                "overlaps an exclusive handler": name in self.EXCLUSIVE and running & self.EXCLUSIVE,
                "overlaps the finalize handler": "finalize" in running or (name == "finalize" and running),
                "runs after the finalize handler": name != "finalize" and started["finalize"],
                "runs before the first reconcile": name not in ("reconcile", "finalize")
                and not started["reconcile"],
                "runs without the finalizer": not finalizers_of(note.object),
            }
            self.violations += [f"{name} of {note.name} {rule}: {running}" for rule in rules if rules[rule]]
            running.add(name)
            started[name] += 1
            seconds, fails = self.random.uniform(0, 0.02), self.random.random() < self.failure_rate
        try:
            yield seconds
            if fails and "daemon" not in name:
                raise ReconcileError("random failure")
        finally:
            with self.lock:
                running.discard(name)

    def check_idle(self) -> None:
        with self.lock:
            self.violations += [f"{names} outlived on_shutdown" for names in self.running.values() if names]

    def operator(self) -> Operator:
        operator = Operator("notes")
        operator.on_shutdown(self.check_idle)

        @operator.reconcile(NOTE, owns=[CONFIG_MAP], concurrency=2)
        async def reconcile(note: Note, run: Run) -> NoteStatus:
            with self.handler("reconcile", note) as seconds:
                await asyncio.sleep(seconds)
                await run.apply_async(CONFIG_MAP, uid_of(note.object), {"data": {"text": note.spec.text}})
            if not (server := note.status.server):
                server = self.order_server(note)
                await asyncio.sleep(10 * seconds)
            return NoteStatus(note.spec.text, server=server)  # This overwrites the field of the async daemon.

        @operator.finalize(NOTE, "example.com/notes")
        @operator.timer(NOTE, interval=0.05)
        def finalize_or_tick(note: Note, run: Run) -> None:
            with self.handler("finalize" if is_deleting(note.object) else "timer", note) as seconds:
                time.sleep(seconds)
            if is_deleting(note.object):
                self.servers.pop(note.status.server, None)

        @operator.timer(NOTE, interval=0.07)
        async def tick(note: Note, run: Run) -> None:
            with self.handler("async timer", note) as seconds:
                await asyncio.sleep(seconds)

        @operator.daemon(NOTE)
        def idle(note: Note, run: Run) -> None:
            with self.handler("daemon", note) as seconds:
                try:
                    run.context.sleep(3600)
                finally:
                    time.sleep(seconds)

        @operator.daemon(NOTE)
        async def count(note: Note, run: Run) -> None:
            with self.handler("async daemon", note) as seconds:
                while True:
                    with suppress(InternalError):
                        await asyncio.to_thread(run.update_status, replace(note.status, ticks=7))
                    await asyncio.sleep(0.02 + seconds)

        return operator


@pytest.mark.parametrize("seed", range(int(os.environ.get("CAPTF_INTERLEAVINGS", "2"))))
def test_random_interleavings_follow_the_model_and_converge(
    seed: int, api_server: ApiServer, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    # On a busy machine, the writes during the shutdown can take longer than their usual limit.
    monkeypatch.setattr("captf_runtime.operator.reconciler._FINAL_WRITES_SHARE", 1)
    model, choices = Model(seed), random.Random(seed)

    def act() -> None:
        name, text = choices.choice("abc"), str(choices.random())
        with suppress(AlreadyExists, Conflict, NotFound):
            match choices.choice(["create", "create", "edit", "edit", "label", "delete", "fault"]):
                case "create":
                    create_note(client, name, text)
                case "edit":
                    client.patch(NOTE, name, {"spec": {"text": text}}, "default")
                case "label":
                    client.patch(NOTE, name, {"metadata": {"labels": {"a": text}}}, "default")
                case "fault":
                    api_server.faults.add(Match(subresource="status"), internal_error(), times=1)
                case "delete":
                    # Without a precondition, the API server can ignore a finalizer that is added during the request:
                    # https://github.com/kubernetes/kubernetes/issues/77988
                    version = resource_version_of(client.get(NOTE, name, "default"))
                    NOTE.delete(client, name, "default", resource_version=version)
        time.sleep(choices.uniform(0, 0.04))  # This varies the interleaving. No assertion depends on it.

    def has_converged() -> bool:
        for note in NOTE.list(client):
            assert not is_deleting(note.object)
            assert (note.status.text, note.status.ticks) == (note.spec.text, 7)
            assert model.servers.get(note.status.server) == uid_of(note.object)
            assert note.conditions.is_true("Ready")
            assert client.get(CONFIG_MAP, uid_of(note.object), "default")["data"] == {"text": note.spec.text}
            assert {"daemon", "async daemon"} <= model.running[uid_of(note.object)]
            assert model.started[uid_of(note.object)].keys() >= {"timer", "async timer"}
        return True

    for is_last in (False, True):  # The first operator shuts down in the middle of its work.
        with running_operator(api_server, model.operator()):
            for _ in range(30):
                act()
            api_server.faults.clear()
            if is_last:
                model.failure_rate = 0
                create_note(client, "last", "text")
                eventually(has_converged)
                for note in NOTE.list(client):
                    NOTE.delete(client, note.name, "default")
                eventually(lambda: not NOTE.list(client))
    assert model.violations == []
    assert [uid for uid, started in model.started.items() if not started["finalize"]] == []
    assert (set(model.orders.values()), model.servers) == ({1}, {})
