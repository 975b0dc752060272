from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, TypeVar

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule
from tests.support.examples import examples

from captf_runtime.queue import LOW, Item, RateLimits, WorkQueue
from captf_runtime.testing.clock import VirtualClock
from captf_runtime.testing.waiting import eventually

DEADLINE = 60.0
T = TypeVar("T")


def take(queue: WorkQueue[str]) -> str:
    """Process the next key, which must be ready, and return it."""
    assert len(queue) > 0
    with queue.process() as item:
        assert item is not None
        return item.key


def in_thread(main: Callable[..., T], *arguments: object) -> Future[T]:
    result: Future[T] = Future()
    threading.Thread(target=lambda: result.set_result(main(*arguments)), daemon=True).start()
    return result


def work(queue: WorkQueue[T], on_key: Callable[[T], object]) -> None:
    while item := queue.get():
        on_key(item.key)
        queue.done(item.key)


@pytest.fixture
def clock() -> VirtualClock:
    return VirtualClock()


@pytest.fixture
def queue(clock: VirtualClock) -> WorkQueue[str]:
    return WorkQueue(clock=clock)


#: Steps: "add KEY [PRIORITY]", "after KEY SECONDS [PRIORITY]", "wait SECONDS", "done KEY", "get KEY PRIORITY" (asserts
#: the next item) and "serve KEY..." (processes all ready keys and asserts their order).
SCENARIOS = {
    "FIFO without duplicates": "add c; add a; add c; add b; serve c a b",
    "added while running": "add a; get a 0; add a; add a; serve; done a; serve a",
    "earliest delay wins": "after a 30; after a 10; after a 20; wait 9; serve; wait 1; serve a",
    "add cancels a delay": "after a 30 5; add a -100; get a 5",
    "no delay": "after a 0; after b -1; serve a b",
    "delayed while running": "add a; get a 0; after a 30; done a; serve; wait 30; serve a",
    "delayed, then dirty": "add a; get a 0; after a 9 6; add a -100; done a; get a 6; done a",
    "dirty, then delayed": "add a; get a 0; add a -100; add a 3; after a 5 4; done a; get a 4; done a",
    "ready, then delayed": "add a -100; after a 10 5; get a 5; done a",
    "delays keep the higher priority": "after a 20 7; after a 10 -100; after a 15 3; wait 10; get a 7",
    "due key precedes a later add": "after a 1; wait 2; add b; serve a b",
    "priorities": "add l -100; add r -100; add n; add h 10; add r; add h -100; serve h n r l",
    "raising a priority empties a level": "add a; add l -100; add a 10; serve a l",
    "not aged yet": "add l -100; wait 60; add a; get a 0; add b; serve b l",
    "aged": "add l -100; wait 61; add a; get a 0; add b; get l -100; serve b",
    "aged, then raised": "add l -100; wait 61; add a; get a 0; add b; add l -99; get l -99; serve b",
    "age restarts on each add": "add l -100; serve l; wait 61; add l -100; add a; get a 0; add b; serve b l",
}


@pytest.mark.parametrize("scenario", SCENARIOS.values(), ids=SCENARIOS.keys())
def test_keys_are_served_in_the_expected_order(
    queue: WorkQueue[str], clock: VirtualClock, scenario: str
) -> None:
    for step in f"{scenario}; wait 1000; serve".split(";"):
        match step.split():
            case ["add", key, *priority]:
                queue.add(key, priority=int(*priority))
            case ["after", key, seconds, *priority]:
                queue.add_after(key, int(seconds), priority=int(*priority))
            case ["wait", seconds]:
                clock.advance(int(seconds))
            case ["get", key, priority]:
                assert len(queue) > 0
                assert queue.get() == Item(key, int(priority))
            case ["done", key]:
                queue.done(key)
            case words:
                assert ["serve", *(take(queue) for _ in range(len(queue)))] == words


def test_process_finishes_the_key_when_the_work_raises(queue: WorkQueue[str]) -> None:
    queue.add("a")
    with pytest.raises(ZeroDivisionError), queue.process():
        raise ZeroDivisionError
    with pytest.raises(ValueError, match="'a' is not being processed"):
        queue.done("a")


@pytest.mark.parametrize("workers", [1, 3])
def test_one_blocked_worker_waits_for_the_earliest_delayed_key(
    queue: WorkQueue[str], clock: VirtualClock, workers: int
) -> None:
    got: list[str] = []

    def blocked_after(*keys: str) -> bool:
        with queue._lock:
            return (tuple(got), len(queue._sleepers), bool(queue._timer), clock.waiters) == (
                keys,
                workers - 1,
                True,
                1,
            )

    queue.add_after("late", 1e9)
    threads = [in_thread(work, queue, got.append) for _ in range(workers)]
    eventually(lambda: blocked_after())
    queue.add("now")
    eventually(lambda: blocked_after("now"))
    queue.add_after("soon", 10)
    eventually(lambda: blocked_after("now"))
    clock.advance(10)
    eventually(lambda: blocked_after("now", "soon"))
    queue.shutdown()
    assert [thread.result(DEADLINE) for thread in threads] == [None] * workers


def test_failures_double_the_delay(queue: WorkQueue[str]) -> None:
    delays = [queue.add_rate_limited("a") for _ in range(2000)]  # 2.0 ** 1024 would overflow.
    assert delays[:4] == [0.005, 0.01, 0.02, 0.04]
    assert delays[-1] == 1000.0
    assert queue.failures("a") == 2000
    assert queue.add_rate_limited("b") == 0.005
    queue.forget("a")
    assert queue.failures("a") == 0
    assert queue.add_rate_limited("a") == 0.005


@pytest.mark.parametrize(
    "numbers", [{"base": 0.0}, {"base": 2.0, "cap": 1.0}, {"rate": 0.0}, {"rate": 1.0, "burst": 0}]
)
def test_invalid_rate_limits_are_rejected(numbers: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match="need"):
        RateLimits(**numbers)
    RateLimits(base=1.0, cap=1.0, rate=0.5, burst=1)


def test_failure_count_resets_after_two_hours_without_a_failure(
    queue: WorkQueue[str], clock: VirtualClock
) -> None:
    queue.add_rate_limited("a")
    clock.advance(3600)
    queue.add_rate_limited("b")
    clock.advance(3600)
    assert queue.failures("a") == 1
    clock.advance(1)
    assert queue.failures("a") == 0
    assert queue.failures("b") == 1
    clock.advance(3600)
    assert queue.add_rate_limited("b") == 0.005


def test_token_bucket_limits_the_overall_retry_rate(clock: VirtualClock) -> None:
    queue: WorkQueue[str] = WorkQueue(limits=RateLimits(rate=10.0, burst=3), clock=clock)
    delays = [queue.add_rate_limited(f"k{number}") for number in range(5)]
    assert delays[:3] == [0.005] * 3
    assert delays[3:] == pytest.approx([0.1, 0.2])
    clock.advance(0.5)
    assert queue.add_rate_limited("x") == 0.005
    assert (RateLimits().rate, RateLimits().burst) == (None, 100)


def test_shutdown_discards_ready_dirty_and_delayed_keys(queue: WorkQueue[str], clock: VirtualClock) -> None:
    queue.add("a")
    with queue.process():
        for _ in range(2):
            queue.add("a")
            queue.add("b")
            queue.add_after("c", 1)
            queue.shutdown()
    clock.advance(2)
    assert (len(queue), queue.get(), queue.shutting_down) == (0, None, True)


def test_drain_serves_only_ready_and_dirty_keys(queue: WorkQueue[str], clock: VirtualClock) -> None:
    queue.add("a")
    with queue.process():
        queue.add("a")
        queue.add("b")
        queue.add_after("delayed", 1)
        drains = [in_thread(queue.shutdown_with_drain, 60) for _ in range(2)]
        clock.wait_for_waiters(2)
        queue.add("too late")
        queue.add_after("too late", 0)
        queue.add_rate_limited("too late")
        clock.advance(2)
    served: list[str] = []
    work(queue, served.append)
    assert (served, [drain.result(DEADLINE) for drain in drains]) == (["b", "a"], [True, True])


@pytest.mark.parametrize("end", [lambda _, clock: clock.advance(20), lambda queue, _: queue.shutdown()])
def test_timeout_or_shutdown_ends_a_drain(queue: WorkQueue[str], clock: VirtualClock, end: Any) -> None:
    queue.add("a")
    queue.add("b")
    with queue.process():
        drain = in_thread(queue.shutdown_with_drain, 20)
        clock.wait_for_waiters(1)
        end(queue, clock)
        assert drain.result(DEADLINE) is False
    assert (len(queue), queue.get()) == (0, None)


def test_drain_from_a_worker_does_not_wait_for_itself(queue: WorkQueue[str]) -> None:
    queue.add("a")
    with queue.process():
        assert queue.shutdown_with_drain(3600)
    assert queue.get() is None


def test_idle_workers_stay_blocked_until_the_drain() -> None:
    waits: list[float | None] = []

    class CountingClock(VirtualClock):
        def wait_condition(self, condition: threading.Condition, timeout: float | None) -> None:
            waits.append(timeout)
            super().wait_condition(condition, timeout)

    clock = CountingClock()
    queue: WorkQueue[str] = WorkQueue(clock=clock)
    workers = [in_thread(queue.get) for _ in range(4)]
    eventually(lambda: len(waits) == 4)
    clock.advance(3600)
    assert waits == [None] * 4
    assert queue.shutdown_with_drain(3600)
    assert [worker.result(DEADLINE) for worker in workers] == [None] * 4


def test_stats_report_depth_counts_and_durations(queue: WorkQueue[str], clock: VirtualClock) -> None:
    queue.add("a")
    queue.add("a")
    queue.add("b", priority=LOW)
    queue.add_after("c", 5)
    queue.add_rate_limited("d")
    stats = queue.stats()
    assert (stats.depth, stats.adds, stats.retries) == (2, 2, 1)
    assert stats.depth_by_priority == {0: 1, LOW: 1}
    clock.advance(2)
    queue.get()
    clock.advance(3)
    queue.get()
    stats = queue.stats()
    assert stats.depth == 2  # Both delayed keys are now due.
    assert stats.adds == 4
    assert (stats.unfinished, stats.longest_running) == (3.0, 3.0)
    assert stats.queue_duration.total == pytest.approx(2 + 4.995)
    queue.done("a")
    assert queue.stats().work_duration.total == 3.0
    assert sum(queue.stats().work_duration.counts) == 1
    queue.add_after("late", 5)
    clock.advance(5)
    assert queue.stats().depth == 3  # stats() itself promotes the key that is due.
    queue.add("e", priority=3)
    queue.add("e", priority=9)
    assert queue.stats().depth_by_priority == {0: 2, LOW: 1, 3: 0, 9: 1}


@pytest.mark.parametrize("seed", [1])
def test_under_stress_no_key_is_processed_concurrently_and_no_add_is_lost(seed: int) -> None:
    queue: WorkQueue[int] = WorkQueue()
    # `versions` is incremented before each add. `seen` holds the last version that a worker read.
    versions, seen = [0] * 40, [0] * 40
    held = [threading.Lock() for _ in versions]
    draw = random.Random(seed)

    def produce() -> None:
        for key in draw.choices(range(40), k=3000):
            versions[key] += 1
            queue.add_after(key, draw.uniform(-0.004, 0.002), priority=draw.choice((LOW, 0, 5)))

    def process(key: int) -> None:
        assert held[key].acquire(blocking=False), "two workers hold the same key"
        seen[key] = versions[key]
        if draw.random() < 0.05:
            queue.add(key)
            time.sleep(0)
        held[key].release()

    workers = [in_thread(work, queue, process) for _ in range(10)]
    for producer in [in_thread(produce) for _ in range(4)]:
        producer.result(DEADLINE)
    eventually(lambda: seen == versions)
    assert queue.shutdown_with_drain(DEADLINE)
    assert [worker.result(DEADLINE) for worker in workers] == [None] * 10


class QueueModel(RuleBasedStateMachine):
    """Compares the queue with a model that stores a due time and a priority for each key."""

    def __init__(self) -> None:
        super().__init__()
        self.clock = VirtualClock()
        self.queue: WorkQueue[str] = WorkQueue(clock=self.clock)
        self.pending: dict[str, tuple[float, int]] = {}
        self.running: set[str] = set()

    keys = st.sampled_from("abcd")
    priorities = st.sampled_from((LOW, 0, 7))

    def want(self, key: str, at: float, priority: int) -> None:
        old = self.pending.get(key)
        self.pending[key] = (at, priority) if old is None else (min(at, old[0]), max(priority, old[1]))

    @rule(key=keys, priority=priorities)
    def add(self, key: str, priority: int) -> None:
        self.queue.add(key, priority=priority)
        self.want(key, self.clock.monotonic(), priority)

    @rule(key=keys, delay=st.integers(min_value=-1, max_value=20), priority=priorities)
    def add_after(self, key: str, delay: int, priority: int) -> None:
        self.queue.add_after(key, delay, priority=priority)
        self.want(key, self.clock.monotonic() + max(delay, 0), priority)

    @rule(seconds=st.integers(min_value=1, max_value=50))
    def advance(self, seconds: int) -> None:
        self.clock.advance(seconds)

    def ready(self) -> set[str]:
        now = self.clock.monotonic()
        return {key for key, (at, _) in self.pending.items() if at <= now and key not in self.running}

    @rule()
    def take(self) -> None:
        if not self.ready():
            return
        item = self.queue.get()
        assert item is not None
        assert item.key in self.ready()
        highest = max(self.pending[key][1] for key in self.ready())
        assert item.priority == highest or highest <= 0  # Aging can reorder the lower priorities.
        assert item.priority == self.pending.pop(item.key)[1]
        self.running.add(item.key)

    @rule(key=keys)
    def finish(self, key: str) -> None:
        if key in self.running:
            self.queue.done(key)
            self.running.remove(key)

    @invariant()
    def depth_is_what_is_ready(self) -> None:
        assert len(self.queue) == len(self.ready())


QueueModel.TestCase.settings = settings(max_examples=examples(60), stateful_step_count=40, deadline=None)
TestQueueModel = QueueModel.TestCase


def test_another_worker_becomes_the_timer_when_the_timer_takes_a_key(
    queue: WorkQueue[str], clock: VirtualClock
) -> None:
    queue.add_after("first", 10)
    queue.add_after("second", 20)
    workers = [in_thread(queue.get) for _ in range(2)]
    eventually(lambda: queue._sleepers)
    for _ in workers:
        clock.wait_for_waiters(1)
        clock.advance(10)
    assert {worker.result(DEADLINE) for worker in workers} == {Item("first", 0), Item("second", 0)}


def test_due_order_survives_heap_compaction(queue: WorkQueue[str], clock: VirtualClock) -> None:
    queue.add_after("late", 900)
    queue.add_after("early", 100)
    for earlier in range(200):
        queue.add_after("other", 800 - earlier)
    assert len(queue._due) < 100
    for seconds, key in ((100, "early"), (501, "other"), (299, "late")):
        clock.advance(seconds - 0.5)
        assert len(queue) == 0
        clock.advance(0.5)
        assert take(queue) == key
