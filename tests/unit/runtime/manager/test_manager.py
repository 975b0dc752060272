from __future__ import annotations

import os
import signal
import subprocess
import sys
import textwrap
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from prometheus_client import CollectorRegistry
from tests.support.library_fakes import DEADLINE, FakeCache, MemoryClient, stored
from tests.support.paths import REPOSITORY
from tests.support.runnables import Running, raising
from tests.support.scripted_server import ScriptedServer

from captf_runtime.cache import Cache
from captf_runtime.controller import Context, Controller, NotLeader, Request
from captf_runtime.events import Recorder
from captf_runtime.manager import GRACE_PERIOD, ElectionTimes, Group, LeaderElectionConfig, Manager
from captf_runtime.metrics import Metrics
from captf_runtime.objects import EVENTS_V1, LEASE, Kind, ObjectKey
from captf_runtime.testing.clock import VirtualClock
from captf_runtime.testing.waiting import eventually

MACHINE = Kind("example.com", "v1", "Machine", "machines")
ELECTION = LeaderElectionConfig("system", "leader", times=ElectionTimes(1500, 1000, 200))
LEASE_KEY = (LEASE, ObjectKey("system", "leader"))

LATE = "runnable did not stop within the grace period"


def new_manager(**options: Any) -> Manager:
    """Return a manager with a virtual clock, so that its grace period cannot expire on a slow machine."""
    return Manager(**{"clock": VirtualClock(), **options})


class Gate(threading.Event):
    """An event that sets `reached` when a thread starts to wait for it."""

    def __init__(self) -> None:
        super().__init__()
        self.reached = threading.Event()

    def wait(self, timeout: float | None = None) -> bool:
        self.reached.set()
        return super().wait(timeout)


class RecordingRunnable:
    """A runnable that records "+name" when it starts and "-name" when it stops. `until` delays its stop."""

    def __init__(self, name: str, events: list[str], *, until: threading.Event | None = None) -> None:
        self.name = name
        self.events = events
        self.until = until
        self.ready = threading.Event()

    def run(self, stop: threading.Event) -> None:
        self.events.append(f"+{self.name}")
        self.ready.set()
        stop.wait()
        if self.until is not None:
            self.until.wait(DEADLINE)
        self.events.append(f"-{self.name}")


class NeverReady(RecordingRunnable):
    def run(self, stop: threading.Event) -> None:
        self.events.append(f"+{self.name}")
        stop.wait()


class RecordingCache:
    def __init__(self, name: str, events: list[str], *, error: Exception | None = None) -> None:
        self.name = name
        self.events = events
        self.error = error
        self.stop: threading.Event | None = None

    def start(self, stop: threading.Event) -> None:
        self.events.append(f"+{self.name}")
        self.stop = stop

    def wait_for_sync(self, timeout: float) -> None:
        if self.error is not None:
            raise self.error
        self.events.append(f"={self.name}")


def controller(name: str, reconcile: Any = lambda ctx, request: None, **options: Any) -> Controller:
    made = Controller(name, for_=MACHINE, reconciler=reconcile, cache=FakeCache(), **options)
    made.enqueue(Request("ns", name))
    return made


def all_groups(manager: Manager, events: list[str], **options: Any) -> dict[Group, RecordingRunnable]:
    parts = {
        group: RecordingRunnable(group.name.lower(), events, **options.get(group.name, {})) for group in Group
    }
    for group in reversed(Group):
        manager.add(parts[group], group=group)
    return parts


@pytest.mark.parametrize("election", [False, True])
def test_groups_start_in_order_and_stop_in_reverse_order(election: bool) -> None:
    events: list[str] = []
    client = MemoryClient()

    def note(verb: str, kind: Kind) -> None:
        if kind == LEASE:
            holder = client.objects[LEASE_KEY]["spec"]["holderIdentity"] if verb == "update" else ""
            events.append("release" if verb == "update" and not holder else verb)

    client.after = note
    caches = {name: RecordingCache(name, events) for name in ("main", "variables")}
    manager = new_manager(
        client=client,
        caches=caches,
        leader_election=ELECTION if election else None,
    )
    all_groups(manager, events, LEADERS={"until": (hold := Gate())})
    runner = Running(manager)
    eventually(lambda: "+leaders" in events)
    assert manager.is_leader
    started = [*events]
    runner.stop.set()
    assert hold.reached.wait(DEADLINE)
    assert not caches["main"].stop.is_set()  # The caches run until the leader group has stopped.
    hold.set()
    assert runner.end() == 0
    assert [event for event in started if event not in ("get", "create")] == [
        *("+http", "+webhooks", "+main", "+variables", "=main", "=variables", "+caches"),
        *("+others", "+leaders"),
    ]
    if election:
        assert started.index("create") in range(started.index("+others"), started.index("+leaders"))
    ended = [event for event in events[len(started) :] if event not in ("get", "update")]
    release = ["release"] if election else []
    assert ended == ["-leaders", "-others", "-caches", "-webhooks", "-http", *release]
    assert all(cache.stop is not None and cache.stop.is_set() for cache in caches.values())


def test_group_waits_until_the_previous_group_is_ready() -> None:
    events: list[str] = []
    manager = new_manager()
    slow = NeverReady("webhook", events)
    manager.add(slow, group=Group.WEBHOOKS)
    manager.add(RecordingRunnable("other", events))
    runner = Running(manager)
    eventually(lambda: "+webhook" in events)
    assert events == ["+webhook"]
    slow.ready.set()
    eventually(lambda: "+other" in events)
    assert runner.end() == 0


def test_late_runnables_start_immediately_and_are_rejected_during_shutdown() -> None:
    events: list[str] = []
    manager = new_manager()
    hold = threading.Event()
    manager.add(RecordingRunnable("first", events, until=hold), group=Group.OTHERS)
    runner = Running(manager)
    eventually(lambda: Group.LEADERS in manager._started)
    manager.add(RecordingRunnable("late", events), group=Group.OTHERS)
    manager.add(RecordingRunnable("leader", events), needs_leader=True)
    eventually(lambda: {"+late", "+leader"} <= set(events))
    runner.stop.set()
    eventually(lambda: "-leader" in events)
    with pytest.raises(RuntimeError, match="is stopping"):
        manager.add(RecordingRunnable("too late", events))
    hold.set()
    assert runner.wait() == 0
    with pytest.raises(RuntimeError, match="only once"):
        manager.run(threading.Event())


def test_controllers_wait_for_leadership_and_use_its_fence_unless_they_opt_out() -> None:
    client, clock = MemoryClient(), VirtualClock()
    client.before = raising(OSError("the first try fails"))
    manager = Manager(client=client, leader_election=ELECTION, clock=clock, grace_period=DEADLINE)
    fenced, begun, ended = threading.Event(), [], []

    def reconcile(ctx: Context, request: Request) -> None:
        ctx.check()
        begun.append(request.name)
        fenced.wait()
        ctx.check()
        ended.append(request.name)

    manager.add(controller("leads", reconcile))
    manager.add(controller("anyone", reconcile, needs_leader=False))
    with pytest.raises(ValueError, match="another controller of this manager has the same name"):
        manager.add(controller("leads"))
    runner = Running(manager)
    eventually(lambda: begun == ["anyone"])
    clock.wait_for_waiters(1)
    clock.advance(200)
    eventually(lambda: begun == ["anyone", "leads"])
    manager.fence.close()
    fenced.set()
    assert (runner.end(), ended) == (0, ["anyone"])
    # A reconcile that stopped because of lost leadership is neither an error nor a thread failure.
    value = manager.metrics.registry.get_sample_value
    assert value("controller_runtime_reconcile_total", {"controller": "leads", "result": "error"}) == 0
    assert value("captf_runtime_thread_failures_total", {"component": "controller-leads"}) == 0


def test_a_runnable_that_raises_stops_the_manager() -> None:
    events: list[str] = []
    manager = new_manager()
    all_groups(manager, events)
    manager.add(SimpleNamespace(run=lambda stop: events.append("finished")))
    runner = Running(manager)
    eventually(lambda: "+leaders" in events and "finished" in events)
    assert not runner.done()
    manager.add(SimpleNamespace(run=lambda stop: {}["broken"]), name="broken")
    assert runner.wait() == 1
    assert [(name, str(error)) for name, error in manager.failures] == [("broken", "'broken'")]
    assert events[-5:] == ["-leaders", "-others", "-caches", "-webhooks", "-http"]


def test_cache_sync_failure_stops_the_manager() -> None:
    events: list[str] = []
    manager = new_manager(caches=[RecordingCache("c", events, error=TimeoutError("jobs is forbidden"))])
    manager.add(RecordingRunnable("other", events))
    assert Running(manager).wait() == 1
    assert "jobs is forbidden" in str(manager.failures[0][1])
    assert "+other" not in events


def test_a_cache_that_cannot_start_stops_the_manager() -> None:
    class Broken(RecordingCache):
        def start(self, stop: threading.Event) -> None:
            raise RuntimeError("was started already")

    events: list[str] = []
    manager = new_manager(caches=[Broken("cache", events)])
    all_groups(manager, events)
    assert Running(manager).wait() == 1
    assert [(name, str(error)) for name, error in manager.failures] == [("start", "was started already")]
    assert events == ["+http", "+webhooks", "-webhooks", "-http"]


def test_expired_grace_period_logs_the_stuck_runnable_and_keeps_the_lease(logs: Any) -> None:
    clock = VirtualClock()
    client = MemoryClient()
    events: list[str] = []
    stuck = Gate()
    manager = Manager(client=client, leader_election=ELECTION, clock=clock, grace_period=2000)
    all_groups(manager, events, LEADERS={"until": stuck})
    runner = Running(manager)
    eventually(lambda: "+leaders" in events)
    runner.stop.set()
    assert stuck.reached.wait(DEADLINE)
    for _ in range(10):
        clock.wait_for_waiters(3)  # The renewal thread, the watchdog, and the wait for the leader group.
        assert manager.is_leader
        clock.advance(200)
    assert runner.wait() == 1
    line = next(line for line in logs() if line["msg"] == LATE)
    assert line["runnable"] == "leaders"
    assert "self.until.wait" in line["stack"]
    assert client.objects[LEASE_KEY]["spec"]["holderIdentity"] == manager.identity
    with pytest.raises(NotLeader):
        manager.fence.check()
    # The other groups still received the stop signal.
    eventually(lambda: {"-others", "-caches", "-webhooks", "-http"} <= set(events))
    stuck.set()


@pytest.mark.parametrize("stuck_group", [Group.OTHERS, Group.CACHES, Group.WEBHOOKS, Group.HTTP])
def test_lease_is_not_released_if_any_group_is_stuck(stuck_group: Group) -> None:
    client = MemoryClient()
    events: list[str] = []
    stuck, clock = Gate(), VirtualClock()
    before = set(threading.enumerate())
    manager = Manager(client=client, leader_election=ELECTION, clock=clock)
    all_groups(manager, events, **{stuck_group.name: {"until": stuck}})
    runner = Running(manager)
    eventually(lambda: "+leaders" in events)
    runner.stop.set()
    assert stuck.reached.wait(DEADLINE)
    clock.wait_for_waiters(3)  # The renewal thread, the watchdog, and the wait for the stuck group.
    clock.advance(GRACE_PERIOD)
    assert runner.wait() == 1
    electing = [thread for thread in set(threading.enumerate()) - before if "election" in thread.name]
    for thread in electing:
        thread.join(DEADLINE)
    assert client.objects[LEASE_KEY]["spec"]["holderIdentity"] == manager.identity
    assert not manager.is_leader
    stuck.set()


def test_hanging_lease_release_fails_the_shutdown() -> None:
    client = MemoryClient()
    release, clock = Gate(), VirtualClock()
    manager = Manager(client=client, leader_election=ELECTION, clock=clock)
    runner = Running(manager)
    eventually(lambda: Group.LEADERS in manager._started)
    client.before = lambda verb, kind: release.wait()
    runner.stop.set()
    assert release.reached.wait(DEADLINE)
    clock.wait_for_waiters(2)  # The watchdog, and the wait for the release.
    clock.advance(GRACE_PERIOD)
    assert runner.wait() == 1
    assert not manager.is_leader
    release.set()


@pytest.mark.parametrize("waits_for", ["webhooks", "cache", "others"])
def test_stop_during_startup_starts_no_further_group(waits_for: str) -> None:
    events: list[str] = []

    class NeverSynced(RecordingCache):
        def wait_for_sync(self, timeout: float) -> None:
            assert self.stop is not None
            self.events.append("+cache")
            self.stop.wait()
            raise TimeoutError("stopped before it was full")

    caches = [NeverSynced("filling", events)] if waits_for == "cache" else []
    manager = new_manager(caches=caches)
    for group in Group:
        part = NeverReady if group.name.lower() == waits_for else RecordingRunnable
        manager.add(part(group.name.lower(), events), group=group)
    runner = Running(manager)
    eventually(lambda: f"+{waits_for}" in events)
    assert runner.end() == 0
    assert manager.failures == []
    order = ["http", "webhooks", "caches", "others", "leaders"]
    reached = order.index("webhooks" if waits_for == "cache" else waits_for)
    started = [event[1:] for event in events if event[0] == "+" and event[1:] in order]
    assert started == order[: reached + 1]


def test_stuck_cache_handler_is_logged_and_the_lease_is_kept(logs: Any) -> None:
    lease_client = MemoryClient()
    release = Gate()

    def hang(event: object) -> None:
        release.wait(DEADLINE)

    with ScriptedServer(lambda _, reply: reply.hang()) as server, server.client() as client:
        cache = Cache(client)
        informer = cache.informer(MACHINE)
        informer.replace([stored(MACHINE, {"metadata": {"namespace": "ns", "name": "one"}})], "1")
        # Only the cache uses real time, and its handler stays blocked for however long the wait takes.
        manager = new_manager(
            client=lease_client, caches=[cache], leader_election=ELECTION, grace_period=0.01
        )
        before = set(threading.enumerate())
        runner = Running(manager)
        eventually(lambda: manager.is_leader)
        informer.add_handler(hang, name="hang")
        assert release.reached.wait(DEADLINE)
        assert runner.end() == 1
        electing = [thread for thread in set(threading.enumerate()) - before if "election" in thread.name]
        for thread in electing:
            thread.join(DEADLINE)  # After this, the elector can send no more requests.
        # On a slow machine, the cache's other threads may be reported too.
        late = [line for line in logs() if line["msg"] == LATE]
        assert any("release.wait" in line["stack"] for line in late if line["runnable"] == "cache-0")
        assert lease_client.objects[LEASE_KEY]["spec"]["holderIdentity"] == manager.identity
        release.set()


def test_lost_leadership_stops_the_manager_and_waits_only_for_webhooks(
    logs: Callable[[], list[dict[str, Any]]],
) -> None:
    clock = VirtualClock()
    client = MemoryClient()
    events: list[str] = []
    never = threading.Event()
    before = set(threading.enumerate())
    cache = RecordingCache("cache", events)
    manager = Manager(client=client, caches=[cache], leader_election=ELECTION, clock=clock)
    manager.add(RecordingRunnable("leader", events, until=never), needs_leader=True)
    manager.add(RecordingRunnable("other", events))
    responded = Gate()
    manager.add(RecordingRunnable("webhook", events, until=responded), group=Group.WEBHOOKS)
    exits: list[int] = []
    runner = Running(manager, hard_exit=exits.append)
    eventually(lambda: "+leader" in events)
    client.before = raising()
    for _ in range(5):
        clock.wait_for_waiters(2)
        clock.advance(200)
    # The manager waits only for the webhooks, because the API server is waiting for their responses.
    assert responded.reached.wait(DEADLINE)
    clock.wait_for_waiters(2)  # The watchdog's hard exit, and the wait for the webhooks.
    assert not runner.done()
    responded.set()
    assert runner.wait() == 1
    assert "-webhook" in events
    assert not manager.is_leader
    assert "-leader" not in events
    # Everything else received the stop signal, although the manager did not wait for it.
    eventually(lambda: "-other" in events)
    assert cache.stop is not None
    assert cache.stop.is_set()
    assert [line["msg"] for line in logs() if line["level"] == "error"][-1] == "leader election lost"
    # If the process is still running a second before another may take over, it is terminated.
    clock.wait_for_waiters(1)
    assert exits == []
    eventually(lambda: clock.advance(499) or exits == [1])
    never.set()
    eventually(lambda: set(threading.enumerate()) <= before)


def test_needs_leader_argument_overrides_the_attribute() -> None:
    events: list[str] = []
    client = MemoryClient()

    class Leading(RecordingRunnable):
        needs_leader = True

    client.before = raising()
    manager = Manager(client=client, leader_election=ELECTION, clock=(clock := VirtualClock()))
    manager.add(Leading("anyone", events), needs_leader=False)
    manager.add(RecordingRunnable("leader", events), needs_leader=True)
    manager.add(Leading("leader too", events))
    runner = Running(manager)
    eventually(lambda: events == ["+anyone"])
    clock.wait_for_waiters(1)
    assert (runner.end(), events) == (0, ["+anyone", "-anyone"])  # A standby stops without waiting.


def test_election_uses_dedicated_connections_and_closes_them() -> None:
    own, asked, held_at_close = MemoryClient(), {}, []
    own.close = lambda: held_at_close.append(own.objects[LEASE_KEY]["spec"]["holderIdentity"])
    shared = SimpleNamespace(dedicated=lambda **options: asked.update(options) or own)
    runner = Running(manager := new_manager(client=shared, leader_election=ELECTION))
    eventually(lambda: manager.is_leader)
    assert runner.end() == 0
    assert (asked, held_at_close) == ({"pool_size": 2, "suffix": "leader-election"}, [""])


def test_default_grace_period_and_sync_timeout() -> None:
    manager = Manager()
    assert (manager._grace_period, manager._sync_timeout) == (20.0, 120.0)


def test_each_manager_has_its_own_registry() -> None:
    first, second = Manager(), Manager()
    for manager in (first, second):
        manager.add(controller("machines"))
    assert first.metrics.registry is not second.metrics.registry
    assert b"process_resident_memory_bytes" in first.metrics.exposition()
    registry = CollectorRegistry()
    assert Manager(registry=registry).metrics.registry is registry
    metrics = Metrics()
    assert Manager(metrics=metrics).metrics is metrics
    with pytest.raises(ValueError, match="one of the two"):
        Manager(metrics=metrics, registry=registry)


def test_signals_need_the_main_thread() -> None:
    with ThreadPoolExecutor() as pool, pytest.raises(RuntimeError, match="main thread only"):
        pool.submit(Manager().run).result()


PROGRAM = """
    import multiprocessing, signal, sys, threading
    from captf_runtime import log
    from captf_runtime.manager import Manager, signals

    class RecordingRunnable:
        def run(self, stop):
            if sys.argv[1] == "forked":
                fork = multiprocessing.get_context("fork")
                # This child is still alive when the manager stops.
                fork.Process(target=threading.Event().wait, args=(120,), daemon=True).start()
                for _ in range(5):
                    child = fork.Process(target=threading.Event().wait, args=(120,))
                    child.start()
                    child.terminate()
                    child.join()
                    assert (child.exitcode, stop.is_set()) == (-signal.SIGTERM, False)
            print("running", flush=True)
            stop.wait()
            print("stopping", flush=True)
            if sys.argv[1] == "stuck":
                threading.Event().wait()
            if sys.argv[1] == "echoed":
                signals._DUPLICATE_SIGNAL_WINDOW = 600  # Cannot expire in this test.
                signal.raise_signal(signal.SIGINT)

    log.configure("info", "json", sys.stderr)
    manager = Manager(grace_period=3600)  # Only a signal can end the stuck runnable.
    manager.add(RecordingRunnable())
    sys.exit(manager.run())
"""


@pytest.mark.parametrize(
    ("how", "number", "code"),
    [
        ("clean", signal.SIGTERM, 0),
        ("forked", signal.SIGTERM, 0),
        ("echoed", signal.SIGINT, 0),
        ("stuck", signal.SIGTERM, 1),
    ],
)
def test_first_signal_stops_the_process_and_a_second_one_exits_immediately(
    tmp_path: Path, how: str, number: signal.Signals, code: int
) -> None:
    program = tmp_path / "program.py"
    program.write_text(textwrap.dedent(PROGRAM))
    source = REPOSITORY / "src"
    process = subprocess.Popen(
        [sys.executable, str(program), how],
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
        env={**os.environ, "PYTHONPATH": str(source)},
    )
    try:
        assert process.stdout is not None
        assert process.stdout.readline() == "running\n"
        process.send_signal(number)
        assert process.stdout.readline() == "stopping\n"
        if how == "stuck":
            process.send_signal(signal.SIGINT)
        assert process.wait(DEADLINE) == code
    finally:
        process.kill()
        process.communicate()


def test_leadership_changes_are_recorded_as_events_and_all_threads_exit() -> None:
    before, client, clock = set(threading.enumerate()), MemoryClient(), VirtualClock()
    recorder = Recorder(client, controller="manager", instance="me", clock=clock)
    election = LeaderElectionConfig("system", "leader", identity="me")
    manager = Manager(client=client, leader_election=election, recorder=recorder, clock=clock)
    manager.add(machines := controller("machines", concurrency=4, reconcile_timeout=60.0))
    runner = Running(manager)
    eventually(lambda: len(machines.threads()) == 4)
    assert runner.end() == 0
    eventually(lambda: set(threading.enumerate()) <= before)
    events = client.stored(EVENTS_V1)
    assert {event["note"] for event in events} == {"me became leader", "me stopped leading"}
    assert {event["reason"] for event in events} == {"LeaderElection"}
    assert {event["regarding"]["kind"] for event in events} == {"Lease"}


def test_an_election_needs_a_client() -> None:
    with pytest.raises(ValueError, match="needs a client"):
        Manager(leader_election=ELECTION)
