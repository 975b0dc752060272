"""The manager, which starts its runnables in groups and stops them in reverse order.

Invariants:

- A group starts only when all earlier groups are ready and, after `Group.CACHES`, when the caches of that group
  and of the constructor have synced.
- `Group.LEADERS` runs only while this process is the leader, and stops before the Lease is released.
- These caches keep running until `Group.LEADERS` has stopped.
- One grace period covers the whole shutdown. If it expires, the manager returns without releasing the Lease, because
  some of the leader's work may still be running.
"""

from __future__ import annotations

import os
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final, Protocol
from wsgiref.types import StartResponse, WSGIApplication

from prometheus_client import CollectorRegistry

from captf_runtime.cache import Cache, SyncTimeout
from captf_runtime.clock import SYSTEM_CLOCK, Clock
from captf_runtime.controller import Controller
from captf_runtime.election import (
    ElectionTimes,
    Fence,
    LeaderElector,
    LeadershipLost,
    LeaseClient,
    default_identity,
)
from captf_runtime.events import Recorder
from captf_runtime.log import get_logger
from captf_runtime.manager.probes import Check, Probes
from captf_runtime.manager.runnables import Group, Runnable, Running
from captf_runtime.manager.signals import stop_on_signals
from captf_runtime.metrics import CONTENT_TYPE, Metrics
from captf_runtime.objects import Object
from captf_runtime.serving import HttpServer, parse_bind_address
from captf_runtime.serving.server import respond, respond_text
from captf_runtime.threads import ManagedThread, stack_of, start_thread

GRACE_PERIOD: Final = 20.0
CACHE_SYNC_TIMEOUT: Final = 120.0
#: The server copies each write twice, and the metrics of a large fleet have several MiB.
_WRITE_BYTES: Final = 1 << 18
_READY_POLL: Final = 0.02
_ELECTION_CONNECTIONS: Final = 2
_LATE: Final = "runnable did not stop within the grace period"
_logger = get_logger(__name__)


class CacheRunnable(Protocol):
    """The cache methods that a manager uses. `Cache` implements them."""

    def start(self, stop: threading.Event) -> None:
        """Start the cache in the background and return immediately."""
        ...

    def wait_for_sync(self, timeout: float) -> None:
        """Block until the cache has synced. Raise an exception if that takes more than `timeout` seconds."""
        ...


@dataclass(frozen=True, slots=True)
class LeaderElectionConfig:
    """The leader election settings of a manager.

    Args:
        namespace, name: The namespace and name of the Lease.
        client: The client for the Lease. Defaults to a dedicated connection pool of the manager's client.
        identity: The `holderIdentity` of this process. Defaults to the host name plus a random UUID.
        times: The lease duration, renew deadline and retry period.
    """

    namespace: str
    name: str
    client: LeaseClient | None = None
    identity: str = ""
    times: ElectionTimes = field(default_factory=ElectionTimes)


class Manager:
    """Runs the controllers, caches, servers and leader election of one process.

    Create a manager, `add` controllers and other runnables, and call `run` in the main thread. `run` returns the exit
    code for the process.

    Args:
        client: The default client for leader election. It is also available as `manager.client`.
        caches: The caches to start and sync, as a list or as a mapping by name.
        leader_election: The leader election settings. With None, this process always acts as the leader.
        metrics_bind_address: The address for `/metrics` over plain HTTP without authentication. "" disables it.
        health_probe_bind_address: The address for `/healthz` and `/readyz`. "" disables them.
        grace_period: The time limit for the whole shutdown, in seconds.
        cache_sync_timeout: Seconds to wait for each cache to sync. The wait is repeated as long as an informer that
            has not synced makes progress.
        registry: The Prometheus registry to use and serve. See `Metrics` for the default.
        metrics: An existing `Metrics` object to use. It cannot be combined with `registry`.
        recorder: An event recorder to run. The manager also records leader election events with it.
        clock: The source of time.
    """

    def __init__(
        self,
        *,
        client: Any = None,
        caches: Mapping[str, CacheRunnable] | Iterable[CacheRunnable] = (),
        leader_election: LeaderElectionConfig | None = None,
        metrics_bind_address: str = "",
        health_probe_bind_address: str = "",
        grace_period: float = GRACE_PERIOD,
        cache_sync_timeout: float = CACHE_SYNC_TIMEOUT,
        registry: CollectorRegistry | None = None,
        metrics: Metrics | None = None,
        recorder: Recorder | None = None,
        clock: Clock = SYSTEM_CLOCK,
    ) -> None:
        if metrics is not None and registry is not None:
            raise ValueError("metrics, registry: pass only one of the two")
        if callable(getattr(caches, "wait_for_sync", None)):
            raise TypeError("caches: must be a list such as [cache], or a mapping of names to caches")
        self.client = client
        self.caches: Final[dict[str, CacheRunnable]] = (
            dict(caches)
            if isinstance(caches, Mapping)
            else {f"cache-{number}": cache for number, cache in enumerate(caches)}
        )
        self.metrics: Final = metrics if metrics is not None else Metrics(registry, process=registry is None)
        self.identity: Final = (leader_election.identity if leader_election else "") or default_identity()
        self.probes: Final = Probes(metrics=self.metrics, clock=clock)
        self._clock = clock
        self._grace_period = grace_period
        self._sync_timeout = cache_sync_timeout
        self._recorder = recorder
        self._lock = threading.RLock()
        self._waiting: dict[Group, list[tuple[str, Runnable]]] = {group: [] for group in Group}
        self._running: list[Running] = []
        self._started: set[Group] = set()
        self._stopping = False
        self._ran = False
        self._names: Counter[str] = Counter()
        self._cache_stop = threading.Event()
        self._wake = threading.Event()  # Set on the stop signal and on the first failure.
        self._failures: list[tuple[str, BaseException]] = []
        self._hard_exit: Callable[[int], object] | None = None
        self._elector_thread: ManagedThread | None = None
        self._elector_stop = threading.Event()
        self._close_connections: Callable[[], object] | None = None
        self._work_ended = threading.Event()
        self._elector = self._make_elector(leader_election) if leader_election else None
        self.fence: Final[Fence] = self._elector.fence if self._elector else Fence.open()
        self.health_server = self._listen("health", self.probes, health_probe_bind_address)
        self.metrics_server = self._listen("metrics", self.serve_metrics, metrics_bind_address)
        if recorder is not None:
            self.add(recorder, group=Group.OTHERS, name="event-recorder")

    # Setup

    def _listen(self, name: str, app: WSGIApplication, address: str) -> HttpServer | None:
        if parse_bind_address(address) is None:
            return None
        server = HttpServer(app, address, component=name, metrics=self.metrics)
        self.add(server, group=Group.HTTP, name=name)
        return server

    def add(
        self,
        runnable: Runnable,
        *,
        group: Group | None = None,
        needs_leader: bool | None = None,
        name: str = "",
    ) -> None:
        """Add a component, such as a controller or a server, that the manager runs in its own thread.

        It starts with its startup group, or immediately if that group is already running.

        Args:
            runnable: A controller or another object that implements `Runnable`.
            group: The startup group. Defaults to `LEADERS` if the runnable needs leadership, and otherwise to `OTHERS`.
                Later groups wait until each `Cache` in `CACHES` has synced. For a cache in another group, only its
                readers wait. See `Cache.wait_in_reads`.
            needs_leader: Overrides the runnable's own `needs_leader` attribute, which defaults to False.
            name: The name in logs and in `failures`. Defaults to the runnable's `name` attribute or its class name.

        Raises:
            RuntimeError: The manager is shutting down.
            ValueError: Another controller has the same name.
            TypeError: The object has no `run` method.
        """
        if isinstance(runnable, type) or not callable(getattr(runnable, "run", None)):
            raise TypeError(f"runnable: must be an object with a method run(stop), got {runnable!r}")
        if needs_leader is None:
            needs_leader = bool(getattr(runnable, "needs_leader", False))
        if group is None:
            group = Group.LEADERS if needs_leader else Group.OTHERS
        with self._lock:
            if self._stopping:
                raise RuntimeError("cannot add a runnable: the manager is stopping")
            if isinstance(runnable, Controller):
                runnable.attach(
                    metrics=self.metrics, fence=self.fence if group is Group.LEADERS else Fence.open()
                )
            name = name or getattr(runnable, "name", "") or type(runnable).__name__
            self._names[name] += 1
            if self._names[name] > 1:
                name = f"{name}-{self._names[name]}"
            if group in self._started:
                if isinstance(runnable, Cache):
                    runnable.wait_in_reads(self._wake)
                self._start_one(name, runnable, group)
            else:
                self._waiting[group].append((name, runnable))

    def add_health_check(self, name: str, check: Check) -> None:
        """Add a liveness check to `/healthz`. It must not call the API server: a restart cannot fix an outage."""
        self.probes.add_health(name, check)

    def add_ready_check(self, name: str, check: Check) -> None:
        """Add a check to `/readyz`."""
        self.probes.add_ready(name, check)

    @property
    def failures(self) -> list[tuple[str, BaseException]]:
        """The errors that stopped the manager, each with the name of its runnable. Empty if nothing failed."""
        return list(self._failures)

    @property
    def started(self) -> bool:
        """Whether `run` has been called."""
        return self._ran

    @property
    def grace_period(self) -> float:
        """The time limit for the whole shutdown, in seconds."""
        return self._grace_period

    @property
    def is_leader(self) -> bool:
        """Whether this process is the leader. Always True without leader election."""
        return self.fence.is_open

    # Running

    def run(
        self, stop: threading.Event | None = None, *, hard_exit: Callable[[int], object] | None = None
    ) -> int:
        """Start all runnables, block until the stop signal or a failure, and shut down.

        Args:
            stop: The event that stops the manager. With None, SIGTERM and SIGINT stop it and a second signal exits
                immediately. This requires the main thread.
            hard_exit: Terminates the process. It is called on a second signal, and when the process is still running
                shortly before another may take over its lost leadership. Defaults to `os._exit` if `stop` is None.

        Returns:
            0 after a clean shutdown, otherwise 1. The cause of a failure is logged. See also `failures`.

        Raises:
            RuntimeError: The manager has already run, or `stop` is None outside the main thread.
        """
        with self._lock:
            if self._ran:
                raise RuntimeError("a manager can run only once: create a new one")
            self._ran = True
        self._hard_exit = hard_exit
        if stop is None:
            self._hard_exit = hard_exit or os._exit
            with stop_on_signals(self._hard_exit, self.metrics) as stop:
                return self._run(stop)
        return self._run(stop)

    def _run(self, stop: threading.Event) -> int:
        waiter = start_thread("manager-stop", lambda: self._forward_stop(stop), metrics=self.metrics)
        try:
            self._start()
            self._clock.wait(self._wake, None)
        except Exception as failure:
            _logger.exception("the manager could not start")
            self._record_failure("start", failure)
        if any(isinstance(error, LeadershipLost) for _, error in self._failures):
            clean = False
            self._signal_stop_to_all()
            # Webhooks do not depend on leadership, and the API server is waiting for their in-flight responses.
            assert self._elector is not None
            self._stop_group(Group.WEBHOOKS, self._elector.exit_deadline)
        else:
            clean = self._shut_down()
        self._wake.set()
        waiter.join()
        if self._close_connections is not None:
            self._close_connections()
        for name, error in self._failures:
            if isinstance(error, LeadershipLost):
                _logger.error("leader election lost")
            else:
                _logger.error("the manager was stopped by a failure", runnable=name, err=error)
        if clean and not self._failures:
            _logger.info("the manager has stopped")
            return 0
        return 1

    def _forward_stop(self, stop: threading.Event) -> None:
        # Forward the stop signal to the event that failures also set, so that `_run` waits for only one event.
        while not (stop.wait(0.5) or self._wake.is_set()):
            continue
        self._wake.set()

    def _start(self) -> None:
        for group in (Group.HTTP, Group.WEBHOOKS, Group.CACHES, Group.OTHERS):
            if (group is Group.CACHES and not self._start_caches()) or not self._start_group(group):
                return
        if (elector := self._elector) is None:
            self._start_group(Group.LEADERS)
            return

        def elect() -> None:
            with suppress(LeadershipLost):  # Already reported through on_lost.
                elector.run(self._elector_stop)

        self._elector_thread = start_thread(
            "leader-election",
            elect,
            metrics=self.metrics,
            on_failure=lambda error: self._record_failure("leader-election", error),
        )

    def _start_group(self, group: Group) -> bool:
        """Start the components of one startup phase, and wait until they are ready.

        Return False if the manager must stop instead.
        """
        with self._lock:
            if self._stopping or self._wake.is_set():
                return False
            self._started.add(group)
            waiting, self._waiting[group] = self._waiting[group], []
            caches = {name: runnable for name, runnable in waiting if isinstance(runnable, Cache)}
            for cache in caches.values() if group is not Group.CACHES else ():
                cache.wait_in_reads(self._wake)
            started = [self._start_one(name, runnable, group) for name, runnable in waiting]
        if group is Group.CACHES and caches and not self._await_caches(caches):
            return False
        return self._await(lambda: all(running.is_ready for running in started))

    def _await(self, ready: Callable[[], bool]) -> bool:
        while not (ready() or self._wake.wait(_READY_POLL)):
            continue
        return not self._wake.is_set()

    def _start_one(self, name: str, runnable: Runnable, group: Group) -> Running:
        running = Running(
            runnable, name, group, self.metrics, lambda error: self._record_failure(name, error)
        )
        self._running.append(running)
        return running

    def _start_caches(self) -> bool:
        for cache in self.caches.values():
            cache.start(self._cache_stop)
        return self._await_caches(self.caches)

    def _await_caches(self, caches: Mapping[str, CacheRunnable]) -> bool:
        def sync() -> None:
            for name, cache in caches.items():
                try:
                    self._wait_for_sync(cache)
                except Exception as error:
                    if not self._stopping:
                        self._record_failure(name, error)
                        _logger.exception("cache failed to sync", cache=name)
                    break

        return self._await(start_thread("cache-sync", sync, metrics=self.metrics).ended.is_set)

    def _wait_for_sync(self, cache: CacheRunnable) -> None:
        """Wait for a cache to sync. Raise `SyncTimeout` after a whole timeout in which it made no progress."""
        while True:
            informers = cache.informers if isinstance(cache, Cache) else ()
            before = [(informer, informer.sync_progress) for informer in informers if not informer.has_synced]
            try:
                return cache.wait_for_sync(self._sync_timeout)
            except SyncTimeout as error:
                advanced = [one.sync_progress > progress for one, progress in before if not one.has_synced]
                if self._stopping or not before or (advanced and not any(advanced)):
                    raise
                _logger.info("the cache is still loading its initial list", err=error)

    def _record_failure(self, name: str, error: BaseException) -> None:
        with self._lock:
            self._failures.append((name, error))
        self._wake.set()

    # Leader election

    def _make_elector(self, config: LeaderElectionConfig) -> LeaderElector:
        client = config.client if config.client is not None else self.client
        if client is None:
            raise ValueError("leader_election: needs a client: pass Manager(client=...)")
        if config.client is None and hasattr(client, "dedicated"):
            # Use separate connections, so that workers cannot exhaust the pool and block Lease renewals.
            client = client.dedicated(pool_size=_ELECTION_CONNECTIONS, suffix="leader-election")
            self._close_connections = client.close
        return LeaderElector(
            client,
            namespace=config.namespace,
            name=config.name,
            identity=self.identity,
            times=config.times,
            on_started=self._lead,
            on_lost=lambda: self._record_failure("leader-election", LeadershipLost("leader election lost")),
            announce=self._announce,
            hard_exit=lambda code: self._hard_exit(code) if self._hard_exit is not None else None,
            metrics=self.metrics,
            clock=self._clock,
        )

    def _lead(self, stop: threading.Event) -> None:
        # The elector releases the Lease when this returns, so wait until all runnables have stopped.
        self._start_group(Group.LEADERS)
        self._clock.wait(self._work_ended, None)

    def _announce(self, lease: Object, note: str) -> None:
        if self._recorder is not None:
            self._recorder.emit(lease, "Normal", "LeaderElection", "LeaderElection", note)

    # Shutdown

    def _shut_down(self) -> bool:
        """Stop all components, in the reverse of their startup order.

        Return whether everything stopped within the grace period.
        """
        with self._lock:
            self._stopping = True
        deadline = self._clock.monotonic() + self._grace_period
        _logger.info("stopping", grace_period=self._grace_period)
        ended = self._stop_group(Group.LEADERS, deadline)
        led = self._elector is not None and self._elector.is_leader
        if ended and led and self._elector is not None:
            self._elector.announce_end()
        for group in (Group.OTHERS, Group.CACHES):
            ended = self._stop_group(group, deadline) and ended
        self._cache_stop.set()
        for name, cache in self.caches.items():
            # Join the cache's threads. With only the stop event, they would briefly outlive `run`.
            if shutdown := getattr(cache, "shutdown", None):
                for thread in shutdown(max(0.0, deadline - self._clock.monotonic())) or ():
                    ended = False
                    _logger.error(_LATE, runnable=name, stack=stack_of(thread))
        for group in (Group.WEBHOOKS, Group.HTTP):
            ended = self._stop_group(group, deadline) and ended
        if self._elector is not None:
            if not ended:
                self._elector.abandon()
            self._elector_stop.set()
            self._work_ended.set()
            if ended and self._elector_thread is not None:
                left = max(0.0, deadline - self._clock.monotonic())
                if not self._clock.wait(self._elector_thread.ended, left) and led:
                    _logger.error("the Lease was not released within the grace period")
                    ended = False
        return ended

    def _signal_stop_to_all(self) -> None:
        """Signal everything to stop without waiting, because this process must exit before another leads."""
        with self._lock:
            self._stopping = True
            for running in self._running:
                running.stop.set()
        self._cache_stop.set()
        self._elector_stop.set()
        self._work_ended.set()

    def _stop_group(self, group: Group, deadline: float) -> bool:
        with self._lock:
            members = [running for running in self._running if running.group is group]
        for running in members:
            running.stop.set()
        ended = True
        for running in members:
            left = max(0.0, deadline - self._clock.monotonic())
            if not self._clock.wait(running.thread.ended, left):
                ended = False
                _logger.error(_LATE, runnable=running.name, stack=running.stacks())
        return ended

    def serve_metrics(self, environ: dict[str, Any], start_response: StartResponse) -> Iterable[bytes]:
        """A WSGI application that serves `/metrics`. It performs no authentication."""
        if environ.get("PATH_INFO") != "/metrics":
            return respond_text(start_response, 404, "not found")
        (body,) = respond(start_response, "200 OK", self.metrics.exposition(), CONTENT_TYPE)
        return (body[at : at + _WRITE_BYTES] for at in range(0, len(body), _WRITE_BYTES))
