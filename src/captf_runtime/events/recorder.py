"""The event recorder, which never blocks its caller and never raises to it.

`emit` adds an occurrence to a bounded queue. One background thread correlates the occurrences (see `correlation`) and
writes the Events. A retry never creates a duplicate. An Event that cannot be written is dropped and counted by reason
in `captf_runtime_events_dropped_total`.
"""

from __future__ import annotations

import random
import secrets
import threading
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, Literal, Protocol

from tenacity import RetryError, Retrying, retry_if_exception, stop_after_attempt, stop_when_event_set

from captf_runtime.client.errors import AlreadyExists, ApiError, Invalid, NotFound, Stopped
from captf_runtime.client.retry import is_retryable
from captf_runtime.clock import SYSTEM_CLOCK, Clock
from captf_runtime.events.correlation import Correlator, Occurrence, Reference, Series
from captf_runtime.events.rendering import (
    MAX_NOTE_BYTES,
    core_event,
    cut,
    event_name,
    events_v1_event,
    series_of,
)
from captf_runtime.log import get_logger
from captf_runtime.metrics import Metrics
from captf_runtime.objects import EVENT, EVENTS_V1, Kind, Object, api_version_of, key_of, kind_name_of, uid_of
from captf_runtime.threads import start_thread

EventType = Literal["Normal", "Warning"]

QUEUE_SIZE: Final = 1000
TRIES: Final = 12
PAUSE_SECONDS: Final = 10.0
PAUSE_SPREAD: Final = 0.25
FLUSH_SECONDS: Final = 5.0
WRITE_TIMEOUT: Final = 10.0
MAX_IDENTITY: Final = 128
CLUSTER_NAMESPACE: Final = "default"
OLD_CLUSTER_NAMESPACE: Final = "kube-system"

DROP_REASONS: Final = ("queue_full", "rate_limited", "invalid", "rejected", "unavailable", "stopped")
"""The values of the `reason` label of `captf_runtime_events_dropped_total`."""

_logger = get_logger(__name__)


class EventClient(Protocol):
    """The client methods that a recorder uses. `Client` implements them."""

    def create(
        self, kind: Kind, obj: Object, namespace: str = "", *, timeout: float | None = None
    ) -> Object: ...

    def patch(
        self, kind: Kind, name: str, patch: Object, namespace: str = "", *, timeout: float | None = None
    ) -> Object: ...


class Recorder:
    """Writes Kubernetes Events in the background. Pass it to `Manager(recorder=...)`, or call `run` in a thread.

    Any thread may call `emit`, even before the recorder runs. On shutdown, the recorder spends up to five seconds
    writing the remaining events.

    Args:
        client: The client for the Events. It should have its own connection pool.
        controller: The `reportingController`, such as "machines" or "example.com/machines".
        instance: The `reportingInstance`, such as the leader election identity. Truncated to 128 characters.
        metrics: Where dropped events are counted.
        clock: The source of time.
        draw: The source of jitter for retries. It returns a random number in [0, 1).
        token: Returns a unique suffix for the name of an Event.
    """

    def __init__(
        self,
        client: EventClient,
        *,
        controller: str,
        instance: str,
        metrics: Metrics | None = None,
        clock: Clock = SYSTEM_CLOCK,
        draw: Callable[[], float] = random.random,
        token: Callable[[], str] = lambda: secrets.token_hex(8),
    ) -> None:
        self._client = client
        self._controller = controller
        self._instance = instance[:MAX_IDENTITY]
        self._metrics = metrics if metrics is not None else Metrics()
        self._clock = clock
        self._draw = draw
        self._token = token
        self._queue: deque[Occurrence] = deque()
        self._changed = threading.Condition()
        self._closed = False
        self._correlator = Correlator()
        self._core = False
        self._cluster_namespace = CLUSTER_NAMESPACE
        self._flush_until = 0.0
        for reason in DROP_REASONS:
            self._metrics.events_dropped.labels(reason)

    def named(self, controller: str) -> NamedRecorder:
        """Return a view of this recorder that reports events under another controller name."""
        return NamedRecorder(self, controller)

    def emit(
        self,
        obj: Object,
        type: EventType,
        reason: str,
        action: str,
        note: str,
        *,
        related: Object | None = None,
        important: bool = False,
        controller: str = "",
    ) -> None:
        """Queue an Event about an object. This method never blocks or raises: an invalid event is logged and dropped.

        Args:
            obj: The object, with `apiVersion`, `kind` and `metadata`.
            type: "Normal", or "Warning" for a problem that needs attention.
            reason: Why the event occurred, in CamelCase. Truncated to 128 characters.
            action: The action that was taken or attempted, in CamelCase.
            note: A human-readable message. Truncated to 1,024 bytes.
            related: A second object that the event involves.
            important: Whether the event bypasses the object's rate limit.
            controller: Overrides the recorder's `reportingController`.
        """
        try:
            occurrence = Occurrence(
                type=type,
                reason=reason[:MAX_IDENTITY],
                action=action[:MAX_IDENTITY],
                # Truncate now, because the correlator keeps the notes of thousands of objects in memory.
                note=cut(note, MAX_NOTE_BYTES),
                controller=controller or self._controller,
                instance=self._instance,
                regarding=_reference_to(obj),
                related=None if related is None else _reference_to(related),
                time=self._clock.now(),
                important=important,
            )
            if type not in ("Normal", "Warning") or not reason or not action:
                raise ValueError(
                    "an event needs the type Normal or Warning, a reason and an action: "
                    f"got {type!r}, {reason!r}, {action!r}"
                )
        except Exception as error:  # noqa: BLE001 - emit must never raise to its caller
            return self._drop_invalid(reason, error)
        with self._changed:
            if self._closed:
                dropped = "stopped"
            elif len(self._queue) >= QUEUE_SIZE:
                dropped = "queue_full"
            else:
                self._queue.append(occurrence)
                self._changed.notify()
                return
        self._drop(dropped)

    def run(self, stop: threading.Event) -> None:
        """Write events until `stop` is set, then flush the remaining ones for at most `FLUSH_SECONDS`."""
        watcher = start_thread(
            "event-recorder-stop", lambda: self._notify_on_stop(stop), metrics=self._metrics
        )
        while not stop.is_set():
            occurrence = self._next(stop)
            if occurrence is not None:
                self._observe(occurrence, stop)
            for series in self._correlator.due(self._clock.monotonic()):
                self._write(self._update, series, stop)
        self._flush(stop)
        watcher.join()

    def _notify_on_stop(self, stop: threading.Event) -> None:
        # The writer waits on a condition variable, so convert the stop event into a notification.
        self._clock.wait(stop, None)
        with self._changed:
            self._changed.notify_all()

    def _next(self, stop: threading.Event) -> Occurrence | None:
        """Wait for the next emitted event.

        Return None if the count of a repeated Event is due to be written, or if `stop` is set.
        """
        with self._changed:
            while not self._queue:
                if stop.is_set():
                    return None
                due = self._correlator.next_due()
                left = None if due is None else due - self._clock.monotonic()
                if left is not None and left <= 0:
                    return None
                self._clock.wait_condition(self._changed, left)
            return self._queue.popleft()

    def _flush(self, stop: threading.Event) -> None:
        while True:
            with self._changed:
                # The time limit keeps a thread that continues to emit from delaying the shutdown.
                if not self._queue or self._time_to_flush() <= 0:
                    self._closed = True
                    break
                occurrence = self._queue.popleft()
            self._observe(occurrence, stop)
        for _ in self._queue:
            self._drop("stopped")
        self._queue.clear()
        for series in self._correlator.outstanding(self._clock.monotonic()):
            self._write(self._update, series, stop)

    def _observe(self, occurrence: Occurrence, stop: threading.Event) -> None:
        try:
            decision = self._correlator.observe(occurrence, self._clock.monotonic())
        except TypeError as error:  # A field is unhashable, for example a list passed as the controller name.
            return self._drop_invalid(occurrence.reason, error)
        if decision.dropped:
            self._drop(decision.dropped)
        if decision.create is not None:
            self._assign_name(decision.create)
            self._write(self._create_once, decision.create, stop)
        for series in decision.updates:
            self._write(self._update, series, stop)

    def _assign_name(self, series: Series) -> None:
        regarding = series.occurrence.regarding
        series.name = event_name(regarding.name, self._token())
        series.namespace = regarding.namespace or self._cluster_namespace

    def _create_once(self, series: Series, timeout: float) -> None:
        kind, render = (EVENT, core_event) if self._core else (EVENTS_V1, events_v1_event)
        try:
            self._client.create(kind, render(series), series.namespace, timeout=timeout)
        except NotFound as error:
            if self._core or error.details.get("kind") == "namespaces":
                raise
            self._core = True
            _logger.info("the server does not serve events.k8s.io/v1: using core v1 Events")
            self._create_once(series, timeout)
        except AlreadyExists:
            return  # An earlier attempt succeeded, but its response was lost.
        except Invalid as error:
            # Kubernetes 1.20 accepts events about cluster-scoped objects only in kube-system.
            if series.occurrence.regarding.namespace or series.namespace == OLD_CLUSTER_NAMESPACE:
                raise
            if not any(cause.field == "involvedObject.namespace" for cause in error.causes):
                raise
            self._cluster_namespace = series.namespace = OLD_CLUSTER_NAMESPACE
            self._create_once(series, timeout)

    def _update(self, series: Series, timeout: float) -> None:
        kind = EVENT if self._core else EVENTS_V1
        patch: Object = {"series": series_of(series)}
        if self._core:
            patch["lastTimestamp"] = core_event(series)["lastTimestamp"]
        try:
            self._client.patch(kind, series.name, patch, series.namespace, timeout=timeout)
        except NotFound:
            # The Event has expired (the default TTL is one hour). Continue the series in a new Event.
            self._assign_name(series)
            self._create_once(series, timeout)

    def _write(self, write: Callable[[Series, float], None], series: Series, stop: threading.Event) -> None:
        """Call `write`, which sends an Event to the API server, up to `TRIES` times.

        If it does not succeed, count the Event as dropped.
        """

        def attempt() -> None:
            timeout = self._time_to_flush() if stop.is_set() else WRITE_TIMEOUT
            if timeout > 0:
                write(series, timeout)
            else:
                self._drop("stopped")

        def sleep(seconds: float) -> None:
            self._clock.sleep(seconds, stop)

        retrying = Retrying(
            # Event writes are idempotent, so they can be retried like reads.
            retry=retry_if_exception(partial(is_retryable, write=False)),
            wait=lambda _state: PAUSE_SECONDS * (1.0 + PAUSE_SPREAD * (2.0 * self._draw() - 1.0)),
            stop=stop_after_attempt(TRIES) | stop_when_event_set(stop),
            sleep=sleep,
        )
        try:
            retrying(attempt)
        except RetryError as error:
            why = "unavailable" if error.last_attempt.attempt_number == TRIES else "stopped"
            self._drop(why, error.last_attempt.exception())
        except ApiError as error:
            self._drop("stopped" if isinstance(error, Stopped) else "rejected", error)
        except Exception as error:  # noqa: BLE001 - one malformed event must not stop the recorder
            self._drop_invalid(series.occurrence.reason, error)

    def _time_to_flush(self) -> float:
        if self._flush_until == 0.0:
            self._flush_until = self._clock.monotonic() + FLUSH_SECONDS
        return self._flush_until - self._clock.monotonic()

    def _drop(self, why: str, error: BaseException | None = None) -> None:
        self._metrics.events_dropped.labels(why).inc()
        if error is not None:
            _logger.debug("dropped an event that could not be written", err=error, why=why)

    def _drop_invalid(self, reason: str, error: Exception) -> None:
        self._drop("invalid")
        _logger.warning("dropped an invalid event", err=error, reason=reason)


class NamedRecorder:
    """A view of a `Recorder` with a fixed controller name. Created by `Recorder.named`."""

    def __init__(self, recorder: Recorder, controller: str) -> None:
        self._emit = partial(recorder.emit, controller=controller)

    def emit(
        self,
        obj: Object,
        type: EventType,
        reason: str,
        action: str,
        note: str,
        *,
        related: Object | None = None,
        important: bool = False,
    ) -> None:
        """Queue an Event about an object. See `Recorder.emit` for the arguments."""
        self._emit(obj, type, reason, action, note, related=related, important=important)


def _reference_to(obj: Object) -> Reference:
    reference = Reference(api_version_of(obj), kind_name_of(obj), *key_of(obj), uid_of(obj))
    if not reference.kind or not reference.name:
        raise ValueError("obj: an event needs an object with kind and metadata.name")
    return reference
