"""One informer: a store that follows the server, and handlers that are told of its changes."""

from __future__ import annotations

import random
import threading
from collections.abc import Callable, Iterable

from captf_runtime.cache.delivery import Backlog, Batch, Handler, HandlerRegistration
from captf_runtime.cache.reflector import LastError, Reflector, StreamingLists, Transform
from captf_runtime.cache.scope import Scope
from captf_runtime.cache.store import Change, IndexFunction, Store
from captf_runtime.cache.stored import Header, StoredObject
from captf_runtime.client import Client
from captf_runtime.clock import SYSTEM_CLOCK, Clock
from captf_runtime.log import get_logger
from captf_runtime.metrics import Metrics
from captf_runtime.threads import ManagedThread, join_all, start_thread

_logger = get_logger(__name__)

RESYNC_PERIOD = 36000.0
RESYNC_SPREAD = 0.1


class Informer:
    """A store of one scope, kept equal to the server's, with handlers. Made by `Cache.informer`.

    Flow: add indexes, then handlers; the cache starts it. Handlers added later first see the whole store as
    additions.

    Guarantees: the store is changed before handlers are told; handlers run on one thread of the informer's
    own, so a slow one delays no reading; a handler that raises is logged and counted, and the next event
    proceeds.

    Args:
        resync_period: seconds between resyncs; a tenth more or less is drawn once. 0 for none.
        on_synced: called when the informer or one of its handlers has become synced.
    """

    def __init__(
        self,
        client: Client,
        scope: Scope,
        *,
        transform: Transform | None = None,
        streaming: StreamingLists | None = None,
        resync_period: float = RESYNC_PERIOD,
        metrics: Metrics | None = None,
        clock: Clock = SYSTEM_CLOCK,
        draw: Callable[[float, float], float] = random.uniform,
        on_synced: Callable[[], None] = lambda: None,
    ) -> None:
        if resync_period < 0:
            raise ValueError(f"resync_period must not be negative, got {resync_period}")
        self.scope = scope
        self.transform = transform
        self._metrics = metrics if metrics is not None else Metrics()
        self._clock = clock
        self._on_synced = on_synced
        kind = scope.kind.kind
        self._handler_failures = self._metrics.handler_failures.labels(kind)
        self._objects_gauge = self._metrics.informer_objects.labels(kind)
        self._synced_gauge = self._metrics.informer_synced.labels(kind)
        self._objects_gauge.set(0)
        self._synced_gauge.set(0)
        self.store = Store(on_index_failure=self._index_failed, clock=clock)
        self._backlog = Backlog(self.store)
        self._reflector = Reflector(client, scope, self, transform, streaming, self._metrics, clock, draw)
        self._resync_period = resync_period * (1.0 + draw(-RESYNC_SPREAD, RESYNC_SPREAD))
        self._next_resync: float | None = None
        self._first_handlers: list[HandlerRegistration] = []
        self._listed = False
        # Store and backlog change in one step under it: a new handler misses no change and sees none twice.
        self._lock = threading.Condition()
        self._threads: list[ManagedThread] = []
        self._stop = threading.Event()

    # For users --------------------------------------------------------------------------------------

    def add_index(self, name: str, function: IndexFunction) -> None:
        """Index objects by what `function` returns for their header; before the informer starts.

        Raises:
            ValueError: the informer has objects already, or the name is taken by another function.
        """
        self.store.add_index(name, function)

    def add_handler(self, handler: Handler, *, name: str) -> HandlerRegistration:
        """Call `handler` with each `Added`, `Updated` and `Deleted`, beginning with what is stored now.

        Args:
            name: for logs.
        """
        registration = HandlerRegistration(handler, name, self._remove_handler)
        with self._lock:
            if self._listed:
                self._backlog.join(registration)
            else:
                self._first_handlers.append(registration)
            self._lock.notify()
        if registration.has_synced:
            self._note_synced()
        return registration

    def _remove_handler(self, registration: HandlerRegistration) -> None:
        with self._lock:
            self._first_handlers = [one for one in self._first_handlers if one is not registration]
            self._backlog.leave(registration)
        self._note_synced()

    @property
    def has_listed(self) -> bool:
        """True once the first complete list is stored; handlers may still be busy with it."""
        return self._listed

    @property
    def has_synced(self) -> bool:
        """True once the first complete list is stored and every handler added before has handled it."""
        return self._listed and all(item.has_synced for item in self._first_handlers)

    @property
    def last_error(self) -> LastError | None:
        """What keeps the informer from following the server now, None while all is well."""
        return self._reflector.last_error

    @property
    def version(self) -> str:
        """The version up to which the store has seen everything."""
        return self.store.version

    @property
    def pending(self) -> int:
        """How many deliveries wait for handlers, resyncs apart."""
        with self._lock:
            return len(self._backlog)

    # Life -------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Start reading and delivering; a second call does nothing."""
        with self._lock:
            if self._threads or self._stop.is_set():
                return
            if self._resync_period > 0:
                self._next_resync = self._clock.monotonic() + self._resync_period
            for component, main in (("reflector", self._reflector.run), ("informer", self._deliver)):
                thread = start_thread(
                    component, main, metrics=self._metrics, stop=self._stop, restart=True, clock=self._clock
                )
                self._threads.append(thread)

    def stop(self) -> None:
        """End reading and delivering soon; the store stays readable. Does not wait, see `join`."""
        self._stop.set()
        self._reflector.stop()
        with self._lock:
            self._lock.notify()

    def join(self, timeout: float) -> list[ManagedThread]:
        """Wait for the threads to end, in all at most so many seconds; returns those that have not."""
        with self._lock:
            threads = list(self._threads)
        return join_all(threads, timeout, self._clock)

    def _deliver(self) -> None:
        while taken := self._next():
            registration, events, initial = taken
            for event in events:
                if registration.removed or self._stop.is_set():
                    break
                try:
                    registration.handler(event)
                except BaseException:
                    self._handler_failures.inc()
                    _logger.exception("a handler failed", handler=registration.name, kind=str(self.scope))
            else:
                registration._initial_left -= initial
                if initial and registration.has_synced:
                    self._note_synced()

    def _next(self) -> Batch | None:
        with self._lock:
            while not self._stop.is_set():
                now = self._clock.monotonic()
                if self._next_resync is not None and now >= self._next_resync:
                    self._next_resync = now + self._resync_period
                    self._backlog.resync()
                if taken := self._backlog.take():
                    return taken
                self._clock.wait_condition(self._lock, self._next_resync and self._next_resync - now)
        return None

    # What the reflector reports ---------------------------------------------------------------------

    def stored(self, namespace: str, name: str) -> StoredObject | None:
        """What is stored now under this name."""
        return self.store.get(namespace, name)

    def replace(self, objects: Iterable[StoredObject], version: str) -> None:
        """Take a complete list."""
        with self._lock:
            changes = self.store.replace(objects, version)
            self._publish(changes if self._listed else (), missed=True)
            if self._listed:
                return
            for registration in self._first_handlers:
                self._backlog.join(registration)
            self._listed = True
        self._note_synced()

    def put(self, obj: StoredObject, version: str) -> None:
        """Take an object that was added or has changed."""
        with self._lock:
            self._publish([self.store.put(obj, version)])

    def remove(self, last: StoredObject, version: str) -> None:
        """Take the last content of an object that was deleted."""
        with self._lock:
            self._publish([self.store.remove(last, version)])

    def advance(self, version: str) -> None:
        """Note that everything up to this version has been seen."""
        self.store.advance(version)

    def _publish(self, changes: Iterable[Change | None], *, missed: bool = False) -> None:
        for change in filter(None, changes):
            self._backlog.publish(change, missed=missed)
        self._objects_gauge.set(len(self.store))
        if self._backlog or not self._listed:
            self._lock.notify()

    def _index_failed(self, name: str, header: Header, error: BaseException) -> None:
        self._handler_failures.inc()
        logger = _logger.bind(index=name, kind=str(self.scope), object=str(header.key))
        logger.error("an index function failed: the object is not in the index", err=error)

    def _note_synced(self) -> None:
        if self.has_synced:
            self._synced_gauge.set(1)
        self._on_synced()
