"""A busy watch is read in batches, without losing, reordering or holding back events."""

from __future__ import annotations

import itertools
import threading
from types import SimpleNamespace

import pytest
from tests.support.scripted_server import Received, Reply, ScriptedServer

from captf_runtime.cache import Cache, batching
from captf_runtime.client import Client, TransportError, WatchStream
from captf_runtime.objects import CONFIG_MAP, key_of, name_of, resource_version_of
from captf_runtime.testing.waiting import eventually

DEADLINE = 60


def watch(client: Client) -> WatchStream:
    return client.watch(CONFIG_MAP, resource_version="1", timeout_seconds=600, read_timeout=DEADLINE)


@pytest.mark.parametrize(
    ("seconds_per_event", "padding", "quiet_events"),
    [(0.001, 0, batching.BUSY_EVENTS - 1), (0.05, 0, 80), (0.001, 2000, 80)],
)
def test_watch_pauses_only_with_many_events_and_little_data(
    monkeypatch: pytest.MonkeyPatch, seconds_per_event: float, padding: int, quiet_events: int
) -> None:
    """The server sends each event after the previous one was received, so a read ahead never finds a backlog."""
    received, pauses = threading.Semaphore(0), {}
    names: list[str] = []
    monkeypatch.setattr(batching, "time", SimpleNamespace(monotonic=lambda: len(names) * seconds_per_event))

    def script(request: Received, reply: Reply) -> None:
        reply.start_stream()
        for number in range(80):
            reply.event("ADDED", {"metadata": {"name": str(number)}, "data": {"k": "x" * padding}})
            received.acquire(timeout=DEADLINE)
        reply.end_stream()

    awaited = SimpleNamespace(wait=lambda seconds: pauses.setdefault(len(names), seconds))
    with ScriptedServer(script) as server, server.client() as client, watch(client) as stream:
        for event in batching.in_batches(stream, awaited):
            names.append(name_of(event.decode()))
            received.release()
    assert names == [str(number) for number in range(80)]
    assert sorted(pauses) == list(range(quiet_events + 1, 81))
    assert all(seconds <= batching.PAUSE_SECONDS for seconds in pauses.values())


def test_read_ahead_never_blocks_and_keeps_the_events_before_a_broken_connection() -> None:
    resume = threading.Event()

    def script(request: Received, reply: Reply) -> None:
        reply.start_stream()
        reply.chunk(b'{"type": "ADDED", "object": {"metadata": {"name": "a"}}}\n{"type": "ADDED", ')
        resume.wait(DEADLINE)
        reply.chunk(b'"object": {"metadata": {"name": "b"}}}\n')
        reply.event("ADDED", {"metadata": {"name": "c"}})
        reply.cut()

    with ScriptedServer(script) as server, server.client() as client, watch(client) as stream:
        assert name_of(next(stream).decode()) == "a"
        stream.read_ahead()
        assert stream.buffered == 0
        resume.set()
        eventually(lambda: server.open_connections == 0)
        eventually(lambda: stream.read_ahead() or stream.buffered == 2)
        assert [name_of(event.decode()) for event in itertools.islice(stream, 2)] == ["b", "c"]
        with pytest.raises(TransportError):
            next(stream)


def test_waiting_for_a_write_ends_the_pause(
    client: Client, namespace: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(batching, "BUSY_EVENTS", 1)
    monkeypatch.setattr(batching, "PAUSE_SECONDS", 10 * DEADLINE)
    cache = Cache(client, batch_events=True)
    awaited = cache.informer(CONFIG_MAP, namespace=namespace).store.awaited
    cache.start(threading.Event())
    try:
        cache.wait_for_sync(DEADLINE)
        for name in "abcde":
            created = client.create(CONFIG_MAP, {"metadata": {"name": name}}, namespace)
            assert cache.wait_for(CONFIG_MAP, key_of(created), resource_version_of(created), DEADLINE)
            assert not awaited.is_set()
    finally:
        awaited.set()  # End the last pause.
        cache.shutdown(DEADLINE)
