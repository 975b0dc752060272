"""Run the `@operator.daemon` functions of each object, and restart them after a failure.

A plain function occupies a thread while it runs, and an `async def` function is a task. A daemon that waits for its
restart is only an entry in a work queue.
"""

from __future__ import annotations

import inspect
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import Final

from captf_runtime.backoff import exponential
from captf_runtime.client import ApiError, NotFound
from captf_runtime.controller import Context, NotLeader, Request, Stopping, TerminalError
from captf_runtime.log import bound, get_logger
from captf_runtime.objects import Object, uid_of
from captf_runtime.operator.dependencies import Dependencies
from captf_runtime.operator.event_loop import Cancellation
from captf_runtime.operator.invocation import Invocation
from captf_runtime.operator.registration import Daemon
from captf_runtime.operator.run import Run
from captf_runtime.operator.target import Target
from captf_runtime.queue import WorkQueue
from captf_runtime.threads import ManagedThread, start_thread

_FIRST_RESTART_DELAY: Final = 1.0
_MAX_RESTART_DELAY: Final = 300.0
_STABLE_AFTER: Final = 60.0
"""A restarted daemon counts as recovered after it has run for this many seconds."""

_logger = get_logger(__name__)


class _Instance:
    """One `@operator.daemon` function for one `metadata.generation` of one object.

    Args:
        on_end: Called once after each `launch`, with the monotonic time of the restart or None.
    """

    def __init__(
        self, target: Target, daemon: Daemon, obj: Object, on_end: Callable[[_Instance, float | None], None]
    ) -> None:
        self.target, self.identity = target, (uid_of(obj), target.state.spec_generation(obj))
        self.cancellation = Cancellation()
        self.thread: ManagedThread | None = None
        self._daemon, self._on_end, self._clock = daemon, on_end, target.dependencies.clock
        self._failures, self._started = 0, 0.0

    @property
    def cancelled(self) -> bool:
        """Whether the daemon was signalled to stop."""
        return self.cancellation.event.is_set()

    def launch(self) -> None:
        """Start one run of the function, without waiting for it."""
        if inspect.iscoroutinefunction(self._daemon.function):
            self._in_pool(self._begin)
        else:
            self.thread = start_thread("daemon", self._begin, metrics=self.target.dependencies.metrics)

    def _in_pool(self, step: Callable[[], None]) -> None:
        try:
            self.target.dependencies.loop.submit(step).add_done_callback(Future.result)  # Logs an exception.
        except Stopping:
            self._on_end(self, None)

    def _logging(self) -> AbstractContextManager[object]:
        kind, target = self.target.registration.kind, self.target
        return bound(controller=kind.resource, kind=kind.kind, namespace=target.namespace, name=target.name)

    def _begin(self) -> None:
        invocation, restart_at = None, None
        try:
            if self.target.state.checkpoint_wait(self._daemon.name, self._clock.monotonic()):
                restart_at = self._clock.monotonic() + _FIRST_RESTART_DELAY
            elif self.target.wait_for_cache(self._daemon.name):
                with suppress(NotFound):
                    invocation = self._prepare()
            else:
                restart_at = self._clock.monotonic()
        finally:
            if invocation is None:
                self._on_end(self, restart_at)
        if invocation is None:
            return
        outcome: Future[object] = Future()
        with self._logging():
            try:
                returned = invocation.begin(self._daemon.function, Run(invocation))
            except BaseException as error:  # noqa: BLE001 - reported, and the daemon is restarted
                outcome.set_exception(error)
            else:
                if inspect.isawaitable(returned):
                    task = self.target.dependencies.loop.start(returned, self.cancellation)
                    task.add_done_callback(lambda _: self._in_pool(partial(self._end, invocation, task)))
                    return
                outcome.set_result(returned)
        self._end(invocation, outcome)

    def _prepare(self) -> Invocation | None:
        """Return the invocation of the next run, or None if the object is gone or the daemon must stop."""
        target, name, stop = self.target, self._daemon.name, self.cancellation.event
        obj = target.read()
        if self.cancelled or uid_of(obj) != self.identity[0]:
            return None
        self._started = self._clock.monotonic()
        with target.state.lock:
            if failure := target.state.failures.get(name):
                failure.expires = self._started + _STABLE_AFTER
                target.enqueue(_STABLE_AFTER)
        context = Context(
            stop=stop, fence=target.dependencies.fence, clock=self._clock, logger=get_logger(name)
        )
        return Invocation(target, context, obj, name, is_daemon=True)

    def _end(self, invocation: Invocation, outcome: Future[object]) -> None:
        ended, delay = self._clock.monotonic(), None
        try:
            with self._logging(), suppress(NotLeader):
                invocation.drain()
                delay = self._report(invocation, outcome, ended - self._started)
        finally:
            self._on_end(self, None if delay is None else ended + delay)

    def _report(self, invocation: Invocation, outcome: Future[object], seconds: float) -> float | None:
        """Write the result of a run. Return the delay until the restart, or None for no restart."""
        try:
            status = invocation.finish(outcome.result())
            invocation.store(partial(invocation.update_status, status, is_result=True))
        except BaseException as error:  # noqa: BLE001 - reported, and the daemon is restarted
            lost_leadership = isinstance(error, NotLeader) and not self.target.dependencies.fence.is_open
            if self.cancelled or lost_leadership:
                return None
            self._failures = 1 if seconds >= _STABLE_AFTER else self._failures + 1
            invocation.log_failure(self.target.registration.kind.resource, error)
            try:
                invocation.report_failure(error)
            except ApiError:
                self.target.enqueue(0)  # The reconciler writes the recorded failure, with retries.
            if invocation.retries_after_delay(error):
                return invocation.delay
            if isinstance(error, TerminalError):
                return None
            return exponential(self._failures - 1, base=_FIRST_RESTART_DELAY, cap=_MAX_RESTART_DELAY)
        self._failures = 0
        return None if invocation.result is None else invocation.delay or _FIRST_RESTART_DELAY


class Daemons:
    """Manages the long-running per-object functions (`@operator.daemon`) of one kind.

    The kind's reconciler starts and stops them, and the manager waits for them to end.
    """

    name = "daemons"
    needs_leader = True

    def __init__(self, dependencies: Dependencies) -> None:
        self._metrics, self._clock = dependencies.metrics, dependencies.clock
        self._changed = threading.Condition()
        self._instances: dict[Request, dict[str, _Instance]] = {}
        self._running: set[_Instance] = set()
        self._restarts: WorkQueue[_Instance] = WorkQueue(clock=self._clock)
        self._closed = False

    def start(self, request: Request, target: Target, obj: Object) -> None:
        """Start the daemons of an object. One that was signalled to stop is replaced only after it has ended."""
        for daemon in target.registration.daemons:
            with self._changed:
                instances = self._instances.setdefault(request, {})
                previous = instances.get(daemon.name)
                if previous is None or (previous.cancelled and previous not in self._running):
                    instances[daemon.name] = _Instance(target, daemon, obj, self._on_end)
                    self._launch(instances[daemon.name])

    def stop_outdated(self, request: Request, obj: Object) -> None:
        """Signal the daemons to stop that were started for another UID or `metadata.generation` of the object."""
        for instance in self._instances.get(request, {}).values():
            if instance.identity != (uid_of(obj), instance.target.state.spec_generation(obj)):
                with self._changed:
                    instance.cancellation.cancel()

    def stop(self, request: Request) -> list[str]:
        """Signal the daemons of an object to stop, and return the names of those that are still running.

        A reconcile of the object is enqueued when each of them ends.
        """
        with self._changed:
            instances = self._instances.pop(request, {})
            for instance in instances.values():
                instance.cancellation.cancel()
            running = {name: instance for name, instance in instances.items() if instance in self._running}
            if running:
                self._instances[request] = running
            return [*running]

    def run(self, stop: threading.Event) -> None:
        """Restart daemons until `stop` is set. Then stop all daemons and wait for them to end."""
        restarter = start_thread(
            "daemon", self._restart_when_due, metrics=self._metrics, stop=stop, restart=True
        )
        stop.wait()
        self._restarts.shutdown()
        with self._changed:
            self._closed = True
            for instance in self._running:
                instance.cancellation.cancel()
            self._changed.wait_for(lambda: not self._running)
        restarter.join()

    def threads(self) -> list[ManagedThread]:
        """Return the threads of the daemons that are running."""
        with self._changed:
            return [each.thread for each in self._running if each.thread and each.thread.is_alive()]

    def _restart_when_due(self) -> None:
        while item := self._restarts.get():
            self._restarts.done(item.key)
            self._launch(item.key)

    def _launch(self, instance: _Instance) -> None:
        with self._changed:
            if self._closed or instance.cancelled:
                return
            self._running.add(instance)
            try:
                instance.launch()
            except RuntimeError:  # The process cannot start another thread.
                _logger.exception("cannot start a daemon: retrying", name=instance.target.name)
                self._on_end(instance, self._clock.monotonic() + _STABLE_AFTER)

    def _on_end(self, instance: _Instance, restart_at: float | None) -> None:
        with self._changed:
            self._running.discard(instance)
            self._changed.notify_all()
            if instance.cancelled:
                instance.target.enqueue(0)  # The reconciler finalizes the object or replaces the daemon.
            elif restart_at is not None:
                self._restarts.add_after(instance, restart_at - self._clock.monotonic())
