"""A deduplicating work queue that never gives one key to two workers at the same time.

One lock protects these invariants:

- A key can be *ready* (waiting for a worker), *running* (held by a worker), *dirty* (running, and to become ready
  again when the worker is done) or *delayed* (to become ready at a later time). A ready key is not running. A ready
  or dirty key is not delayed.
- A key therefore has at most one pending run, at the earliest time that was requested.
- Each key that becomes ready unblocks one waiting `get`, unless the same call takes a key. `get` checks for ready
  keys before it blocks. So no worker stays blocked while a key is ready.
- At most one blocked worker, the *timer*, waits with a timeout for the next delayed key. When it takes a key, another
  worker becomes the timer. There is no timer thread, and an idle queue uses no CPU.
"""

from __future__ import annotations

import heapq
import itertools
import threading
from bisect import bisect_left
from collections import defaultdict, deque
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from inspect import iscoroutinefunction
from math import isnan
from typing import Final, Generic, NamedTuple, TypeVar

import msgspec

from captf_runtime.clock import SYSTEM_CLOCK, Clock
from captf_runtime.locks import YieldingLock
from captf_runtime.log import get_logger
from captf_runtime.queue.ratelimit import RateLimiter, RateLimits
from captf_runtime.queue.round_robin import RoundRobin
from captf_runtime.queue_stats import QUEUE_DURATION_BUCKETS, DurationCounts, QueueStats

__all__ = ["AGING_SECONDS", "DEFAULT", "LOW", "Item", "WorkQueue"]

DEFAULT: Final = 0
"""The default priority. Higher priorities are served first."""

LOW: Final = -100
"""The priority of non-urgent work: the initial list, resyncs and updates that changed nothing."""

AGING_SECONDS: Final = 60.0
"""Seconds after which a ready key with a low priority is served as if it had the default priority."""

K = TypeVar("K", bound=Hashable)

_logger = get_logger(__name__)


class Item(NamedTuple, Generic[K]):
    """A work queue key that was given to a worker, and the priority that it was queued with."""

    key: K
    priority: int


class _Ready(msgspec.Struct, Generic[K], gc=False):
    """A work queue key that waits for a worker.

    `level` is the priority that it is served at, which a long wait can raise above `priority`. `group` is its fairness
    key.
    """

    key: K
    priority: int
    level: int
    since: float
    group: Hashable


class _Durations:
    """A histogram protected by the queue's lock, which is cheaper than a Prometheus histogram with its own lock."""

    __slots__ = ("counts", "total")

    def __init__(self) -> None:
        self.counts = [0] * (len(QUEUE_DURATION_BUCKETS) + 1)
        self.total = 0.0

    def observe(self, seconds: float) -> None:
        self.counts[bisect_left(QUEUE_DURATION_BUCKETS, seconds)] += 1
        self.total += seconds

    def read(self) -> DurationCounts:
        return DurationCounts(tuple(self.counts), self.total)


def check_fairness_key(fairness_key: object) -> None:
    """Raise TypeError unless `fairness_key` is a synchronous function or None."""
    if fairness_key is not None and (not callable(fairness_key) or iscoroutinefunction(fairness_key)):
        raise TypeError(
            f"fairness_key: must be a synchronous function that returns a group, got {fairness_key!r}"
        )


class WorkQueue(Generic[K]):
    """A thread-safe priority queue of keys with deduplication, delays and rate limiting.

    Event handlers call `add`. Each worker loops over `process()`, or over `get` and `done`. A worker calls
    `add_rate_limited` after a failure, `forget` after a success, and `add_after` to requeue a key later. Every key that
    `get` returns must be passed to `done`, even after a failure.

    Guarantees:

    - Adding a key that is already queued only raises its priority, which moves it to the end of the higher level.
    - Adding a key that is being processed queues it again when the worker is done.
    - No key is processed by two workers at once. No add is lost, except on shutdown.
    - Higher priorities are served first, and equal priorities in FIFO order. A key that has waited longer than
      `AGING_SECONDS` is served with at least the `DEFAULT` priority.
    - With a `fairness_key`, the groups of one priority take turns, and FIFO order applies within each group. The first
      key of a group therefore waits for at most one key of each other group, however long those groups are.
    - Of two delayed adds of a key, the earlier time wins. An immediate add cancels the delay.
    - The backoff of one key is independent of other keys, unless `RateLimits.rate` or `rate_at_cap` is set.

    Args:
        limits: The settings of the queue's rate limiter.
        clock: The source of time.
        fairness_key: Returns the group of a key, such as its namespace or tenant. It is called when the key becomes
            ready and when a ready key is added again, which moves the key if its group has changed. It runs under the
            queue's lock, so it must not block or use the queue. If it raises or returns an unhashable value, the error
            is logged and the group is None.

    Raises:
        TypeError: `fairness_key` is not a synchronous function.
    """

    def __init__(
        self,
        *,
        limits: RateLimits | None = None,
        clock: Clock = SYSTEM_CLOCK,
        fairness_key: Callable[[K], Hashable] | None = None,
    ) -> None:
        check_fairness_key(fairness_key)
        self._fairness_key = fairness_key
        self._clock = clock
        self._lock = YieldingLock()
        self._limiter: RateLimiter[K] = RateLimiter(limits if limits is not None else RateLimits())
        self._ready: dict[K, _Ready[K]] = {}
        # The ready keys by level. Empty levels are removed.
        self._levels: defaultdict[int, RoundRobin[K]] = defaultdict(RoundRobin)
        self._aging: deque[_Ready[K]] = deque()  # Keys that became ready below DEFAULT, oldest first.
        self._running: dict[K, tuple[float, int]] = {}  # The start time and the worker's thread ID.
        self._dirty: dict[K, int] = {}  # The priority of the next run.
        self._delayed: dict[K, tuple[float, int, int]] = {}  # The due time, priority and ticket.
        # A heap. An entry is stale if its ticket is not in `_delayed`.
        self._due: list[tuple[float, int, K]] = []
        self._ticket = itertools.count()
        self._sleepers: deque[threading.Condition] = deque()
        self._timer: threading.Condition | None = (
            None  # The blocked worker that waits for the next delayed key.
        )
        self._drained = self._lock.condition()
        self._accepting = True
        self._serving = True
        self._adds = 0
        self._retries = 0
        self._queue_durations = _Durations()
        self._work_durations = _Durations()
        self._seen_priorities: set[int] = {DEFAULT, LOW}

    # Adding

    def add(self, key: K, *, priority: int = DEFAULT) -> None:
        """Queue `key` for processing. Ignored after shutdown."""
        with self._lock:
            if self._accepting:
                self._add(key, priority, self._promote_due())

    def add_after(self, key: K, seconds: float, *, priority: int = DEFAULT) -> None:
        """Queue `key` after `seconds`, or immediately if `seconds` is 0 or less.

        Raises:
            ValueError: `seconds` is NaN.
        """
        if isnan(seconds):
            raise ValueError(f"seconds: must be a number, got {seconds}")
        with self._lock:
            if not self._accepting:
                return
            now = self._promote_due()
            if seconds <= 0:
                self._add(key, priority, now)
            else:
                self._delay(key, now + seconds, priority)

    def add_rate_limited(self, key: K, *, priority: int = DEFAULT) -> float:
        """Record a failure of `key` and requeue it with exponential backoff. Return the delay in seconds."""
        with self._lock:
            now = self._promote_due()
            delay = self._limiter.when(key, now)
            if self._accepting:
                self._retries += 1
                self._delay(key, now + delay, priority)
            return delay

    def forget(self, key: K) -> None:
        """Reset the backoff of `key`. This does not remove the key from the queue."""
        if key in self._limiter.failing:  # Rarely true, so check before taking the lock.
            with self._lock:
                self._limiter.forget(key)

    def failures(self, key: K) -> int:
        """Return the number of `add_rate_limited` calls for `key` since its backoff was last reset."""
        with self._lock:
            return self._limiter.failures(key, self._promote_due())

    # Processing

    def get(self, done: Item[K] | None = None) -> Item[K] | None:
        """Block until a key is ready and return it, or return None if the queue has shut down.

        Passing the previous item as `done` is equivalent to calling `done` first, but takes the lock only once.
        """
        with self._lock:
            now = self._promote_due()
            if done is not None:
                self._finish(done.key, now, notify=False)  # This worker is about to take a key itself.
            while not self._ready:
                if not self._accepting:
                    return None
                self._sleep(now)
                now = self._promote_due()
            return self._take(now)

    def done(self, key: K) -> None:
        """Finish processing `key`. If the key was added in the meantime, it is queued again.

        Raises:
            ValueError: The key is not being processed.
        """
        with self._lock:
            self._finish(key, self._promote_due())

    @contextmanager
    def process(self) -> Iterator[Item[K] | None]:
        """Return a context manager that calls `get` on entry and `done` on exit, even after an exception."""
        item = self.get()
        try:
            yield item
        finally:
            if item is not None:
                self.done(item.key)

    # Shutdown

    def shutdown(self) -> None:
        """Ignore further adds, discard all queued keys and make every blocked `get` return None. Idempotent."""
        with self._lock:
            self._close()

    def shutdown_with_drain(self, timeout: float) -> bool:
        """Ignore further adds, discard delayed keys and wait until the workers have processed the ready keys.

        When a worker calls this method, it does not wait for the keys that this worker holds.

        Args:
            timeout: The maximum wait in seconds. Keys that are still ready afterwards are discarded.

        Returns:
            True if all keys were processed in time.
        """
        me = threading.get_ident()
        with self._lock:
            self._accepting = False
            self._delayed.clear()
            self._due.clear()
            if not self._ready:
                self._notify_all()
            deadline = self._promote_due() + timeout
            while True:
                finished = not self._ready and all(thread == me for _, thread in self._running.values())
                if finished or not self._serving or (left := deadline - self._promote_due()) <= 0:
                    self._close()
                    return finished
                self._clock.wait_condition(self._drained, left)

    @property
    def shutting_down(self) -> bool:
        """Whether a shutdown has started, so that adds are ignored."""
        return not self._accepting

    # Inspection

    def __len__(self) -> int:
        """Return the number of ready keys. Delayed and running keys are not counted."""
        with self._lock:
            self._promote_due()
            return len(self._ready)

    def stats(self) -> QueueStats:
        """Return a snapshot of the queue's statistics."""
        with self._lock:
            now = self._promote_due()
            by_priority = dict.fromkeys(self._seen_priorities, 0)
            for entry in self._ready.values():
                by_priority[entry.priority] += 1
            ages = [now - since for since, _ in self._running.values()]
            return QueueStats(
                depth=len(self._ready),
                depth_by_priority=by_priority,
                adds=self._adds,
                retries=self._retries,
                unfinished=sum(ages),
                longest_running=max(ages, default=0.0),
                queue_duration=self._queue_durations.read(),
                work_duration=self._work_durations.read(),
            )

    # The caller of each method below holds the lock.

    def _promote_due(self) -> float:
        """Queue the keys whose delay has expired, in order of their due times, and return the current time."""
        now = self._clock.monotonic()
        while self._due:
            due, ticket, key = self._due[0]
            delayed = self._delayed.get(key)
            if delayed is not None and delayed[2] == ticket:
                if due > now:
                    break
                self._add(key, delayed[1], due)
            heapq.heappop(self._due)
        return now

    def _add(self, key: K, priority: int, since: float) -> None:
        if delayed := self._delayed.pop(key, None):
            priority = max(priority, delayed[1])
        elif self._merge_if_pending(key, priority):
            return
        self._adds += 1
        if key in self._running:
            self._dirty[key] = priority
        else:
            self._make_ready(key, priority, since)
            self._notify_one()

    def _merge_if_pending(self, key: K, priority: int) -> bool:
        """If the key is already queued, or will be when its worker is done, raise its priority and return True.

        The new priority is at least `priority`. A ready key also moves to its current group.
        """
        if key in self._dirty:
            self._dirty[key] = max(priority, self._dirty[key])
            return True
        entry = self._ready.get(key)
        if entry is None:
            return False
        if priority > entry.priority:
            entry.priority = priority
            self._seen_priorities.add(priority)
        self._move(entry, max(priority, entry.level), self._group_of(key))
        return True

    def _group_of(self, key: K) -> Hashable:
        if self._fairness_key is None:
            return None
        try:
            group = self._fairness_key(key)
            hash(group)
        except BaseException:
            _logger.exception("fairness_key failed: queuing the key without a group", key=str(key))
            return None
        return group

    def _make_ready(self, key: K, priority: int, since: float) -> None:
        self._ready[key] = entry = _Ready(key, priority, priority, since, self._group_of(key))
        self._levels[priority].append(entry.group, key)
        self._seen_priorities.add(priority)
        if priority < DEFAULT:
            self._aging.append(entry)

    def _move(self, entry: _Ready[K], level: int, group: Hashable) -> None:
        """Move a ready key to the end of another level or group. Do nothing if it is already in that one."""
        if (level, group) != (entry.level, entry.group):
            self._levels[entry.level].remove(entry.group, entry.key)
            self._levels[level].append(group, entry.key)
            if not self._levels[entry.level]:
                del self._levels[entry.level]
            entry.level, entry.group = level, group

    def _take(self, now: float) -> Item[K]:
        aging = self._aging
        while aging and (aging[0].level >= DEFAULT or now - aging[0].since > AGING_SECONDS):
            aged = aging.popleft()
            self._move(aged, max(aged.level, DEFAULT), aged.group)
        keys = self._levels[max(self._levels)]
        key = keys.pop()
        entry = self._ready.pop(key)
        if not keys:
            del self._levels[entry.level]
        entry.level = DEFAULT  # This makes its stale entry in `_aging` a no-op.
        self._running[key] = (now, threading.get_ident())
        self._queue_durations.observe(now - entry.since)
        if self._timer is None and self._delayed:
            self._notify_one()  # Another worker must become the timer while this one is busy.
        return Item(key, entry.priority)

    def _finish(self, key: K, now: float, *, notify: bool = True) -> None:
        running = self._running.pop(key, None)
        if running is None:
            raise ValueError(f"key: {key!r} is not being processed")
        self._work_durations.observe(now - running[0])
        if key in self._dirty:
            self._make_ready(key, self._dirty.pop(key), now)
            if notify:
                self._notify_one()
        if not self._accepting:
            self._drained.notify_all()

    def _delay(self, key: K, due: float, priority: int) -> None:
        if self._merge_if_pending(key, priority):
            return
        delayed = self._delayed.get(key)
        if delayed is not None:
            priority = max(priority, delayed[1])
            if delayed[0] <= due:
                self._delayed[key] = (delayed[0], priority, delayed[2])
                return
        ticket = next(self._ticket)
        self._delayed[key] = (due, priority, ticket)
        heapq.heappush(self._due, (due, ticket, key))
        if len(self._due) > 2 * len(self._delayed) + 64:
            # Stale entries are normally dropped when due. Compact the heap so that long delays do not pile up.
            self._due = [(at, number, held) for held, (at, _, number) in self._delayed.items()]
            heapq.heapify(self._due)
        if self._due[0][1] == ticket:
            self._notify_one(timer_first=True)  # The next due time is now earlier.

    def _sleep(self, now: float) -> None:
        condition = self._lock.condition()
        if self._due and self._timer is None:
            self._timer = condition
            self._clock.wait_condition(condition, self._due[0][0] - now)
            if self._timer is condition:
                self._timer = None
        else:
            self._sleepers.append(condition)
            self._clock.wait_condition(condition, None)
            # `_notify_one` removes the sleeper from the list, but a spurious wakeup does not.
            if condition in self._sleepers:
                self._sleepers.remove(condition)

    def _notify_one(self, timer_first: bool = False) -> None:
        if self._timer is not None and (timer_first or not self._sleepers):
            timer, self._timer = self._timer, None
            timer.notify()
        elif self._sleepers:
            self._sleepers.popleft().notify()

    def _notify_all(self) -> None:
        while self._sleepers or self._timer is not None:
            self._notify_one()

    def _close(self) -> None:
        self._accepting = False
        self._serving = False
        for waiting in (self._ready, self._levels, self._aging, self._delayed, self._due, self._dirty):
            waiting.clear()
        self._notify_all()
        self._drained.notify_all()
