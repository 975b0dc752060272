"""Keeps a store equal to what the server has: one list, then its changes, for ever.

The loop is a small state machine. Its state is the last good version: with one, the next step is a watch from
there; without, a list. What went wrong decides which state follows and after which pause:

=====================================  ==========================  =======================================
what happened                          next step                   pause
=====================================  ==========================  =======================================
the watch ended normally               watch                       none
the watch broke off after changes      watch                       none
... within a second, without an event  watch                       backoff
410 in any form                        list, without a version     none; backoff if the version was fresh
version too large (of a list)          list, without a version     and the same happened just before
nothing came for too long              watch                       none
an undecodable line                    watch; the third: list      backoff
429                                    as before                   backoff, at least `Retry-After`
anything else                          as before                   backoff
=====================================  ==========================  =======================================

A change that a watch brings is progress: until ten seconds after the last one every pause is a first one. A
server that does its work between its failures, however many, is thus followed closely; one that only fails is
asked ever less often.

Beside that, at most five requests are sent in any second, pages with content apart, so that no answer of a
server can turn this loop into a burden for it.
"""

from __future__ import annotations

import itertools
import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from datetime import datetime
from typing import Protocol

import msgspec

from captf_runtime.backoff import Backoff, spread
from captf_runtime.cache.scope import Scope
from captf_runtime.cache.shorthand import Shorthand
from captf_runtime.cache.store import unchanged
from captf_runtime.cache.stored import StoredObject, store_header, store_object, store_raw
from captf_runtime.client import (
    ApiError,
    Cancellation,
    Client,
    ConnectionFailed,
    Gone,
    InternalError,
    RequestTimeout,
    ResourceVersionTooLarge,
    Stopped,
    TooManyRequests,
    TransportError,
    WatchDecodeError,
    WatchEvent,
    WatchStream,
)
from captf_runtime.client.nesting import TooDeep
from captf_runtime.clock import Clock
from captf_runtime.log import get_logger
from captf_runtime.metrics import Metrics
from captf_runtime.objects import Object, ObjectKey, compare_resource_versions

_logger = get_logger(__name__)

FIRST_DELAY, LONGEST_DELAY, RESET_AFTER = 0.8, 30.0, 120.0
WATCH_SECONDS = (300, 600)
SILENCE = 90.0
"""After so long a watch is opened again: a connection whose other end is gone looks like one with nothing to tell.

A server that sent a bookmark sends one a minute from then on. Before, it may send none, having seen no change of the
kind since it started; that silence is no fault and is not counted."""
SHORT_WATCH = 1.0
REQUESTS_PER_SECOND = 5
DECODE_FAILURES = 3
OUTDATED_PERIOD = 10.0
PROGRESS_PERIOD = 10.0
FRESH_VERSION = 1.0
WARN_AT = 3
"""Failures in a row that deserve a warning. A server that restarts, or just learnt of a kind, refuses one or two."""

STREAM_SILENCE = 60.0
STREAM_TOTAL = 300.0
STREAM_FAILURES = 2

_END_OF_INITIAL_EVENTS = "k8s.io/initial-events-end"

Transform = Callable[[Object], Object | None]
"""Changes an object before it is stored; None leaves it out. When it raises, the object is stored as it came."""


@dataclass(frozen=True, slots=True)
class LastError:
    """What keeps a reflector from working: the text of an error, when it last happened, how often in a row."""

    message: str
    time: datetime
    count: int

    def __str__(self) -> str:
        times = f" ({self.count} times)" if self.count > 1 else ""
        return f"{self.message}{times}"


class Sink(Protocol):
    """Where a reflector puts what it sees: an `Informer`."""

    def stored(self, namespace: str, name: str) -> StoredObject | None: ...
    def replace(self, objects: Iterable[StoredObject], version: str) -> None: ...
    def put(self, obj: StoredObject, version: str) -> None: ...
    def remove(self, last: StoredObject, version: str) -> None: ...
    def advance(self, version: str) -> None: ...


class StreamingLists:
    """Whether the server answers lists as streams; learned once, shared by the reflectors of a client."""

    def __init__(self, *, enabled: bool = False) -> None:
        self.usable = enabled
        self._failures = itertools.count(1)

    def failed(self, reason: str, *, for_good: bool) -> None:
        """Use ordinary lists from now on, unless this may have been a first accident."""
        if self.usable and (for_good or next(self._failures) >= STREAM_FAILURES):
            self.usable = False
            _logger.info("lists are not streamed: using ordinary lists", reason=reason)

    @classmethod
    def of(cls, client: Client) -> StreamingLists:
        """The shared, enabled instance of a client."""
        return _streaming_by_client.setdefault(client, cls(enabled=True))


_streaming_by_client: weakref.WeakKeyDictionary[Client, StreamingLists] = weakref.WeakKeyDictionary()


class _BookmarkMeta(msgspec.Struct, rename="camel"):
    resource_version: str | None = None
    annotations: dict[str, str] | None = None


class _Bookmark(msgspec.Struct):
    metadata: _BookmarkMeta


_decode_bookmark = msgspec.json.Decoder(_Bookmark).decode
_UNREADABLE = (msgspec.MsgspecError, UnicodeDecodeError)


class Reflector:
    """Lists and watches one scope into a sink, on the thread that calls `run`.

    Guarantees: the sink gets one complete list, then each later change once and in order, as long as the
    server keeps them; after a gap, another complete list. `stop` ends a blocked read at once.
    """

    def __init__(
        self,
        client: Client,
        scope: Scope,
        sink: Sink,
        transform: Transform | None,
        streaming: StreamingLists | None,
        metrics: Metrics,
        clock: Clock,
        draw: Callable[[float, float], float],
    ) -> None:
        self._client = client
        self._scope = scope
        self._form = scope.form
        self._shorthand = Shorthand() if scope.compact else None
        self._sink = sink
        self._transform = transform
        self._streaming = streaming or StreamingLists()
        self._clock = clock
        self._draw = draw
        self._stop = threading.Event()
        self._cancellation = Cancellation()
        self._backoff = Backoff(
            base=FIRST_DELAY,
            cap=LONGEST_DELAY,
            reset_after=RESET_AFTER,
            jitter=lambda delay: spread(delay, lambda: draw(0.0, 1.0)),
            clock=clock,
        )
        self._requests: deque[float] = deque(maxlen=REQUESTS_PER_SECOND)

        self._version = ""
        self._listed = False
        self._list_version: str | None = "0"
        self._lists = 0
        self._watches = 0
        self._outdated_at = float("-inf")
        self._progress = False  # this step has brought a change
        self._progress_at = float("-inf")
        self._completed_at = float("-inf")
        self._decode_failures = 0
        self.last_error: LastError | None = None

        kind = scope.kind.kind
        self._logger = _logger.bind(kind=str(scope))
        self._relists = metrics.informer_relists.labels(kind)
        self._reconnects = metrics.informer_reconnects.labels(kind)
        self._decode_errors = metrics.informer_decode_errors.labels(kind)
        self._idle = metrics.watch_idle.labels(kind)
        self._transform_failures = metrics.handler_failures.labels(kind)
        self._last_event = metrics.informer_last_event.labels(kind)

    def stop(self) -> None:
        """Make `run` return soon; ends a blocked read. Any thread may call it."""
        self._stop.set()
        self._cancellation.cancel()

    def run(self) -> None:
        """List and watch until `stop`."""
        while not self._stop.is_set():
            delay = self._step()
            if delay > 0:
                self._clock.sleep(delay, self._stop)

    def _step(self) -> float:
        """List or watch once; return the pause before the next step."""
        self._progress = False
        try:
            if not self._listed:
                if self._lists > 0:
                    self._relists.inc()
                self._lists += 1
                if self._streaming.usable:
                    self._stream_list()
            if not self._listed:
                self._list()
            return self._watch()
        except Stopped:
            return self._failed(ConnectionFailed("the client was closed under a running informer"))
        except (Gone, ResourceVersionTooLarge) as error:
            return self._outdated(error)
        except WatchDecodeError as error:
            return self._undecodable(error)
        except TooManyRequests as error:
            return max(self._failed(error), float(error.retry_after or 0))
        except TransportError as error:
            if not self._progress:
                return self._failed(error)
            self._logger.debug("a watch broke off: opening it again", err=error)
            return 0.0
        except ApiError as error:
            return self._failed(error)

    # List -------------------------------------------------------------------------------------------

    def _list(self) -> None:
        objects: list[StoredObject] = []
        version, earlier_pages = "", 0

        def take(items: list[msgspec.Raw]) -> None:
            objects.extend(filter(None, map(self._convert, items)))

        self._pace()
        pages = self._client.raw_pages(
            self._scope.kind,
            self._scope.namespace,
            label_selector=self._scope.label_selector,
            field_selector=self._scope.field_selector,
            metadata_only=self._scope.metadata_only,
            resource_version=self._list_version,
            early=take,
            cancellation=self._cancellation,
        )
        for page in pages:
            if page.restarted:
                del objects[:earlier_pages]
            take(page.items)
            version, earlier_pages = page.resource_version, len(objects)
            if page.continue_token and not page.items:
                self._pace()
            del page  # nothing of a page may stay while the next one arrives
        self._complete(objects, version)

    def _complete(self, objects: Iterable[StoredObject], version: str) -> None:
        self._sink.replace(objects, version)
        self._version = version
        self._listed = True
        self._completed_at = self._clock.monotonic()
        # From now on a relist need not be older than what has been seen.
        self._list_version = version or None
        self._decode_failures = 0
        self.last_error = None

    def _convert(self, raw: msgspec.Raw | bytes) -> StoredObject | None:
        """Return what is to be stored of an item of a list, None for nothing."""
        try:
            obj = self._to_keep(store_raw(raw, self._form))
        except _UNREADABLE as error:
            self._left_out(error)
            return None
        if obj is not None and self._lists > 1:
            known = self._sink.stored(obj.header.namespace, obj.header.name)
            if known is not None and unchanged(known.header, obj.header):
                return known  # so that a relist does not hold everything twice
        return obj

    def _left_out(self, error: Exception) -> None:
        self._decode_errors.inc()
        self._logger.warning("an object cannot be read and is left out", err=error)

    def _to_keep(self, seen: StoredObject) -> StoredObject | None:
        obj, short = self._transformed(seen), self._shorthand
        return StoredObject(obj.header, short.shorten(obj.data), obj.form, short) if obj and short else obj

    def _transformed(self, seen: StoredObject) -> StoredObject | None:
        if self._transform is None:
            return seen
        obj = msgspec.json.decode(seen.data)
        try:
            changed = self._transform(obj)
            return None if changed is None else store_object(changed, self._form)
        except BaseException as error:  # noqa: BLE001 - a foreign function must not stop the cache
            self._transform_failures.inc()
            self._logger.warning("a transform failed: the object is kept as it is", err=error)
            return seen

    # Streamed list ----------------------------------------------------------------------------------

    def _stream_list(self) -> None:
        """List through a watch that begins with all objects, and go on with it; if the server can do that."""
        started = self._clock.monotonic()
        try:
            stream = self._open(WATCH_SECONDS[1], initial=True)
        except ApiError as error:
            if not 400 <= error.code < 500 or error.code in (401, 403, 404, 410, 429):
                raise
            self._streaming.failed(f"the server answers {error.code}", for_good=True)
            return
        with stream:
            try:
                self._collect(stream, started)
            except (TransportError, InternalError) as error:
                # A server whose etcd cannot report its progress begins the stream and ends it with a 500.
                if self._stop.is_set():
                    raise
                self._streaming.failed(str(error), for_good=isinstance(error, RequestTimeout))
                return
            stream.set_read_timeout(SILENCE)
            self._follow(stream, started)

    def _collect(self, stream: WatchStream, started: float) -> None:
        objects: dict[ObjectKey, StoredObject | None] = {}
        last_object = started
        for event in stream:
            now = self._clock.monotonic()
            if event.type == "BOOKMARK":
                version, ended = self._bookmark(event)
                if ended and version:
                    self._complete(filter(None, objects.values()), version)
                    return
            else:
                last_object = now
                if obj := self._convert(event.raw):
                    objects[obj.key] = None if event.type == "DELETED" else obj
            if now - last_object > STREAM_SILENCE or now - started > STREAM_TOTAL:
                raise RequestTimeout("no end marker came", ambiguous=False)
        raise TransportError("the stream ended before its end marker", ambiguous=False)

    # Watch ------------------------------------------------------------------------------------------

    def _watch(self) -> float:
        """Watch from the last good version until the server ends it; return the pause before the next."""
        started = self._clock.monotonic()
        if self._watches > 0:
            self._reconnects.inc()
        self._watches += 1
        with self._open(int(self._draw(*WATCH_SECONDS))) as stream:
            return self._follow(stream, started)

    def _follow(self, stream: WatchStream, started: float) -> float:
        # Without a version to start from, the server first repeats what there is, in the order of names.
        repeating = self._version == ""
        events, bookmarks = 0, False
        try:
            for event in stream:
                if self._stop.is_set():
                    break
                events += 1
                self.last_error = None
                if event.type == "BOOKMARK":
                    bookmarks, repeating = True, False
                    if version := self._newer(self._bookmark(event)[0]):
                        self._version = self._list_version = version
                        self._sink.advance(version)
                else:
                    repeating = repeating and event.type == "ADDED"
                    self._apply(event, repeating)
                self._decode_failures = 0
        except RequestTimeout:
            if bookmarks:
                self._idle.inc()
                self._logger.info("a watch was silent for too long: opening it again")
        else:
            if events == 0 and self._clock.monotonic() - started < SHORT_WATCH:
                return self._failed(TransportError("the watch ended at once", ambiguous=False))
        self.last_error = None
        return 0.0

    def _apply(self, event: WatchEvent, repeating: bool) -> None:
        if event.type not in ("ADDED", "MODIFIED", "DELETED"):
            raise WatchDecodeError(f"unknown type of event {event.type[:32]!r}")
        try:
            try:
                seen = store_raw(event.raw, self._form)
                obj = self._to_keep(seen)
            except TooDeep as error:
                # One object that nobody can read must not keep the others from being seen.
                seen, obj = store_header(event.raw, self._form), None
                self._left_out(error)
        except _UNREADABLE as error:
            raise WatchDecodeError("the object of an event cannot be read") from error
        version = "" if repeating else self._newer(seen.header.resource_version)
        self._last_event.set(self._clock.now().timestamp())
        if version and version != self._version:
            self._progress = True
            self._progress_at = self._clock.monotonic()
        if obj is None or event.type == "DELETED":
            # Of one that is left out, by the transform or for its depth, an earlier state may have been let in.
            self._sink.remove(obj or seen, version)
        else:
            self._sink.put(obj, version)
        if version:
            self._version = self._list_version = version

    def _bookmark(self, event: WatchEvent) -> tuple[str, bool]:
        try:
            meta = _decode_bookmark(event.raw).metadata
        except _UNREADABLE as error:
            raise WatchDecodeError("a bookmark cannot be read") from error
        ended = (meta.annotations or {}).get(_END_OF_INITIAL_EVENTS) == "true"
        return meta.resource_version or "", ended

    def _newer(self, version: str) -> str:
        """Return the version unless the last good one is known to be higher; then ""."""
        order = compare_resource_versions(version, self._version)
        return "" if order is not None and order < 0 else version

    def _open(self, seconds: int, *, initial: bool = False) -> WatchStream:
        self._pace()
        return self._client.watch(
            self._scope.kind,
            self._scope.namespace,
            label_selector=self._scope.label_selector,
            field_selector=self._scope.field_selector,
            resource_version=None if initial else self._version or None,
            timeout_seconds=seconds,
            metadata_only=self._scope.metadata_only,
            send_initial_events=initial,
            read_timeout=STREAM_SILENCE if initial else SILENCE,
            cancellation=self._cancellation,
        )

    # What went wrong --------------------------------------------------------------------------------

    def _outdated(self, error: ApiError) -> float:
        """The version is not served any more (or not yet): list again, without one."""
        now = self._clock.monotonic()
        # A server that says this of every version must not be asked without a pause. But one that forgets what
        # is a second old, or has brought changes since, is merely busy.
        idle = self._progress_at < self._completed_at
        fresh = not self._listed or (idle and now - self._completed_at < FRESH_VERSION)
        again = fresh and now - self._outdated_at < OUTDATED_PERIOD
        self._outdated_at = now
        self._listed = False
        self._list_version = None
        return self._failed(error) if again else 0.0

    def _undecodable(self, error: WatchDecodeError) -> float:
        self._decode_errors.inc()
        self._decode_failures += 1
        if self._decode_failures >= DECODE_FAILURES:
            self._decode_failures = 0
            self._listed = False
        return self._failed(error)

    def _failed(self, error: ApiError) -> float:
        if self._stop.is_set():
            return 0.0  # `stop` cut the connection: nothing failed
        count = self.last_error.count + 1 if self.last_error is not None else 1
        self.last_error = LastError(str(error), self._clock.now(), count)
        log = self._logger.warning if count == WARN_AT else self._logger.debug
        log("cannot list or watch: trying again", err=error)
        if self._clock.monotonic() - self._progress_at < PROGRESS_PERIOD:
            self._backoff.reset()
        return self._backoff.next()

    def _pace(self) -> None:
        """Wait until the next request is at most the fifth within a second."""
        now = self._clock.monotonic()
        if len(self._requests) == REQUESTS_PER_SECOND:
            wait = self._requests[0] + 1.0 - now
            if wait > 0:
                self._clock.sleep(wait, self._stop)
        self._requests.append(self._clock.monotonic())
