"""One call of an operator's reconcile, finalize, timer or daemon function, with its status updates and failure."""

from __future__ import annotations

import copy
import inspect
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any

from captf_runtime.client import BadRequest, Conflict, Forbidden, Invalid, NotFound
from captf_runtime.controller import (
    Context,
    ReconcileError,
    ReconcileTimeout,
    Result,
    Stopping,
    TerminalError,
)
from captf_runtime.controller.outcome import outcome_of
from captf_runtime.objects import Object, is_deleting, uid_of
from captf_runtime.operator.children import Children
from captf_runtime.operator.condition_record import READY
from captf_runtime.operator.conditions import FAILED, ConditionValue, SetConditions
from captf_runtime.operator.failures import (
    failure_message,
    is_from_other_server,
    is_rbac_denial,
    is_temporary,
    rbac_hint,
)
from captf_runtime.operator.in_flight import InFlight
from captf_runtime.operator.lost_role import report_denied_finalization
from captf_runtime.operator.object_state import RECONCILE, Failure
from captf_runtime.operator.read_tracker import Query
from captf_runtime.operator.registration import HandlerFunction, handler_argument
from captf_runtime.operator.status import StatusWriter
from captf_runtime.operator.status_view import Author
from captf_runtime.operator.target import Target
from captf_runtime.threads import stack_of


class Invocation:
    """One call of an operator's reconcile, finalize, timer or daemon function (the handler) for one object.

    Args:
        handler: The name of the handler, under which its failures and children are recorded.
        track: Called with each cache query of the handler.

    Attributes:
        context: The context of the handler. Its deadline does not apply to `client`, so a late result is stored too.
        timeout: The time limit of the handler in seconds, or None.
        handler_failed: Whether the handler itself raised, as opposed to a write that the operator made for it.
        result: The requeue that the handler requested.
        conditions: The conditions that the handler has set.
        in_flight: The writes of an `async def` handler that are in progress. None for a plain function.
    """

    def __init__(
        self,
        target: Target,
        context: Context,
        obj: Object,
        handler: str,
        track: Callable[[Query], None] = lambda _: None,
        *,
        is_daemon: bool = False,
    ) -> None:
        self.dependencies, self.registration = target.dependencies, target.registration
        self.context, self.obj, self.track = context, obj, track
        self.client = self.dependencies.client.bind(context)
        self.handler_failed, self.is_daemon = False, is_daemon
        self.result: Result | None = None
        self.conditions: dict[str, ConditionValue] = {}
        self.in_flight: InFlight | None = None
        self.timeout: float | None = None
        self.worker_context = context
        self._is_running = False
        self._target, self._state, self._handler = target, target.state, handler
        kind = self.registration.kind
        published = self._state.daemon_fields.setdefault(handler, set()) if is_daemon else set()
        name = "finalize" if handler == RECONCILE and is_deleting(obj) else handler
        author = Author(target, name, is_daemon, is_reconcile=name == RECONCILE)
        self.status = StatusWriter(target, self.client, obj, author, published)
        previous = self._state.applied.get(handler, {})
        self.children = Children(
            self.client, self.dependencies.name, kind, obj, previous, self.dependencies.caches.child_labels
        )

    @property
    def delay(self) -> float:
        """The delay in seconds that the user's function passed to `Run.requeue_after`, or 0."""
        return self.result.requeue_after if self.result else 0.0

    def requeue_after(self, delay: float) -> None:
        """Request another run. Of several delays, the shortest wins."""
        self.result = Result(min(delay, self.delay) if self.result else delay, requeue=True)

    def call(
        self, function: HandlerFunction, make_run: Callable[[Invocation], object], timeout: float | None
    ) -> object:
        """Call the user's function and wait for it. Return the status that it returned, or None.

        An `async def` function is cancelled after `timeout` seconds, when leadership is lost, and late in a shutdown.
        """
        if timeout is not None:
            self.timeout = timeout
            self.context = copy.copy(self.context)
            self.context.deadline = self.dependencies.clock.monotonic() + timeout
        self._is_running = True
        self.dependencies.watchdog.watch(self)
        try:
            returned = self.begin(function, make_run(self))
            if self.in_flight:
                returned = self._wait(returned)
        except (Stopping, ReconcileTimeout) as error:
            if self.is_overdue:
                raise self._timeout_error() from error
            raise
        finally:
            self.drain()
            self.worker_context.timed_out = self.is_overdue  # The controller counts the timeouts.
            self._is_running = False
            self.dependencies.watchdog.forget(self)
        return self.finish(returned)

    @property
    def is_overdue(self) -> bool:
        """Whether the user's function is still running although its timeout has passed."""
        return self._is_running and self.context.remaining() == 0

    def _wait(self, awaitable: Awaitable[object]) -> object:
        is_late = self.dependencies.loop.late_in_shutdown(lambda: self.context.stopping)

        def must_cancel() -> bool:
            lost_leadership = self.context.stopping and not self.dependencies.fence.is_open
            return is_late() or lost_leadership or self.is_overdue

        return self.dependencies.loop.wait(awaitable, must_cancel)

    def _timeout_error(self) -> ReconcileTimeout:
        return ReconcileTimeout(f"the handler exceeded its timeout of {self.timeout:g} s")

    def report_timeout(self, worker: threading.Thread) -> None:
        """Log the stack of the handler and set Ready to False, unless the handler has ended meanwhile."""
        with self._state.lock:
            if self._is_running:
                self.context.logger.error(
                    "handler is still running after its timeout",
                    handler=self._handler,
                    namespace=self._target.namespace,
                    name=self._target.name,
                    stack=stack_of(worker),
                )
                self.report_failure(self._timeout_error(), keep=True)

    def report_stuck(self, seconds: float) -> None:
        """Record a warning event for a handler that has no timeout. The controller logs its stack."""
        note = (
            f"The {self._handler} handler has been running for {seconds:.0f} s and occupies a worker. "
            "Check the operator's log, or give the handler a timeout."
        )
        self.event("HandlerStuck", note, warning=True)

    def store(self, write: Callable[[], None]) -> bool:
        """Write the result of the finished handler. Report a temporary error and return False, or raise another."""
        try:
            write()
        except Exception as error:
            if not is_temporary(error):
                raise
            self._explain_denial(error)
            self.context.logger.warning("cannot store the result of the handler: retrying", err=error)
            if not (isinstance(error, Conflict) or self.context.stopping):
                note = f"Cannot store the result of the {self._handler} handler. Retrying: {failure_message(error)}"
                self.event(FAILED.reason, note, warning=True)
            return False
        return True

    def store_result(self, status: object, ready: ConditionValue) -> None:
        """Write the result of a reconcile or finalize handler. `ready` applies unless the handler has set Ready."""
        self.store(partial(self.status.write, status, SetConditions(self.conditions, ready), keep=True))

    def begin(self, function: HandlerFunction, run: object) -> Any:
        """Call the user's function. Return its result, which the caller must await if it is awaitable."""
        obj = self.status.start()
        self._state.applied[self._handler] = self.children.applied
        self.handler_failed = True
        argument = handler_argument(self.registration.kind, obj)
        self.status.record_argument(argument)
        returned = function(argument, run)
        if inspect.isawaitable(returned):
            self.in_flight = InFlight()
        return returned

    def drain(self) -> None:
        """Wait for the writes that an `async def` function left running when it ended."""
        if self.in_flight:
            self.in_flight.drain(close=self.context.stopping or self.is_overdue)

    def finish(self, returned: object) -> object:
        """Check the result of the user's function. Return the status that it returned, or None."""
        if isinstance(returned, Result):
            if returned.requeue or returned.requeue_after:
                self.requeue_after(returned.requeue_after)
            returned = None
        self._check(returned)
        self.handler_failed = False
        if self.result is None:
            # The handler has handled any error of `run.update_status`, and needs no retry.
            self._state.end_checkpoint_wait(self.status.author.handler)
        return returned

    def _check(self, status: object) -> None:
        """Raise TerminalError unless `status` is None or an instance of the status type."""
        kind = self.registration.kind
        expected = getattr(kind, "status", None)
        if status is not None and not (expected and isinstance(status, expected)):
            allowed = (
                f"a {expected.__name__} or None" if expected else "None, because the kind has no status type"
            )
            raise TerminalError(
                f"a handler of {kind.kind} must return {allowed}, but it returned a {type(status).__name__}"
            )

    def update_status(self, status: object, *, is_result: bool = False) -> None:
        """Merge the status and conditions from the user's handler function into the object's stored status.

        This also clears the recorded failure of a timer or daemon. `is_result` means that it has returned the status.
        """
        self._check(status)
        write = partial(self.status.write, status, repeat_at_once=not is_result)
        if self._handler == RECONCILE:
            write(SetConditions(self.conditions.copy()))
            return
        self._catch_up()
        with self._state.lock:
            try:
                write(SetConditions(self.conditions.copy()), keep=is_result)
            except Exception as error:
                if is_result and is_temporary(error):  # The write is repeated.
                    self._clear_failure()
                raise
            self._clear_failure()

    def _clear_failure(self) -> None:
        if self._state.failures.pop(self._handler, None):
            self._target.enqueue(0)  # The reconcile handler decides on Ready.

    def event(self, reason: str, note: str, *, warning: bool) -> None:
        """Record a Kubernetes event for the object."""
        self.dependencies.recorder.emit(
            self.obj, "Warning" if warning else "Normal", reason, "Reconcile", note
        )

    def report_failure(self, error: BaseException, *, keep: bool = False) -> None:
        """Record a warning event and set Ready to False, unless the error only means that the operator is stopping.

        `keep` repeats a failed write. No reconcile can do that while a handler is still running.
        """
        leading = self.dependencies.fence.is_open
        if outcome_of(error, stopping=self.context.stopping, conflicts=0, leading=leading).label is None:
            return
        self._explain_denial(error)
        message = failure_message(error, self.dependencies.client.server)
        if self._handler != RECONCILE:
            message = f"{self._handler}: {message}"
        delayed = bool(self.delay) and isinstance(error, ReconcileError)
        with self._state.lock:
            if self._state.uid != uid_of(self.obj):
                return  # A daemon outlived its object, and the state belongs to a new object of the same name.
            generation = self._state.spec_generation(self.obj)
            self._state.failures[self._handler] = Failure(message, generation, delayed)
        self.event(FAILED.reason, message, warning=True)
        failed = {READY: FAILED._replace(message=message)}
        reported = {
            type_: value
            for type_, value in self.conditions.copy().items()
            if (type_, value.status) != (READY, "True")
        }
        with suppress(NotFound):
            if self._handler != RECONCILE:
                self._catch_up()
            try:
                self.status.write(None, SetConditions(failed | reported), keep=keep)
            except (Invalid, BadRequest):  # The conditions of the handler may be what the API server rejects.
                self.status.write(None, SetConditions(failed), keep=keep)

    def _explain_denial(self, error: BaseException) -> None:
        """Add the remedy to an error that the operator's role has caused."""
        if isinstance(error, Forbidden) and not is_from_other_server(error, self.dependencies.client.server):
            error.message += rbac_hint(error, self.registration)
            if is_deleting(self.obj) and is_rbac_denial(error):
                report_denied_finalization(self._target, self.obj)

    def retries_after_delay(self, error: BaseException) -> bool:
        """Return whether the user's function raised an expected error after choosing a delay with `requeue_after`."""
        return bool(self.delay) and isinstance(error, (ReconcileError, TerminalError))

    def log_failure(self, controller: str, error: BaseException) -> None:
        """Log and count a failure that is not raised to a controller."""
        self.dependencies.metrics.reconcile_errors.labels(controller).inc()
        expected = not outcome_of(error, stopping=False, conflicts=0).panic
        log = self.context.logger.error if expected else self.context.logger.exception
        log("handler failed", handler=self._handler, err=error, requeue_after=self.delay or None)

    def _catch_up(self) -> None:
        """Switch to the cached version of the object, because other handlers may have written its status."""
        if self._target.wait_for_cache(handler=""):
            with self._state.lock:
                self.status.advance(self._target.read())
