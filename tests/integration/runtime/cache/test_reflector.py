"""Tests the list-and-watch loop against a scripted server that produces each kind of failure."""

from __future__ import annotations

import io
import json
import os
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import chain, repeat
from typing import Any

import pytest
from tests.support.scripted_server import Received, Reply, ScriptedServer, status

from captf_runtime import log
from captf_runtime.cache import Added, Cache, Deleted, Event, Informer, NotSynced, SyncTimeout, Updated
from captf_runtime.cache import reflector as reflector_module
from captf_runtime.metrics import Metrics
from captf_runtime.objects import CONFIG_MAP, Object, ObjectKey
from captf_runtime.testing.clock import VirtualClock
from captf_runtime.testing.waiting import eventually

DEADLINE = 60.0


class SleeplessClock(VirtualClock):
    """A virtual clock that records each sleep and advances past it immediately."""

    def __init__(self) -> None:
        super().__init__()
        self.delays: list[float] = []

    def sleep(self, seconds: float, stop: threading.Event | None = None) -> bool:
        self.delays.append(seconds)
        self.advance(seconds)
        return stop is not None and stop.is_set()


def item(name: str, version: int, *, uid: str = "", **fields: Any) -> Object:
    meta = {"name": name, "namespace": "t", "uid": uid or f"u-{name}", "resourceVersion": str(version)}
    return {"metadata": meta, **fields}


def listing(*items: Object, version: int, token: str = "") -> Object:
    meta = {"resourceVersion": str(version)} | ({"continue": token} if token else {})
    return {"kind": "ConfigMapList", "apiVersion": "v1", "metadata": meta, "items": list(items)}


def bookmark(version: int, *, end: bool = False) -> tuple[str, Object]:
    meta: Object = {"resourceVersion": str(version)}
    if end:
        meta["annotations"] = {"k8s.io/initial-events-end": "true"}
    return "BOOKMARK", {"kind": "ConfigMap", "apiVersion": "v1", "metadata": meta}


def raw(obj: Object, levels: int = 0) -> bytes:
    """Encode an object as JSON. With `levels`, add a `data` field that is nested that deeply."""
    text = json.dumps(obj, separators=(",", ":"), ensure_ascii=False)
    return f'{text[:-1]}, "data": {"[" * levels}{"]" * levels}}}'.encode() if levels else text.encode()


def is_watch(request: Received) -> bool:
    return request.query.get("watch") == "true"


def added(name: str, version: int, **fields: Any) -> tuple[str, Object]:
    return "ADDED", item(name, version, **fields)


LONG = "x" * 400_000
END, CUT = Reply.end_stream, Reply.cut
EMPTY, SILENT = listing(version=5), []
GONE, BROKEN = (410, status(410, "Expired")), (500, status(500))
EXPIRED = ("ERROR", status(410, "Expired"))


class ScriptedInformer:
    """An informer and a server that plays scripted list and watch responses in order, repeating the last of each.

    A response is a body, a tuple of status code and body, a function of the `Reply`, or a list that describes a stream.
    A stream consists of watch events, raw bytes, seconds to advance the clock and `threading.Event`s to wait for. It
    stays open and idle afterwards, unless it ends with END or CUT.
    """

    cache: Cache
    informer: Informer

    def __init__(self, lists: list[Any], watches: list[Any], clock: Any) -> None:
        self._responses = [chain(responses, repeat(responses[-1])) for responses in (lists, watches)]
        self.clock = clock
        self.server = ScriptedServer(self._respond)
        self.metrics = Metrics()
        self.events: list[Event] = []
        self.times: list[float] = []

    def _respond(self, request: Received, reply: Reply) -> None:
        self.times.append(self.clock.monotonic())
        response = next(self._responses[is_watch(request)])
        if callable(response):
            return response(reply)
        if not isinstance(response, list):
            return reply.send(*response) if isinstance(response, tuple) else reply.send(200, response)
        reply.start_stream()
        for step in response:
            match step:
                case (type_, obj):
                    reply.event(type_, obj)
                case bytes():
                    reply.chunk(step)
                case int():
                    self.clock.advance(step)
                case threading.Event():
                    step.wait(DEADLINE)
                case _:
                    return step(reply)
        return reply.hang()

    @property
    def lists(self) -> list[dict[str, str]]:
        return [request.query for request in self.server.requests if not is_watch(request)]

    @property
    def watches(self) -> list[dict[str, str]]:
        return [request.query for request in self.server.requests if is_watch(request)]

    @property
    def stored(self) -> dict[str, int]:
        return {header.name: int(header.resource_version) for header in self.cache.headers(CONFIG_MAP)}

    def received_events(self, count: int) -> list[tuple[type, str]]:
        eventually(lambda: len(self.events) >= count)
        return [(type(event), event.obj.header.name) for event in self.events]

    def wait_for_requests(self, *, lists: int = 0, watches: int = 0) -> None:
        self.server.wait_for(lambda: len(self.lists) >= lists and len(self.watches) >= watches, DEADLINE)

    def count(self, series: str) -> float | None:
        return self.metrics.registry.get_sample_value(f"captf_runtime_{series}", {"kind": "ConfigMap"})


@contextmanager
def running(
    lists: list[Any],
    *watches: Any,
    clock: Any = None,
    streaming: bool = False,
    draw: Any = min,
    **options: Any,
) -> Iterator[ScriptedInformer]:
    run, stop = ScriptedInformer(lists, [*watches] or [SILENT], clock or SleeplessClock()), threading.Event()
    with run.server, run.server.client() as client:
        run.cache = Cache(
            client,
            clock=run.clock,
            metrics=run.metrics,
            resync_period=0,
            streaming_lists=streaming,
            draw=draw,
        )
        run.informer = run.cache.informer(CONFIG_MAP, **options)
        run.informer.add_handler(run.events.append, name="test")
        run.cache.start(stop)
        try:
            yield run
        finally:
            stop.set()
            run.cache.shutdown(DEADLINE)


# List


def test_initial_list_is_consistent_and_watch_starts_at_the_list_version() -> None:
    with running([listing(item("a", 3), version=7)], draw=lambda low, high: (low + high) / 2) as run:
        run.wait_for_requests(watches=1)
        assert run.lists == [{}]
        assert run.watches == [
            {"watch": "true", "resourceVersion": "7", "timeoutSeconds": "450", "allowWatchBookmarks": "true"}
        ]
        assert run.cache.list(CONFIG_MAP) == [{**item("a", 3), "kind": "ConfigMap", "apiVersion": "v1"}]


def test_failed_initial_list_is_repeated_in_consistent_pages() -> None:
    with running([(504, status(504, "Timeout")), listing(item("a", 3), version=7)]) as run:
        run.wait_for_requests(watches=1)
        assert run.lists == [{}, {"limit": "500"}]


@pytest.mark.parametrize(
    "gone", [GONE, [EXPIRED], [("ERROR", status(410, "Gone")), END], {"type": "ERROR", "object": GONE[1]}]
)
def test_410_triggers_one_immediate_relist_that_reports_only_differences(gone: Any) -> None:
    delivered = threading.Event()
    second = [delivered, raw(listing(item("b", 2), item("c", 8), version=9)), END]
    with running([listing(item("a", 1), item("b", 2), version=5), second], gone, SILENT) as run:
        run.received_events(2)  # An undelivered add would be merged with the object's deletion.
        delivered.set()
        run.wait_for_requests(watches=2)
        assert (run.lists[1:], run.clock.delays) == ([{"limit": "500"}], [])
        assert run.watches[1]["resourceVersion"] == "9"
        assert run.received_events(4) == [(Added, "a"), (Added, "b"), (Deleted, "a"), (Added, "c")]
        assert run.events[2].final_unknown
        assert run.events[1].obj is run.informer.store.get("t", "b")
        assert run.count("informer_relists_total") == 1


def test_too_large_version_relists_in_pages_and_an_expired_page_restarts_the_list() -> None:
    too_large = status(504, "Timeout", details={"causes": [{"reason": "ResourceVersionTooLarge"}]})
    page = listing(item("a", 1, data=LONG), item("b", 2, data=LONG), version=9, token="more")
    whole = listing(item("x", 8, data=LONG), item("y", 9, data=LONG), version=20)
    with running([(504, too_large, {"Retry-After": "1"}), raw(page), GONE, raw(whole)]) as run:
        run.wait_for_requests(watches=1)
        assert run.lists[1:] == [{"limit": "500"}, {"continue": "more", "limit": "500"}, {}]
        assert (run.stored, run.informer.version, run.clock.delays) == ({"x": 8, "y": 9}, "20", [])


# Streaming list


def test_streaming_list_completes_at_its_bookmark_and_continues_as_a_watch() -> None:
    first = [added("b", 30), added("c", 2), bookmark(1), ("DELETED", item("c", 3)), added("a", 12)]
    with running([BROKEN], [*first, bookmark(30, end=True), added("a", 31)], streaming=True) as run:
        assert run.cache.wait_for(CONFIG_MAP, ObjectKey("t", "a"), "31", DEADLINE)
        assert run.watches == [
            {
                "watch": "true",
                "timeoutSeconds": "600",
                "allowWatchBookmarks": "true",
                "sendInitialEvents": "true",
                "resourceVersionMatch": "NotOlderThan",
            }
        ]
        assert (run.lists, run.informer.version, run.stored) == ([], "31", {"a": 31, "b": 30})
        assert run.count("informer_reconnects_total") == 0


@pytest.mark.parametrize(
    ("failure", "tries"),
    [
        ((400, status(400)), 1),
        ((422, status(422)), 1),
        ([added("a", 1), bookmark(5), END], 2),
        ([added("a", 1), ("ERROR", status(500))], 2),
        ([301, added("a", 1), END], 1),
        ([61, bookmark(3), END], 1),
    ],
)
def test_streaming_list_without_an_end_bookmark_falls_back_to_a_regular_list(
    failure: Any, tries: int
) -> None:
    with running([listing(item("b", 2), version=5)], *[failure, GONE] * tries, SILENT, streaming=True) as run:
        run.wait_for_requests(watches=2 * tries + 1)
        assert ["sendInitialEvents" in watch for watch in run.watches] == [True, False] * tries + [False]
        assert run.received_events(1) == [(Added, "b")]


def test_idle_streaming_list_falls_back_to_a_regular_list(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reflector_module, "STREAM_SILENCE", 0.2)
    with running([listing(item("b", 2), version=5)], BROKEN, [added("a", 1)], streaming=True) as run:
        assert run.received_events(1)[0] == (Added, "b")


# Watch


FAILURES = [
    BROKEN,
    (403, status(403)),
    (404, status(404)),
    CUT,
    [("ERROR", status(500))],
    [b'{"type', CUT],
    [END],
]


@pytest.mark.parametrize(
    ("watches", "versions", "delays", "lists"),
    [
        ([[added("a", 6), END], [bookmark(8), END], [("DELETED", item("a", 9)), END]], "5689", [], 1),
        ([[300, END]], "55", [], 1),
        *(([failure] * 3, "5555", [0.8, 1.6, 3.2], 1) for failure in FAILURES),
        ([(429, status(429, "TooManyRequests"), {"Retry-After": "17"})], "55", [17], 1),
        # A change between failures resets the backoff.
        ([BROKEN, BROKEN, [added("a", 6), CUT], BROKEN, BROKEN], "555666", [0.8, 1.6, 0.8, 0.8], 1),
        # A 410 after progress causes no backoff, but the rate limit delays the sixth request.
        ([[added("a", 6), EXPIRED]] * 2, "555", [1], 3),
    ],
)
def test_watch_resumes_from_the_last_version_after_the_expected_delay(
    watches: list[Any], versions: str, delays: list[float], lists: int
) -> None:
    with running([EMPTY], *watches, SILENT) as run:
        run.wait_for_requests(watches=len(versions))
        assert [watch["resourceVersion"] for watch in run.watches] == list(versions)
        assert run.clock.delays == pytest.approx(delays)
        assert (len(run.lists), run.count("informer_reconnects_total")) == (lists, len(watches))


@pytest.mark.parametrize(
    "failure", [BROKEN, [("ERROR", status(500))], [bookmark(5), ("ERROR", status(500))], [END]]
)
def test_watch_that_keeps_failing_is_replaced_by_a_consistent_list(failure: Any) -> None:
    lists = [listing(item("a", 1), version=5), listing(item("b", 8), version=9)]
    with running(lists, *[failure] * 4, SILENT) as run:
        run.wait_for_requests(watches=5)
        assert [watch["resourceVersion"] for watch in run.watches] == list("55559")
        assert (run.lists[1:], run.stored) == ([{"limit": "500"}], {"b": 8})


def test_replayed_add_events_do_not_advance_the_version() -> None:
    watches = [added("a", 90), added("b", 10), END], [added("a", 90), ("MODIFIED", item("b", 91)), END]
    with running([{"metadata": {}, "items": []}], *watches, SILENT) as run:
        run.wait_for_requests(watches=3)
        assert [watch.get("resourceVersion") for watch in run.watches] == [None, None, "91"]


def test_duplicate_and_older_events_are_ignored() -> None:
    with running([EMPTY], [added("a", 6), ("MODIFIED", item("a", 7)), added("a", 6), END], SILENT) as run:
        run.wait_for_requests(watches=2)
        assert (run.stored, run.informer.version) == ({"a": 7}, "7")


def test_backoff_doubles_with_jitter_and_resets_after_two_healthy_minutes() -> None:
    with running([BROKEN] * 8 + [EMPTY], *[BROKEN, [bookmark(8), 130, END]] * 2, SILENT, draw=max) as run:
        run.wait_for_requests(watches=5)
        assert run.clock.delays == pytest.approx([1.6, 3.2, 6.4, 12.8, 25.6, 51.2, 60, 60, 60, 1.6])


@pytest.mark.parametrize(
    ("response", "watch"),
    [
        *((EMPTY, watch) for watch in (GONE, [EXPIRED], [bookmark(6), EXPIRED], [bookmark(6), END], [END])),
        *((EMPTY, watch) for watch in ([added("a", 6), CUT], [b"x\n"], (429, {}, {"Retry-After": "0"}))),
        *(
            (response, SILENT)
            for response in (listing(version=5, token="more"), GONE, b"{", (401, status(401)))
        ),
    ],
)
def test_no_response_causes_more_than_five_requests_per_second(response: Any, watch: Any) -> None:
    with running([response], watch) as run:
        times = eventually(lambda: len(run.times) >= 40 and run.times[:40])
    assert all(later - earlier >= 1.0 for earlier, later in zip(times, times[5:], strict=False)), times


def test_list_error_is_included_in_sync_errors_until_the_list_succeeds() -> None:
    gate = threading.Event()
    with running([(403, status(403, "Forbidden", "x cannot list"))] * 3 + [[gate, raw(EMPTY), END]]) as run:
        run.wait_for_requests(lists=4)
        with pytest.raises(SyncTimeout, match=r"within 0 s: configmaps: .*x cannot list.* \(3 times\)"):
            run.cache.wait_for_sync(0)
        with pytest.raises(NotSynced, match=r"not synced yet: .*x cannot list"):
            run.cache.list(CONFIG_MAP)
        assert run.count("informer_synced") == 0
        gate.set()
        run.wait_for_requests(watches=1)
        assert (run.informer.last_error, run.count("informer_synced")) == (None, 1)


@pytest.mark.parametrize(("failures", "warnings"), [(2, 0), (5, 1)])
def test_only_persistent_failures_log_a_warning(failures: int, warnings: int) -> None:
    """After a CRD is created, the server briefly responds with 429 "storage is (re)initializing"."""
    written = io.StringIO()
    log.configure("info", "json", written)
    try:
        busy = (429, status(429, "TooManyRequests", "storage is (re)initializing"), {"Retry-After": "1"})
        with running([busy] * failures + [EMPTY]) as run:
            run.wait_for_requests(watches=1)
    finally:
        log.configure("warning", "text")
    assert written.getvalue().count("(re)initializing") == warnings


# Idle timeout


@pytest.mark.parametrize("bookmarks", [True, False])
@pytest.mark.parametrize("streaming", [True, False])
def test_idle_watch_is_reopened_from_the_last_version(
    monkeypatch: pytest.MonkeyPatch, bookmarks: bool, streaming: bool
) -> None:
    monkeypatch.setattr(reflector_module, "SILENCE", 0.2)
    dead = [bookmark(9)] if bookmarks else SILENT
    with running([EMPTY], [bookmark(5, end=True)] if streaming else dead, dead, streaming=streaming) as run:
        # The server never ends a watch, so only the idle timeout reopens it.
        run.wait_for_requests(watches=3)
        eventually(lambda: run.watches[-1]["resourceVersion"] == ("9" if bookmarks else "5"))
        eventually(lambda: bool(run.count("watch_idle_total")) == bookmarks)
        assert len(run.lists) == (0 if streaming else 1)


# Decoding


@pytest.mark.parametrize(
    "bad",
    [
        b"no json\n",
        b'{"type":"ADDED"}\n',
        b'{"object":{"metadata":{"name":"x"}}}\n',
        b'{"type":"ADDED","object":{"metadata":{"name":7}}}\n',
        b'{"type":"STRANGE","object":{"metadata":{"name":"x"}}}\n',
        b'{"type":"BOOKMARK","object":{}}\n',
        b"\xff\xfe\n",
    ],
)
def test_undecodable_lines_are_counted_and_the_third_triggers_a_relist(bad: bytes) -> None:
    with running([EMPTY], [added("a", 6), bad], [bad], [bad], SILENT) as run:
        run.wait_for_requests(lists=2, watches=4)
        assert [watch["resourceVersion"] for watch in run.watches[:3]] == ["5", "6", "6"]
        assert run.lists[1] == {
            "limit": "500",
            "resourceVersion": "6",
            "resourceVersionMatch": "NotOlderThan",
        }
        assert run.count("informer_decode_errors_total") == 3


def test_events_may_be_split_across_chunks_at_any_byte() -> None:
    text = raw({"type": "ADDED", "object": item("a", 6, data="äß€😀")}) + b"\n\n"
    with running([EMPTY], [bytes([byte]) for byte in text]) as run:
        assert eventually(lambda: run.events)[0].obj.decode()["data"] == "äß€😀"


# Transforms and metadata-only informers


def test_transform_runs_before_storing_and_can_exclude_objects() -> None:
    def transform(obj: Object) -> Object | None:
        if "bad" in obj:
            raise SystemExit(3)
        return None if "hidden" in obj else {**obj, "kept": True}

    bad = item("bad", 3, bad=1)
    bad["metadata"]["managedFields"] = [{"manager": "x"}]
    first = listing(item("a", 1), item("h", 2, hidden=1), {"metadata": None}, bad, version=5)
    watch = [("MODIFIED", item("a", 6, hidden=1)), added("c", 7), added("b", 8, hidden=1)]
    with running([first], watch, transform=transform) as run:
        eventually(lambda: run.informer.version == "8")
        stored = [json.loads(obj.data) for obj in run.informer.store.select()]
        assert stored == [item("bad", 3, bad=1), item("c", 7, kept=True)]
        assert run.count("handler_failures_total") == run.count("informer_decode_errors_total") == 1


def test_metadata_only_informer_requests_partial_object_metadata() -> None:
    partial = item("s", 1) | {"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1"}
    with running([listing(partial, version=5)], metadata_only=True) as run:
        run.wait_for_requests(watches=1)
        accepted = [request.headers["accept"] for request in run.server.requests]
        assert accepted == [
            "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1",
            "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1",
        ]
        (found,) = run.cache.list(CONFIG_MAP)
        assert (found["kind"], found["apiVersion"]) == ("ConfigMap", "v1")


# Handlers


def test_resync_sends_no_request_and_failing_handlers_and_indexes_are_counted() -> None:
    first = listing(item("a", 1), item("b", 2), version=5)
    with running([first], resync_period=600, draw=max, indexes={"bad": sys.exit}) as run:
        run.informer.add_handler(sys.exit, name="bad")
        run.wait_for_requests(watches=1)
        for turn in (1, 2):
            eventually(lambda turn=turn: run.count("handler_failures_total") == 2 + 2 * turn)
            run.received_events(2 * turn)
            run.clock.wait_for_waiters(1)
            run.clock.advance(659)
            assert len(run.events) == 2 * turn
            run.clock.advance(1.5)
        run.received_events(6)
        assert run.events[2:] == [Updated(one.obj, one.obj, resync=True) for one in run.events[:2]] * 2
        assert (len(run.server.requests), run.count("informer_objects")) == (2, 2)


def test_slow_handler_does_not_block_the_watch_and_removed_handler_gets_no_events() -> None:
    entered, release, seen = threading.Event(), threading.Event(), []

    def slow(event: Event) -> None:
        seen.append(event.obj.header.name)
        entered.set()
        release.wait(DEADLINE)

    changes = [entered, *(added("c", version) for version in range(6, 100))]
    with running([listing(item("a", 1), item("b", 2), version=5)], changes) as run:
        registration = run.informer.add_handler(slow, name="slow")
        eventually(lambda: run.informer.version == "99")
        assert run.informer.pending == 2  # One merged change for each handler.
        registration.remove()
        release.set()
        assert (run.received_events(3)[2:], seen) == ([(Added, "c")], ["a"])


# Shutdown


@pytest.mark.parametrize(
    ("first", "watch"),
    [(Reply.hang, None), (SILENT, None), (EMPTY, SILENT), (EMPTY, Reply.hang), (EMPTY, BROKEN)],
)
@pytest.mark.timeout(5 * DEADLINE)
def test_shutdown_interrupts_every_kind_of_wait(
    first: Any, watch: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    # No timeout can expire and the virtual clock never advances, so only the shutdown can end a wait.
    for timeout in (
        "cache.reflector.SILENCE",
        "client.verbs.LIST_TIMEOUT",
        "client.transport.LONGEST_REQUEST",
    ):
        monkeypatch.setattr(f"captf_runtime.{timeout}", 1e6)
    with running([first], watch, clock=VirtualClock()) as run:
        run.wait_for_requests(lists=1, watches=watch is not None)
        run.clock.wait_for_waiters(watch is BROKEN)
        assert run.cache.shutdown(25) == []
        assert run.informer.last_error is None or watch is BROKEN
        if watch is None:
            with pytest.raises(SyncTimeout, match="stopped before it was synced"):
                run.cache.wait_for_sync(DEADLINE)


@pytest.mark.parametrize("levels", [1_000, 1_500, 9_000])
def test_too_deeply_nested_object_is_excluded_without_affecting_others(levels: int) -> None:
    first = raw(EMPTY)[:-2] + b",".join([raw(item("a", 1)), raw(item("deep", 2), levels), raw(item("z", 3))])
    deep = [
        b'{"type": "%s", "object": %s}\n' % (type_, raw(item(name, version), levels))
        for type_, name, version in ((b"MODIFIED", "a", 6), (b"MODIFIED", "deep", 7), (b"DELETED", "deep", 8))
    ]
    with running([first + b"]}"], [*deep, added("deep", 9)], transform=dict) as run:
        eventually(lambda: run.informer.version == "9")
        assert (run.stored, run.count("informer_decode_errors_total")) == ({"deep": 9, "z": 3}, 4)
        assert (len(run.lists), len(run.watches)) == (1, 1), (
            "the object must not cause a relist or a new watch"
        )


def test_repeated_starts_and_stops_leak_no_threads_or_descriptors() -> None:
    with (
        ScriptedInformer([listing(item("a", 1), version=5)], [SILENT], VirtualClock()).server as server,
        server.client() as client,
    ):
        existing = set(threading.enumerate())
        threads, descriptors = threading.active_count(), 0
        for turn in range(101):
            cache = Cache(client, resync_period=0)
            cache.informer(CONFIG_MAP)
            stop = threading.Event()
            cache.start(stop)
            cache.wait_for_sync(DEADLINE)
            server.wait_for(lambda turn=turn: sum(map(is_watch, server.requests)) > turn)  # type: ignore[misc]
            stop.set()
            cache.shutdown(DEADLINE)
            server.wait_for(lambda: server.open_connections <= 1)
            if turn == 0:
                threads, descriptors = threading.active_count(), len(os.listdir("/proc/self/fd"))
        started = set(threading.enumerate()) - existing
        assert not [
            thread for thread in started if thread.name.startswith(("reflector", "informer", "cache"))
        ]
        # The server's connection threads exit asynchronously.
        eventually(lambda: threading.active_count() <= threads + 1)
        eventually(lambda: len(os.listdir("/proc/self/fd")) <= descriptors + 1)
