from __future__ import annotations

import io
import json
import sys
import threading
import uuid
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any

import pytest
from tests.support.library_fakes import DEADLINE, FakeCache, FakeInformer, stored

from captf_runtime import log
from captf_runtime.cache import Added, Deleted, Updated
from captf_runtime.client.errors import ApiError, Conflict, NamespaceTerminating
from captf_runtime.controller import (
    Channel,
    Context,
    Controller,
    NotLeader,
    ReconcileError,
    ReconcileTimeout,
    Request,
    Result,
    Stopping,
    SyncTimeout,
    TerminalError,
    Watch,
    enqueue_mapped,
    generation_changed,
)
from captf_runtime.election import Fence
from captf_runtime.metrics import RESULTS, Metrics
from captf_runtime.objects import JOB, Kind
from captf_runtime.queue import LOW
from captf_runtime.testing.clock import VirtualClock
from captf_runtime.testing.waiting import eventually

MACHINE = Kind("example.com", "v1", "Machine", "machines")
ONE = Request("ns", "one")
TWO = Request("ns", "two")

Logs = Callable[[], list[dict[str, Any]]]
Reconcile = Callable[[Context, Request], Result | None]


def machine(name: str = "one", version: str = "1", generation: int = 1) -> Any:
    metadata = {"namespace": "ns", "name": name, "resourceVersion": version, "generation": generation}
    return stored(MACHINE, {"metadata": metadata})


class Harness:
    """Runs a controller with a fake cache and a virtual clock in a thread."""

    def __init__(self, reconcile: Reconcile, **options: Any) -> None:
        self.clock = options.pop("clock", None) or VirtualClock()
        self.metrics = Metrics()
        self.cache = options.pop("cache", None) or FakeCache()
        self.stop = threading.Event()
        self.errors: list[BaseException] = []
        self.controller = Controller(
            "machines", for_=MACHINE, reconciler=reconcile, cache=self.cache, clock=self.clock, **options
        )
        self.controller.attach(metrics=self.metrics, fence=Fence.open())
        self.thread = threading.Thread(target=self._run, daemon=True)

    def _run(self) -> None:
        try:
            self.controller.run(self.stop)
        except Exception as error:  # noqa: BLE001 - the test asserts on it
            self.errors.append(error)

    def __enter__(self) -> Harness:
        self.thread.start()
        eventually(lambda: all(informer.registrations for informer in self.cache.informers))
        return self

    def __exit__(self, *_: object) -> None:
        self.stop.set()
        self.thread.join(DEADLINE)
        assert not self.thread.is_alive()
        names = [thread.name for thread in threading.enumerate()]
        assert not [name for name in names if name.startswith("controller-machines")]

    def finish(self, request: Request | None = None, *, runs: int = 1) -> None:
        """Optionally enqueue a request, then wait until `runs` reconciles in total have been fully processed."""
        if request:
            self.controller.enqueue(request)
        eventually(lambda: sum(self.controller.queue.stats().work_duration.counts) == runs)

    def advance_when_blocked(self, *pauses: float) -> None:
        for seconds in pauses:
            self.clock.wait_for_waiters(1)
            self.clock.advance(seconds)

    def handler_failures(self, kind: Kind) -> float | None:
        return self.metrics.registry.get_sample_value(
            "captf_runtime_handler_failures_total", {"kind": kind.kind}
        )

    def value(self, series: str, **labels: str) -> float | None:
        return self.metrics.registry.get_sample_value(series, {"controller": "machines", **labels})

    def results(self) -> dict[str, float | None]:
        return {
            result: self.value("controller_runtime_reconcile_total", result=result)
            for result in ("error", "requeue", "requeue_after", "success")
        }

    def count(self, series: str) -> float | None:
        return self.value(f"controller_runtime_{series}_total")


@pytest.fixture
def logs() -> Iterator[Logs]:
    level = log.get_level()
    stream = io.StringIO()
    log.configure("debug", "json", stream)
    yield lambda: [json.loads(line) for line in stream.getvalue().splitlines()]
    log.configure(level, "text", None)


def scripted_reconciler(*steps: Result | BaseException | None) -> tuple[Reconcile, list[Request]]:
    """Return a reconciler that returns or raises each step in order and then succeeds, and the list of its calls."""
    calls: list[Request] = []
    left = list(steps)

    def reconcile(ctx: Context, request: Request) -> Result | None:
        calls.append(request)
        step = left.pop(0) if left else None
        if isinstance(step, BaseException):
            raise step
        return step

    return reconcile, calls


def test_controller_runs_without_a_manager_and_only_once() -> None:
    stop = threading.Event()
    controller = Controller("c", for_=MACHINE, reconciler=lambda ctx, request: stop.set(), cache=FakeCache())
    controller.enqueue(ONE)
    controller.run(stop)
    with pytest.raises(RuntimeError, match="controller c has already been started"):
        controller.run(stop)


def test_own_owned_mapped_and_channel_events_enqueue_requests() -> None:
    reconcile, calls = scripted_reconciler()
    channel = Channel()
    config = Kind("", "v1", "ConfigMap", "configmaps")
    watch = Watch(config, enqueue_mapped(lambda obj: [Request("ns", obj["metadata"]["name"])]))
    with Harness(reconcile, owns=[JOB], watches=[watch], channels=[channel]) as harness:
        harness.cache.by_kind[MACHINE].deliver(Added(machine("own")))
        reference = {"apiVersion": "example.com/v1", "kind": "Machine", "name": "owner", "uid": "u"}
        job = {"namespace": "ns", "name": "j", "ownerReferences": [{**reference, "controller": True}]}
        harness.cache.by_kind[JOB].deliver(Deleted(stored(JOB, {"metadata": job})))
        harness.cache.by_kind[config].deliver(Added(stored(config, {"metadata": {"name": "mapped"}})))
        channel.send(Request("ns", "channel"))
        harness.controller.enqueue(Request("ns", "by-hand"))
        eventually(lambda: len(calls) == 5)
    assert {request.name for request in calls} == {"own", "owner", "mapped", "channel", "by-hand"}
    assert channel._listeners == []
    assert all(informer.registrations[0].removed for informer in harness.cache.informers)


@pytest.mark.parametrize("broken", [int, sys.exit])
def test_failing_predicate_accepts_the_event(broken: Any) -> None:
    reconcile, calls = scripted_reconciler()
    with Harness(reconcile, predicates=[broken, generation_changed()]) as harness:
        harness.cache.by_kind[MACHINE].deliver(Updated(machine("two"), machine("two", "2")))
        harness.cache.by_kind[MACHINE].deliver(Updated(machine(), machine(version="2", generation=2)))
        harness.finish()
    assert (calls, harness.handler_failures(MACHINE)) == ([ONE], 2)


@pytest.mark.parametrize("broken", [int, sys.exit, str, lambda _: None, lambda _: [TWO, ("ns", "one")]])
def test_failing_or_invalid_event_handler_is_counted_and_enqueues_nothing(broken: Any) -> None:
    reconcile, calls = scripted_reconciler()
    with Harness(reconcile, watches=[Watch(JOB, broken)]) as harness:
        harness.cache.by_kind[JOB].deliver(Added(stored(JOB, {"metadata": {"name": "j"}})))
        harness.finish(ONE)
    assert (calls, harness.handler_failures(JOB)) == ([ONE], 1)


def test_workers_wait_for_sync_and_process_low_priority_events_last() -> None:
    reconcile, calls = scripted_reconciler()
    with Harness(reconcile, cache=FakeCache(synced=False)) as harness:
        informer, same = harness.cache.by_kind[MACHINE], machine("resynced")
        informer.deliver(Added(machine("listed"), initial=True))
        informer.deliver(Updated(same, same, resync=True))
        informer.deliver(Updated(machine("same"), machine("same")))
        informer.deliver(Added(machine("new")))
        informer.deliver(Updated(machine("changed"), machine("changed", version="2")))
        informer.deliver(Deleted(machine("gone")))
        assert not harness.controller.threads()
        informer.registrations[0].has_synced = True
        harness.finish(runs=6)
    assert [request.name for request in calls] == ["new", "changed", "gone", "listed", "resynced", "same"]


def test_sync_timeout_counts_from_the_latest_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    harness, listed = (
        Harness(scripted_reconciler()[0], cache=FakeCache(synced=False)),
        [0, 500, 900, 900, 900],
    )

    def list_for_100_seconds(_: FakeInformer) -> int:
        harness.clock.advance(100)
        return listed.pop(0)

    monkeypatch.setattr("captf_runtime.controller.controller.Informer", FakeInformer)
    monkeypatch.setattr(FakeInformer, "sync_progress", property(list_for_100_seconds), raising=False)
    with harness:
        harness.thread.join(DEADLINE)
    assert (listed, [type(error) for error in harness.errors]) == ([], [SyncTimeout])


def test_sync_timeout_names_the_kinds_and_their_last_errors() -> None:
    cache = FakeCache(synced=False)
    harness = Harness(scripted_reconciler()[0], cache=cache, owns=[JOB])
    cache.by_kind[MACHINE].synced = True
    cache.by_kind[JOB].last_error = SimpleNamespace(message="jobs is forbidden")
    with harness:
        # The controller has read its start time before it first checks `has_synced`.
        eventually(lambda: any(registration.asked for registration in cache.by_kind[JOB].registrations))
        harness.clock.advance(119)
        assert harness.thread.is_alive()
        harness.clock.advance(1)
        harness.thread.join(DEADLINE)
    text = (
        "controller machines: timed out after 120 s waiting for the cache to sync "
        "jobs.batch (last error: jobs is forbidden)"
    )
    assert [(type(error), str(error)) for error in harness.errors] == [(SyncTimeout, text)]


@pytest.mark.parametrize(
    ("end", "result", "also", "failures", "again", "level"),
    [
        (None, "success", None, 0, None, "debug"),
        (Result(requeue_after=30), "requeue_after", None, 0, 30, "debug"),
        (Result(requeue=True), "requeue", None, 2, 0.01, "debug"),
        (NotLeader(), "error", None, 2, 0.01, "error"),  # The process still leads.
        (ExceptionGroup("workers", [NotLeader()]), "error", None, 2, 0.01, "error"),
        (ReconcileError("known"), "error", None, 2, 0.01, "error"),
        (ExceptionGroup("both", [ApiError("x"), ApiError("y")]), "error", None, 2, 0.01, "error"),
        (NamespaceTerminating("x", code=403), "error", None, 2, 0.01, "info"),
        (TerminalError("never"), "error", "terminal_reconcile_errors", 0, None, "error"),
        (KeyError("x"), "error", "reconcile_panics", 2, 0.01, "error"),
        (SystemExit(1), "error", "reconcile_panics", 2, 0.01, "error"),
        (30, "error", "reconcile_panics", 2, 0.01, "error"),
    ],
)
def test_each_outcome_is_counted_logged_and_requeued(
    logs: Logs, end: Any, result: str | None, also: str | None, failures: int, again: float | None, level: str
) -> None:
    harness = Harness(scripted_reconciler(end)[0])
    queue = harness.controller.queue
    queue.add_rate_limited(ONE)
    with harness:
        harness.finish(ONE)
        assert harness.results() == {label: label == result for label in RESULTS}
        assert (harness.count("reconcile_errors"), queue.failures(ONE)) == (result == "error", failures)
        for series in ("terminal_reconcile_errors", "reconcile_panics", "reconcile_timeouts"):
            assert harness.count(series) == (series == also)
        (line,) = (line for line in logs() if line.get("name") == "one")
        assert (line["level"], "stack" in line) == (level, also == "reconcile_panics")
        assert end != 30 or "must return a Result or None, got int: return Result(" in line["err"]
        harness.clock.advance(0.99 * (again or 10_000))
        assert queue.stats().adds == 1
        if again:
            harness.clock.advance(0.02 * again)
            harness.finish(runs=2)


def test_ten_consecutive_conflicts_count_as_an_error() -> None:
    conflict = Conflict("changed", code=409, reason="Conflict", method="PUT")
    with Harness(scripted_reconciler(*[conflict] * 9, None, *[conflict] * 11)[0]) as harness:
        for runs in range(1, 22):
            harness.finish(ONE, runs=runs)
    assert harness.results() == {"error": 2, "requeue": 18, "requeue_after": 0, "success": 1}


@pytest.mark.parametrize(("named", "order"), [(None, [ONE, TWO, ONE]), (7, [ONE, ONE, TWO])])
def test_requeue_keeps_its_priority_unless_the_result_sets_one(
    named: int | None, order: list[Request]
) -> None:
    reconcile, calls = scripted_reconciler(Result(requeue_after=1, priority=named))
    with Harness(reconcile) as harness:
        harness.controller.enqueue(ONE, priority=LOW)
        harness.controller.enqueue(TWO, after=2)
        harness.finish()
        harness.clock.advance(2)
        harness.finish(runs=3)
    assert calls == order


def test_context_reports_the_remaining_time_and_raises_after_the_deadline() -> None:
    checked: list[object] = []
    clock = VirtualClock()

    def reconcile(ctx: Context, request: Request) -> None:
        checked.append(ctx.remaining())
        ctx.check()
        clock.advance(4)
        checked.append(ctx.remaining())
        clock.advance(6)
        checked.append(ctx.remaining())
        with pytest.raises(ReconcileTimeout):
            ctx.check()
        with pytest.raises(ReconcileTimeout):
            ctx.sleep(1)
        ctx.check()

    with Harness(reconcile, reconcile_timeout=10.0, clock=clock) as harness:
        harness.finish(ONE)
        assert checked == [10.0, 6.0, 0.0]
        assert harness.count("reconcile_timeouts") == 1
        assert harness.count("reconcile_panics") == 0


def test_stack_of_a_reconcile_far_past_its_timeout_is_logged(logs: Logs) -> None:
    entered, release = threading.Event(), threading.Event()

    def stuck_in_here(ctx: Context, request: Request) -> None:
        entered.set()
        release.wait(DEADLINE)

    def reported() -> list[dict[str, Any]]:
        return [line for line in logs() if line["msg"] == "reconcile is running far past its timeout"]

    with Harness(stuck_in_here, reconcile_timeout=10.0) as harness:
        harness.controller.enqueue(ONE)
        assert entered.wait(DEADLINE)  # The worker counts as active slightly before it calls the reconciler.
        harness.advance_when_blocked(*[10] * 2)
        assert reported() == []
        harness.advance_when_blocked(10)
        eventually(lambda: len(reported()) == 1)
        assert "stuck_in_here" in reported()[0]["stack"]
        longest = "workqueue_longest_running_processor_seconds"
        assert harness.value(longest, name="machines") == 30
        harness.advance_when_blocked(*[10] * 5)
        assert len(reported()) == 1
        harness.advance_when_blocked(10)
        eventually(lambda: len(reported()) == 2)
        harness.controller.enqueue(ONE)
        assert harness.value("controller_runtime_active_workers") == 1  # No second worker takes the key.
        release.set()


def test_stop_starts_no_new_reconcile_and_waits_for_running_ones() -> None:
    started = threading.Event()
    events: list[str] = []

    def reconcile(ctx: Context, request: Request) -> None:
        events.append(f"began {request.name}")
        assert (ctx.stopping, ctx.deadline, ctx.remaining()) == (False, None, None)
        started.set()
        with pytest.raises(Stopping):
            ctx.sleep(3600)
        assert ctx.stopping
        ctx.check()
        events.append(f"ended {request.name}")
        raise Stopping

    with Harness(reconcile) as harness:
        harness.controller.enqueue(ONE)
        harness.controller.enqueue(TWO)
        assert started.wait(DEADLINE)
    assert events == ["began one", "ended one"]
    assert set(harness.results().values()) == {0}


def test_context_check_raises_when_the_fence_has_closed() -> None:
    clock = VirtualClock()
    fence = Fence(clock, leading_until=clock.monotonic() + 10)
    seen: list[str] = []

    def reconcile(ctx: Context, request: Request) -> None:
        ctx.check()
        seen.append("leading")
        clock.advance(60)  # Simulates a suspended process.
        try:
            ctx.check()
        except NotLeader:
            seen.append("not leading")
            raise

    with Harness(reconcile, clock=clock, fence=fence) as harness:
        harness.finish(ONE)
        assert seen == ["leading", "not leading"]
        assert set(harness.results().values()) == {0}


def test_log_lines_of_a_reconcile_identify_the_object(logs: Logs) -> None:
    def reconcile(ctx: Context, request: Request) -> None:
        log.get_logger("elsewhere").info("working", id=ctx.reconcile_id)

    with Harness(reconcile) as harness:
        harness.finish(ONE)
    line = next(line for line in logs() if line["msg"] == "working")
    assert line["controller"] == "machines"
    assert (line["controllerGroup"], line["controllerKind"]) == ("example.com", "Machine")
    assert (line["kind"], line["namespace"], line["name"]) == ("Machine", "ns", "one")
    assert line["Machine"] == {"namespace": "ns", "name": "one"}
    assert line["reconcileID"] == line["id"] == str(uuid.UUID(line["id"], version=4))


def test_fast_and_slow_reconciles_are_counted_in_the_same_metrics() -> None:
    with Harness(lambda ctx, request: harness.clock.advance(float(request.name)), concurrency=2) as harness:
        harness.metrics.reconciles.labels("other", "success")
        for runs, seconds in enumerate(("0.001", "0.002", "0.5"), 1):
            harness.finish(Request("", seconds), runs=runs)
    time = "controller_runtime_reconcile_time_seconds"
    assert [harness.value(f"{time}_bucket", le=le) for le in ("0.005", "0.45", "0.6", "+Inf")] == [2, 2, 3, 3]
    assert harness.value(f"{time}_sum") == pytest.approx(0.503)
    assert harness.value(f"{time}_count") == harness.results()["success"] == 3
    assert harness.value("controller_runtime_reconcile_total", controller="other", result="success") == 0


def test_metrics_exist_before_the_start_and_workers_are_named_daemon_threads() -> None:
    harness = Harness(scripted_reconciler()[0], concurrency=3)
    assert harness.results() == {"error": 0, "requeue": 0, "requeue_after": 0, "success": 0}
    assert harness.value("controller_runtime_max_concurrent_reconciles") == 3
    assert harness.value("controller_runtime_active_workers") == 0
    assert harness.value("controller_runtime_reconcile_time_seconds_count") == 0
    assert harness.value("workqueue_depth", name="machines") == 0
    assert harness.value("captf_runtime_workqueue_depth", priority="0") == 0
    with harness:
        names = [f"controller-machines-{number}" for number in range(3)]
        eventually(lambda: [one.name for one in harness.controller.threads() if one.daemon] == names)


def test_stuck_reconcile_without_a_timeout_is_logged(logs: Logs, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("captf_runtime.controller.controller._STACK_PERIOD", 0.01)
    release = threading.Event()

    def stuck_in_here(ctx: Context, request: Request) -> None:
        harness.clock.advance(1)
        release.wait(DEADLINE)

    with Harness(stuck_in_here) as harness:
        harness.controller.enqueue(ONE)
        eventually(lambda: any("stuck_in_here" in line.get("stack", "") for line in logs()))
        release.set()
