"""The client: the verbs over real connections, alone or bound to a reconcile's context."""

from __future__ import annotations

import importlib.metadata
import threading
import weakref
from collections.abc import Callable, Mapping
from contextlib import closing
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import urlencode

import msgspec

from captf_runtime.client.config import ClientConfig, load_config
from captf_runtime.client.discovery import Discovery
from captf_runtime.client.errors import ApiError, RequestTimeout, TransportError, error_from_answer
from captf_runtime.client.observe import NO_ANSWER, SILENT, RequestObserver
from captf_runtime.client.pool import Pool
from captf_runtime.client.protocols import CallContext
from captf_runtime.client.retry import repeat as repeat_attempts
from captf_runtime.client.transport import (
    Answer,
    Cancellation,
    Request,
    Stream,
    Transport,
    program_name,
    user_agent,
)
from captf_runtime.client.verbs import METADATA_ONLY, Verbs, collection_path, selector_query
from captf_runtime.client.watch import WatchStream
from captf_runtime.clock import SYSTEM_CLOCK, Clock
from captf_runtime.metrics import Metrics
from captf_runtime.objects import Kind
from captf_runtime.threads import start_thread

T = TypeVar("T")

POOL_SIZE = 52
"""Connections of the API pool by default: 44 workers and eight to spare."""

_STOP_PERIOD = 0.5


class Client(Verbs):
    """A thread-safe client of one API server. See `Verbs` for what it can do.

    Flow: build one per process with `from_config`, share it between threads, `close` it at the end. Parts
    that must not wait for busy API connections get their own with `dedicated`.

    Guarantees: every request has a timeout; a pause before a repetition ends with the stop signal; after
    `close`, or two seconds after the stop signal at the latest, no thread is blocked in a request.

    Args:
        config: where the server is and how to authenticate.
        program, version: the parts of the `User-Agent`.
        pool_size: the most connections for API calls. Watches have connections of their own.
        stop: ends all waits when set. Give the signal that comes *after* the graceful stop: requests that
            run while it is set fail with `Stopped`.
        observer: is told about every request, for metrics.
        clock: source of time.
    """

    def __init__(
        self,
        config: ClientConfig,
        *,
        program: str = "",
        version: str | None = None,
        pool_size: int = POOL_SIZE,
        stop: threading.Event | None = None,
        observer: RequestObserver = SILENT,
        clock: Clock = SYSTEM_CLOCK,
    ) -> None:
        agent = user_agent(program or program_name(), version or _package_version())
        self.config, self._clock, self._stop = config, clock, stop
        self._connect(agent, pool_size, observer)

    @classmethod
    def from_config(
        cls,
        *,
        kubeconfig: str | Path | None = None,
        context: str | None = None,
        user_agent: str = "",
        version: str | None = None,
        pool_size: int = POOL_SIZE,
        clock: Clock = SYSTEM_CLOCK,
        stop: threading.Event | None = None,
        observer: RequestObserver = SILENT,
    ) -> Client:
        """Find the configuration (see `load_config`) and build a client from it.

        Args:
            user_agent: name of the program; by default what it was started as.

        Raises:
            ConfigError: there is no usable configuration.
        """
        config = load_config(kubeconfig=kubeconfig, context=context, clock=clock)
        return cls(
            config,
            program=user_agent,
            version=version,
            pool_size=pool_size,
            stop=stop,
            observer=observer,
            clock=clock,
        )

    def dedicated(self, *, pool_size: int, suffix: str = "") -> Client:
        """Return a client of the same server with connections of its own. It is closed with this one.

        Args:
            pool_size: the most connections.
            suffix: appended to the `User-Agent`, such as "leader-election".
        """
        agent = f"{self._transport.agent} {suffix}" if suffix else self._transport.agent
        client = Client.__new__(Client)
        client.config, client._clock, client._stop = self.config, self._clock, self._stop
        client._connect(agent, pool_size, self._transport.observer)
        self._dedicated.add(client)
        return client

    def _connect(self, agent: str, pool_size: int, observer: RequestObserver) -> None:
        config, clock, stop = self.config, self._clock, self._stop
        self._dedicated: weakref.WeakSet[Client] = weakref.WeakSet()
        self._transport = Transport(config, agent=agent, observer=observer, clock=clock)
        self._closed = self._transport.stop
        self._pool = Pool(config, pool_size, clock=clock)
        self._watch_pool = Pool(config, None, clock=clock)
        self._discovery = Discovery(self.raw, clock=clock)
        if stop is not None:
            start_thread("client", lambda: self._close_on(stop), metrics=Metrics(), clock=clock)

    def _close_on(self, stop: threading.Event) -> None:
        while not stop.wait(_STOP_PERIOD):
            if self._closed.is_set():
                return
        self.close()

    @property
    def host(self) -> str:
        """Host and port of the server."""
        return self._transport.host

    @property
    def clock(self) -> Clock:
        """The clock that the client was built with."""
        return self._clock

    @property
    def namespace(self) -> str:
        """The namespace of the kubeconfig's context or of the pod, "" when unknown."""
        return self.config.namespace

    @property
    def stopped(self) -> bool:
        """True once the client was closed, by hand or by the stop signal."""
        return self._closed.is_set()

    def close(self) -> None:
        """End every request and watch that is running and close all connections. May be called twice."""
        self._transport.abort()
        self._pool.close()
        self._watch_pool.close()
        for client in list(self._dedicated):
            client.close()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def bind(self, ctx: CallContext) -> ContextClient:
        """Return the same verbs for one reconcile: see `ContextClient`."""
        return ContextClient(self, ctx)

    def kind(self, api_version: str, kind: str) -> Kind:
        """Return a kind by its `apiVersion` and name: registered, or asked of the server.

        What the server said is remembered for ten minutes.

        Raises:
            NotFound: the server does not serve it.
        """
        return self._discovery.kind(api_version, kind)

    def register(self, *kinds: Kind) -> None:
        """Make kinds known, so that `kind` need not ask the server for them."""
        self._discovery.register(*kinds)

    def watch(
        self,
        kind: Kind,
        namespace: str = "",
        *,
        label_selector: str = "",
        field_selector: str = "",
        resource_version: str | None,
        timeout_seconds: int,
        allow_bookmarks: bool = True,
        metadata_only: bool = False,
        send_initial_events: bool = False,
        read_timeout: float,
        cancellation: Cancellation | None = None,
    ) -> WatchStream:
        """Open a watch. It is not repeated when it fails or ends: that is the reflector's work.

        Args:
            resource_version: events after this version; None starts with an ADDED event per object.
            timeout_seconds: after how long the server ends the watch.
            send_initial_events: ask for all objects, ended by a marked bookmark, before the changes.
            read_timeout: seconds of silence after which the iteration raises `RequestTimeout`.
            cancellation: lets another thread end the watch, also while it is being opened.

        Raises:
            ApiError: the server refused.
        """
        query = [("watch", "true"), *selector_query(label_selector, field_selector)]
        if resource_version is not None:
            query.append(("resourceVersion", resource_version))
        query.append(("timeoutSeconds", str(timeout_seconds)))
        if allow_bookmarks or send_initial_events:
            query.append(("allowWatchBookmarks", "true"))
        if send_initial_events:
            query += [("sendInitialEvents", "true"), ("resourceVersionMatch", "NotOlderThan")]
        path, headers = collection_path(kind, namespace), {"Accept": METADATA_ONLY} if metadata_only else {}
        request = Request(
            "GET", f"{path}?{urlencode(query)}", "watch", None, headers, read_timeout, cancellation
        )
        stream = self._transport.stream(self._watch_pool, request)
        if stream.status == 200:
            return WatchStream(stream, kind, path, metadata_only=metadata_only)
        with closing(stream):
            raise _refusal(request, stream, stream.read_all())

    def raw(
        self,
        method: str,
        path: str,
        *,
        query: Mapping[str, str] | None = None,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        timeout: float | None = None,
    ) -> Answer:
        """Send one request as it is and return the answer whatever its code; nothing is repeated.

        Args:
            path: absolute path, quoted.
            timeout: seconds, default 30.

        Raises:
            TransportError: there was no answer.
        """
        target = f"{path}?{urlencode(query)}" if query else path
        request = Request(method, target, method.lower(), body, headers or {})
        if timeout is not None:
            request.read_timeout, request.deadline = timeout, self._clock.monotonic() + timeout
        return self._transport.send(self._pool, request)

    def _call(
        self,
        method: str,
        target: str,
        *,
        decode: Callable[[bytes], T],
        timeout: float | None = None,
        repeat: bool = True,
        ctx: CallContext | None = None,
        **fields: Any,
    ) -> T:
        request = Request(method, target, **fields)
        if ctx is not None:
            # Asked again then: a free connection, or new credentials, may have been long in coming.
            request.before_sending = ctx.check
            if (left := ctx.remaining()) is not None:
                timeout = left if timeout is None else min(timeout, left)
        if timeout is not None:
            request.deadline = self._clock.monotonic() + timeout

        def remaining() -> float:
            return request.deadline - self._clock.monotonic()

        def attempt() -> T:
            if ctx is not None:
                ctx.check()
            if remaining() <= 0:
                raise RequestTimeout("the time for this call is used up", ambiguous=False, **request.where)
            answer = self._transport.send(self._pool, request)
            if not 200 <= answer.status < 300:
                raise _refusal(request, answer, answer.data)
            try:
                return decode(answer.data)
            except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
                raise TransportError(
                    "the answer is not the JSON that was asked for", ambiguous=True, **request.where
                ) from error

        def pause(seconds: float, error: ApiError) -> bool:
            self._transport.observer.retry(
                verb=request.verb, host=self.host, code=str(error.code or NO_ANSWER)
            )
            if ctx is None:
                return self._clock.sleep(seconds, self._closed)
            ctx.sleep(seconds)
            return ctx.stopping

        if not repeat:
            return attempt()
        return repeat_attempts(attempt, write=method != "GET", pause=pause, remaining=remaining)


class ContextClient(Verbs):
    """The client's verbs, bound to the context of one reconcile.

    Guarantees: no call outlives the context's deadline; every write first asks the context whether it may
    still happen, so a process that lost its leadership writes nothing; pauses end when the work should end.

    Raises:
        Whatever `ctx.check()` raises, and what `Verbs` raises.
    """

    def __init__(self, client: Client, ctx: CallContext) -> None:
        self._client = client
        self._clock = client.clock
        self._ctx = ctx

    def _call(self, method: str, target: str, *, decode: Callable[[bytes], T], **options: Any) -> T:
        return self._client._call(method, target, decode=decode, ctx=self._ctx, **options)


def _refusal(request: Request, answer: Answer | Stream, body: bytes) -> ApiError:
    return error_from_answer(
        answer.status, body, retry_after=answer.headers.get("Retry-After"), **request.where
    )


def _package_version() -> str:
    try:
        return importlib.metadata.version("captf")
    except importlib.metadata.PackageNotFoundError:
        return "dev"
