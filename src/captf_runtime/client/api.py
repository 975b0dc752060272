"""`Client`, which sends the API verbs over HTTP, and `ContextClient`, which binds them to one reconcile."""

from __future__ import annotations

import importlib.metadata
import threading
import weakref
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing
from datetime import datetime
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import urlencode, urlsplit

import msgspec

from captf_runtime.client.config import ClientConfig, load_config
from captf_runtime.client.discovery import Discovery
from captf_runtime.client.errors import ApiError, RequestTimeout, TransportError, error_from_response
from captf_runtime.client.observe import NO_RESPONSE, SILENT, RequestObserver
from captf_runtime.client.pool import Pool
from captf_runtime.client.protocols import CallContext
from captf_runtime.client.retry import call_with_retries
from captf_runtime.client.server_warnings import WarningHandler, WarningLogger
from captf_runtime.client.transport import (
    Cancellation,
    RawResponse,
    Request,
    Stream,
    Transport,
    program_name,
    user_agent,
)
from captf_runtime.client.verbs import METADATA_ONLY, Verbs, collection_path, object_path, selector_query
from captf_runtime.client.watch import WatchStream
from captf_runtime.clock import SYSTEM_CLOCK, Clock
from captf_runtime.objects import POD, Kind
from captf_runtime.threads import ManagedThread

T = TypeVar("T")

POOL_SIZE = 52
"""The default size of the connection pool: enough for 44 workers, plus 8 spare connections."""

_STOP_PERIOD = 0.5


class Client(Verbs):
    """A thread-safe client for one API server. The API verbs are inherited from `Verbs`.

    Create one per process with `from_config`, share it between threads, and `close` it on exit. Use `dedicated` for
    components that must not wait for a connection of the shared pool.

    Every request has a timeout. After `close`, or at most two seconds after `stop` is set, no thread remains blocked
    in a request or in a retry delay.

    A forked child, such as a `multiprocessing` worker, can use the client and opens its own connections. It cannot
    read a watch of its parent, and must call `close` instead of setting `stop`.

    Args:
        config: The server address and the credentials.
        program: The program name in the `User-Agent`. Defaults to the name of the running script.
        version: The version in the `User-Agent`. Defaults to the version of this package.
        pool_size: The maximum number of connections for requests. Watches do not count towards it.
        stop: Closes the client when set. Requests in progress then raise `Stopped`, so set it only after the graceful
            shutdown has finished.
        observer: Receives every request, for metrics.
        on_warning: Called with the text of each `Warning` header that the server sends, for example about a
            deprecated API or an unknown field. By default each distinct warning is logged once.
        clock: The source of time.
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
        on_warning: WarningHandler | None = None,
        clock: Clock = SYSTEM_CLOCK,
    ) -> None:
        agent = user_agent(program or program_name(), version or _package_version())
        self.config, self._clock, self._stop = config, clock, stop
        self._connect(agent, pool_size, observer, WarningLogger() if on_warning is None else on_warning)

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
        on_warning: WarningHandler | None = None,
    ) -> Client:
        """Create a client from a kubeconfig or the in-cluster configuration. See `load_config` for the search order.

        `user_agent` is the program name in the `User-Agent`. The other arguments are passed to `load_config` and
        `Client`.

        Raises:
            ConfigError: No valid configuration was found.
        """
        config = load_config(kubeconfig=kubeconfig, context=context, clock=clock)
        return cls(
            config,
            program=user_agent,
            version=version,
            pool_size=pool_size,
            stop=stop,
            observer=observer,
            on_warning=on_warning,
            clock=clock,
        )

    def dedicated(self, *, pool_size: int, suffix: str = "") -> Client:
        """Return a client for the same server with a separate connection pool. Closing this client closes it too.

        Args:
            pool_size: The maximum number of connections.
            suffix: Text to append to the `User-Agent`, such as "leader-election".
        """
        agent = f"{self._transport.agent} {suffix}" if suffix else self._transport.agent
        client = Client.__new__(Client)
        client.config, client._clock, client._stop = self.config, self._clock, self._stop
        client._connect(agent, pool_size, self._transport.observer, self._transport.on_warning)
        self._dedicated.add(client)
        return client

    def _connect(
        self, agent: str, pool_size: int, observer: RequestObserver, on_warning: WarningHandler
    ) -> None:
        config, clock, stop = self.config, self._clock, self._stop
        self._dedicated: weakref.WeakSet[Client] = weakref.WeakSet()
        self._transport = Transport(
            config, agent=agent, observer=observer, on_warning=on_warning, clock=clock
        )
        self._server = self._transport.host + urlsplit(config.server).path.rstrip("/")
        self._pool = Pool(config, pool_size, clock=clock)
        self._watch_pool = Pool(config, None, clock=clock)
        self._discovery = Discovery(self.raw, clock=clock)
        if stop is not None:
            ManagedThread(lambda: self._close_on(stop), "client-stop").start()

    def _close_on(self, stop: threading.Event) -> None:
        while not stop.wait(_STOP_PERIOD):
            if self.stopped:
                return
        self.close()

    @property
    def host(self) -> str:
        """The host and port of the API server."""
        return self._transport.host

    @property
    def server(self) -> str:
        """The host, the port and any path of the API server. A proxy can serve several clusters under one host."""
        return self._server

    @property
    def clock(self) -> Clock:
        """The clock that the client uses."""
        return self._clock

    @property
    def namespace(self) -> str:
        """The namespace of the kubeconfig context or of the pod, or "" if there is none."""
        return self.config.namespace

    @property
    def stopped(self) -> bool:
        """Whether the client has been closed, by `close` or by the `stop` event."""
        return self._transport.stop.is_set()

    def server_time(self) -> tuple[datetime, datetime] | None:
        """Return the earliest and the latest time that the API server's clock can show now.

        The result comes from the `Date` header of the latest successful response, so this sends no request. It is None
        before the first such response, and if that header is missing or invalid.
        """
        return self._transport.server_time()

    def close(self) -> None:
        """Abort all running requests and watches, and close all connections. Idempotent."""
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
        """Return a client for one reconcile, whose requests fail after its deadline or after leadership is lost."""
        return ContextClient(self, ctx)

    def kind(self, api_version: str, kind: str) -> Kind:
        """Return the `Kind` for an `apiVersion` and a kind name.

        Kinds that are not registered are looked up through API discovery. Discovery results are cached for ten minutes.

        Raises:
            NotFound: The server does not serve the kind.
        """
        return self._discovery.kind(api_version, kind)

    def register(self, *kinds: Kind) -> None:
        """Register kinds, so that `kind` resolves them without a discovery request."""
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
        """Open a watch. It is not reopened when it fails or ends; use a `Cache` for that.

        Args:
            resource_version: Send the changes after this version. With None, the watch starts with an ADDED event for
                each existing object.
            timeout_seconds: The time after which the server closes the watch.
            allow_bookmarks: Request BOOKMARK events.
            metadata_only: Request only the metadata of each object.
            send_initial_events: Request all existing objects first, followed by a bookmark that marks their end.
            read_timeout: Seconds without data after which the iteration raises `RequestTimeout`.
            cancellation: Lets another thread abort the watch, even while it is being opened.

        Raises:
            ApiError: The watch could not be opened.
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
            "GET",
            f"{path}?{urlencode(query)}",
            "watch",
            None,
            headers,
            read_timeout,
            cancellation,
            server=self._server,
        )
        stream = self._transport.stream(self._watch_pool, request)
        if stream.status == 200:
            return WatchStream(stream, kind, path, metadata_only=metadata_only)
        with closing(stream):
            raise _error_of(request, stream, stream.read_all())

    def stream_logs(
        self, name: str, namespace: str, *, container: str = "", follow: bool = False
    ) -> Iterator[bytes]:
        """Yield the log of a pod's container in chunks as they arrive. Requires `get` on `pods/log`.

        The request is sent when the iteration starts, and is not retried.

        Args:
            container: The name of the container. Required if the pod has more than one.
            follow: Wait for more output until the container ends, like `kubectl logs --follow`.

        Raises:
            NotFound: The pod does not exist.
            BadRequest: The container does not exist or has not started.
            TransportError: The stream was interrupted, or a followed log had no output for an hour.
        """
        query = urlencode({"container": container, "follow": "true" if follow else "false"})
        request = Request(
            "GET", f"{object_path(POD, namespace, name, 'log')}?{query}", "get", None, {}, server=self._server
        )
        with closing(self._transport.stream(self._watch_pool, request)) as stream:
            if stream.status != 200:
                raise _error_of(request, stream, stream.read_all())
            if follow:
                stream.set_read_timeout(3600.0)
            yield from iter(stream.read_some, b"")

    def raw(
        self,
        method: str,
        path: str,
        *,
        query: Mapping[str, str] | None = None,
        body: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        timeout: float | None = None,
    ) -> RawResponse:
        """Send one request and return the response, whatever its status code.

        The request is not retried, except once after a 401 if the credentials can be reloaded.

        Args:
            path: An absolute, URL-quoted path.
            timeout: The limit for the whole request, in seconds. By default it fails after 30 seconds without data.

        Raises:
            TransportError: No complete response was received.
        """
        target = f"{path}?{urlencode(query)}" if query else path
        request = Request(method, target, method.lower(), body, headers or {}, server=self._server)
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
        request = Request(method, target, server=self._server, **fields)
        if timeout is None and self.config.request_timeout:
            timeout = request.read_timeout = self.config.request_timeout
        if ctx is not None:
            # Check again just before sending: waiting for a connection or for credentials can take long.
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
                raise RequestTimeout(
                    "timed out before the request was sent", ambiguous=False, **request.error_context
                )
            response = self._transport.send(self._pool, request)
            if not 200 <= response.status < 300:
                raise _error_of(request, response, response.data)
            try:
                return decode(response.data)
            except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
                raise TransportError(
                    "the response body is not the expected JSON", ambiguous=True, **request.error_context
                ) from error

        def sleep_before_retry(seconds: float, error: ApiError) -> bool:
            self._transport.observer.retry(
                verb=request.verb, host=self.host, code=str(error.code or NO_RESPONSE)
            )
            if ctx is None:
                return self._clock.sleep(seconds, self._transport.stop)
            ctx.sleep(seconds)
            return ctx.stopping

        if not repeat:
            return attempt()
        return call_with_retries(
            attempt, write=method != "GET", sleep=sleep_before_retry, remaining=remaining
        )


class ContextClient(Verbs):
    """The API verbs of a `Client`, bound to the context of one reconcile. Create it with `Client.bind`.

    No call outlasts the context's deadline. `ctx.check()` runs before every request, so a process that has lost
    leadership sends no more writes. Retry delays end early when the manager stops.

    The verbs raise the errors listed in `Verbs`, and any error of `ctx.check()` or `ctx.sleep()`.
    """

    def __init__(self, client: Client, ctx: CallContext) -> None:
        self._client = client
        self._clock = client.clock
        self._ctx = ctx

    def _call(self, method: str, target: str, *, decode: Callable[[bytes], T], **options: Any) -> T:
        return self._client._call(method, target, decode=decode, ctx=self._ctx, **options)


def _error_of(request: Request, response: RawResponse | Stream, body: bytes) -> ApiError:
    return error_from_response(
        response.status, body, retry_after=response.headers.get("Retry-After"), **request.error_context
    )


def _package_version() -> str:
    try:
        return importlib.metadata.version("captf")
    except importlib.metadata.PackageNotFoundError:
        return "dev"
