"""Run `async def` handlers on one event loop that all handlers of an operator share."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import math
import threading
import time
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress
from typing import Any, Final, TypeVar

from captf_runtime.controller import Stopping
from captf_runtime.metrics import Metrics
from captf_runtime.threads import ManagedThread, start_thread

T = TypeVar("T")

_REQUEST_THREADS: Final = 16
_STOP_POLL: Final = 0.1
"""The seconds between the checks of the stop signal while a thread waits for a coroutine."""
_FINISH_SHARE: Final = 0.75
"""The share of the grace period in which an async handler may finish. The rest is for its cleanup and the exit."""


class Cancellation:
    """A stop signal for an operator's function: an event for a thread, or a task cancellation if it is async."""

    def __init__(self) -> None:
        self.event = threading.Event()
        self._lock = threading.Lock()
        self._task: asyncio.Task[Any] | None = None

    def cancel(self) -> None:
        """Signal the function to stop. Only the first call has an effect, so that its cleanup is not interrupted."""
        with self._lock:
            task, self._task = self._task, None
            self.event.set()
        if task:
            with suppress(RuntimeError):  # The loop is already closed.
                task.get_loop().call_soon_threadsafe(task.cancel)

    def attach(self, task: asyncio.Task[Any]) -> None:
        """Register the running task that `cancel` interrupts. Call this from the task."""
        with self._lock:
            if self.event.is_set():
                task.cancel()
            else:
                self._task = task


class EventLoop:
    """Calls the functions that are registered with an `Operator`, running the `async` ones on one asyncio loop.

    It also runs the `on_startup` and `on_shutdown` functions. Add it to the manager in the first startup phase,
    `Group.HTTP`.

    The library's blocking requests use their own thread pool, because the user's `asyncio.to_thread` calls can occupy
    all threads of asyncio's default pool.

    Args:
        host_loop: A loop that the program runs and closes. By default, the first coroutine starts a loop in a thread.
        grace_period: The time limit of the manager's shutdown, in seconds.
    """

    name = "event-loop"

    def __init__(
        self,
        metrics: Metrics,
        startup: Sequence[Callable[[], object]] = (),
        shutdown: Sequence[Callable[[], object]] = (),
        host_loop: asyncio.AbstractEventLoop | None = None,
        grace_period: float = 0.0,
    ) -> None:
        self.ready = threading.Event()
        self._grace_period = grace_period
        self._metrics, self._startup, self._shutdown = metrics, startup, shutdown
        self._lock = threading.Lock()
        self._thread: ManagedThread | None = None
        self._loop: Future[asyncio.AbstractEventLoop] = Future()
        if host_loop is not None:
            self._loop.set_result(host_loop)
        self._closed: Future[None] = Future()
        self._pool = ThreadPoolExecutor(_REQUEST_THREADS, thread_name_prefix="operator-request")

    def call(
        self, function: Callable[..., Any], *args: Any, stopping: Callable[[], bool] = lambda: False
    ) -> Any:
        """Call a function and return its result. If the result is awaitable, `wait` for it."""
        result = function(*args)
        return self.wait(result, stopping) if inspect.isawaitable(result) else result

    def wait(self, awaitable: Awaitable[T], stopping: Callable[[], bool]) -> T:
        """Run an awaitable as a task and block until it ends. The task is cancelled once `stopping` returns True.

        Raises:
            Stopping: The task ended because of this cancellation.
        """
        cancellation, ended = Cancellation(), threading.Event()
        future = self.start(awaitable, cancellation)
        future.add_done_callback(lambda _: ended.set())
        while not ended.wait(_STOP_POLL):
            if stopping():
                cancellation.cancel()
        return future.result()

    def late_in_shutdown(self, stopping: Callable[[], bool]) -> Callable[[], bool]:
        """Return a check for `wait` that gives a task most of the grace period after `stopping` first returns True."""
        cancel_at = math.inf

        def is_late() -> bool:
            nonlocal cancel_at
            now = time.monotonic()
            if stopping():
                cancel_at = min(cancel_at, now + _FINISH_SHARE * self._grace_period)
            return now >= cancel_at

        return is_late

    def start(self, awaitable: Awaitable[T], cancellation: Cancellation) -> Future[T]:
        """Run an awaitable as a task, and return immediately.

        The future raises `Stopping` if the task ended because of `cancellation`, or if the loop is closed.
        """
        outcome: Future[T] = Future()

        def fail_unless_done(_: object = None) -> None:
            if not outcome.done():  # The loop was closed before the task started.
                if inspect.iscoroutine(awaitable):
                    awaitable.close()
                outcome.set_exception(Stopping("the operator is stopping"))

        with self._lock:
            if self._closed.done() or self._is_loop_closed():
                fail_unless_done()
                return outcome
            if not self._loop.done():
                self._thread = start_thread(
                    self.name, lambda: asyncio.run(self._main()), metrics=self._metrics
                )
            task = asyncio.run_coroutine_threadsafe(
                _capture(awaitable, cancellation, outcome), self._loop.result()
            )
        task.add_done_callback(fail_unless_done)
        return outcome

    def submit(self, function: Callable[[], T]) -> Future[T]:
        """Run a function in the library's thread pool. It may wait for requests, but never for a handler.

        Raises:
            Stopping: The pool is shut down.
        """
        try:
            return self._pool.submit(contextvars.copy_context().run, function)
        except RuntimeError as error:
            raise Stopping("the operator is stopping") from error

    def run(self, stop: threading.Event) -> None:
        """Run the operator's `on_startup` functions and wait for `stop`.

        Then run its `on_shutdown` functions and close the asyncio loop.
        """
        is_late = self.late_in_shutdown(stop.is_set)
        try:
            try:
                for function in self._startup:
                    self.call(function, stopping=is_late)
            except Stopping:
                if not stop.is_set():
                    raise
                return
            self.ready.set()
            while not stop.wait(1.0):
                if self._is_loop_closed():
                    raise RuntimeError(
                        "the event loop was closed while the operator was running: stop the manager first"
                    )
            # The functions run in reverse order, and all of them run even if one raises.
            with ExitStack() as handlers:
                for function in self._shutdown:
                    handlers.callback(self.call, function)
        finally:
            with self._lock:
                self._closed.set_result(None)
            if self._thread is not None:
                self._thread.join()
            self._pool.shutdown()

    def _is_loop_closed(self) -> bool:
        return self._loop.done() and self._loop.result().is_closed()

    async def _main(self) -> None:
        self._loop.set_result(asyncio.get_running_loop())
        await asyncio.wrap_future(self._closed)


async def _capture(awaitable: Awaitable[T], cancellation: Cancellation, outcome: Future[T]) -> None:
    """Store the result or the exception. A `SystemExit` that left a task would stop the loop for all handlers."""
    task = asyncio.current_task()
    assert task is not None
    cancellation.attach(task)
    try:
        result = await awaitable
    except BaseException as error:  # noqa: BLE001 - the future raises it again
        cancelled = isinstance(error, asyncio.CancelledError) and cancellation.event.is_set()
        outcome.set_exception(Stopping("the handler was cancelled") if cancelled else error)
    else:
        outcome.set_result(result)
