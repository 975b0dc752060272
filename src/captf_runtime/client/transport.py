"""HTTP to the API server: timeouts, credentials, and what failed when there is no answer.

Invariants:

* one attempt sends at most one request, and no redirect is followed;
* every socket has a connect timeout and a read timeout, and TCP keepalive;
* every request ends by its deadline, and without one in five minutes, whatever the server does (`limits`);
* whether a failed request may have reached the server is known, not guessed: connecting and writing are two steps.
"""

from __future__ import annotations

import math
import platform
import re
import ssl
import sys
import threading
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from http.client import HTTPException
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import quote, urlsplit

from urllib3.exceptions import HTTPError
from urllib3.util.ssl_match_hostname import CertificateError

from captf_runtime.client import proxies
from captf_runtime.client.config import ClientConfig, ConfigError
from captf_runtime.client.connection import Connection, request_head
from captf_runtime.client.credentials import fits_header
from captf_runtime.client.errors import ConnectionFailed, RequestTimeout, Stopped, TransportError
from captf_runtime.client.limits import countdown, limited
from captf_runtime.client.observe import NO_ANSWER, RequestObserver
from captf_runtime.client.pool import Pool
from captf_runtime.clock import Clock
from captf_runtime.log import get_logger

logger = get_logger(__name__)

READ_TIMEOUT = 30.0
LIST_TIMEOUT = 60.0
LONGEST_REQUEST = 300.0

_IN_A_TARGET = "%/:?=&@!$'()*+,;[]"


@dataclass(slots=True, repr=False)
class Request:
    """What to send, and how long to wait for it.

    Args:
        target: path with query, relative to the server's URL.
        verb: name of the operation, for the observer.
        read_timeout: seconds without a byte after which the request is given up.
        cancellation: lets another thread end the request.
        deadline: second on the monotonic clock at which it is given up whatever it waits for then, also
            although bytes still arrive: a server that sends one now and then would hold its caller for ever.
            At the latest that is five minutes after the start.
        before_sending: called on the connection that the request is about to be written to, however long that
            took to get; what it raises ends the request unsent.
        gather: makes the body of an answer with status 200 of its pieces, as they arrive.
    """

    method: str
    target: str
    verb: str
    body: bytes | None = None
    headers: Mapping[str, str] = field(default_factory=dict)
    read_timeout: float = READ_TIMEOUT
    cancellation: Cancellation | None = None
    deadline: float = math.inf
    before_sending: Callable[[], None] | None = None
    gather: Callable[[Iterable[bytes]], bytes] | None = None

    @property
    def where(self) -> dict[str, Any]:
        """What an error may say of it."""
        return {"method": self.method, "path": self.target.partition("?")[0]}


@dataclass(slots=True, repr=False, eq=False)
class Answer:
    """A complete HTTP answer. Header names are matched without regard to case."""

    status: int
    headers: Mapping[str, str]
    data: bytes


class Cancellation:
    """Ends the requests of one owner from another thread: those that run, and those still to come."""

    def __init__(self) -> None:
        self._cancelled = threading.Event()
        self._lock = threading.RLock()
        self._connections: set[Connection] = set()

    @property
    def cancelled(self) -> bool:
        """True after `cancel`."""
        return self._cancelled.is_set()

    def cancel(self) -> None:
        """Make running requests fail with `Stopped` at once, and later ones before they are sent."""
        self._cancelled.set()
        with self._lock:
            for connection in self._connections:
                connection.cut()

    def _watch(self, connection: Connection) -> None:
        """One that comes after `cancel` is not cut: it finds that no time is left."""
        with self._lock:
            self._connections.add(connection)

    def _forget(self, connection: Connection) -> None:
        with self._lock:
            self._connections.discard(connection)


def program_name() -> str:
    """What this process was started as, in the characters of a `User-Agent`."""
    path = Path(sys.argv[0] if sys.argv else "")
    name = path.parent.name if path.stem == "__main__" else path.stem
    return "python" if name[:1] in ("", "-") else re.sub(r"[^A-Za-z0-9._-]", "_", name)


def user_agent(program: str, version: str) -> str:
    """Return `<program>/<version> (<os>/<arch>)`."""
    return f"{program}/{version} ({platform.system().lower()}/{platform.machine().lower()})"


class Stream:
    """An answer whose body is still arriving. One thread reads; any thread may close."""

    def __init__(self, connection: Connection, release: Callable[[], None]) -> None:
        self._connection = connection
        self._release: Callable[[], None] | None = release
        self._reading = threading.RLock()
        self.status = connection.status
        self.headers: Mapping[str, str] = connection.headers
        self.closed = False

    def read_some(self) -> bytes:
        """Block until bytes arrive and return them, b"" at the end of the body or after `close`.

        Raises:
            RequestTimeout: nothing arrived within the read timeout.
            TransportError: the connection broke.
        """
        try:
            with self._reading:
                data = b"" if self.closed else self._connection.read(whole=False)
        except OSError as error:
            if self.closed:
                return b""
            if isinstance(error, TimeoutError):
                raise RequestTimeout("nothing arrived within the read timeout", ambiguous=True) from error
            raise TransportError(f"the stream broke: {_describe(error)}", ambiguous=True) from error
        return b"" if self.closed else data

    def set_read_timeout(self, seconds: float) -> None:
        """Change the read timeout from now on. To be called by the thread that reads."""
        self._connection.patience = seconds

    def read_all(self) -> bytes:
        """Read the rest of the body, for the answer of a refused stream. Raises like `read_some`."""
        with limited(countdown(READ_TIMEOUT)):
            return b"".join(iter(self.read_some, b""))

    def close(self) -> None:
        """Cut the connection; a blocked `read_some` returns at once. Closing twice is fine."""
        self.closed = True
        self._connection.cut()
        with self._reading:  # its descriptor must not become another's under the reader
            release, self._release = self._release, None
            if release:
                self._connection.close()
                release()


_A = TypeVar("_A", Answer, Stream)


class Transport:
    """Sends requests. Thread-safe.

    Attributes:
        stop: set by `abort`; waits end then, and no request is sent any more.
    """

    def __init__(self, config: ClientConfig, *, agent: str, observer: RequestObserver, clock: Clock) -> None:
        self.config = config
        self.agent = agent
        self.observer = observer
        self.clock = clock
        self.host = urlsplit(config.server).netloc.rpartition("@")[2]
        self._headers = {"Host": self.host, "User-Agent": agent, "Accept": "application/json"}
        self._headers["Accept-Encoding"] = "identity"  # without it a proxy may compress
        self._all = Cancellation()
        self.stop = self._all._cancelled

    def send(self, pool: Pool, request: Request) -> Answer:
        """Send one request and read its answer; on 401 once more with reloaded credentials.

        Raises:
            ConnectionFailed: not sent.
            RequestTimeout, TransportError: no complete answer.
            Stopped: the stop signal was set, or the request was cancelled.
        """
        return self._authorized(self._attempt, pool, request, LONGEST_REQUEST)

    def stream(self, pool: Pool, request: Request) -> Stream:
        """Open a GET whose body is read piece by piece, on a connection of its own. Raises like `send`.

        The read timeout is what the opening may take in all, and the stream may be silent afterwards.
        """
        # Without reuse, closing the stream can never cut the request of another.
        request = replace(request, headers={**request.headers, "Connection": "close"})
        return self._authorized(self._open_stream, pool, request, request.read_timeout)

    def abort(self) -> None:
        """Stop, and cut every connection that a request or a stream waits on."""
        self._all.cancel()

    def _authorized(
        self, attempt: Callable[[Pool, Request, str | None], _A], pool: Pool, request: Request, longest: float
    ) -> _A:
        with limited(self._time_left(request, longest)):
            authorization = self._authorization(request)
            answer = attempt(pool, request, authorization)
            if answer.status != 401 or not self._reload(authorization, pool):
                return answer
            if isinstance(answer, Stream):
                answer.close()
            # Refused before anything was executed, so that any verb may be repeated.
            self.observer.retry(verb=request.verb, host=self.host, code="401")
            return attempt(pool, request, self._authorization(request))

    def _attempt(self, pool: Pool, request: Request, authorization: str | None) -> Answer:
        connection, body = self._exchange(
            pool, request, authorization, whole=request.method.upper() != "HEAD"
        )
        answer = Answer(connection.status, connection.headers, body)
        self._release(pool, request, connection)
        return answer

    def _open_stream(self, pool: Pool, request: Request, authorization: str | None) -> Stream:
        connection, _ = self._exchange(pool, request, authorization, whole=False)
        return Stream(connection, lambda: self._release(pool, request, connection))

    def _exchange(
        self, pool: Pool, request: Request, authorization: str | None, *, whole: bool
    ) -> tuple[Connection, bytes]:
        """The connection, to be released, that has read the head of the answer; with `whole` also the body."""
        started, code = self.clock.monotonic(), NO_ANSWER
        connection, sent = None, False
        try:
            connection = pool.take(request.read_timeout)
            if self._stopped(request):
                raise self._stop_of(request)
            if connection is None:
                raise RequestTimeout(
                    "no free connection within the time for this call", ambiguous=False, **request.where
                )
            data = self._encode(pool.prefix, request, authorization)
            connection.connect()
            if request.before_sending is not None:
                request.before_sending()
            self._all._watch(connection)
            if request.cancellation is not None:
                request.cancellation._watch(connection)
            connection.patience, sent = request.read_timeout, True
            connection.ask(data)
            if request.gather is not None and connection.status == 200:
                body = request.gather(iter(partial(connection.read, whole=False), b""))
            else:
                body = connection.read(whole=True) if whole else b""
            code = str(connection.status)
            return connection, body
        except ConfigError as error:
            raise ConnectionFailed(str(error), **request.where) from error
        except (HTTPError, HTTPException, CertificateError, OSError) as error:
            if isinstance(_root(error), ssl.SSLError):
                pool.check_soon()  # perhaps an authority or a certificate has just been replaced
            raise self._failure(error, request, sent=sent) from error
        finally:
            if connection is not None and code == NO_ANSWER:
                self._release(pool, request, connection)
            self._observe(request, code, started)

    def _encode(self, prefix: str, request: Request, authorization: str | None) -> bytes:
        method, body = request.method.upper(), request.body or b""
        headers = self._headers | {name.title(): value for name, value in request.headers.items()}
        if authorization is not None:
            headers["Authorization"] = authorization
        if body or method != "GET":
            headers["Content-Length"] = str(len(body))
        target = quote(prefix + request.target, _IN_A_TARGET)
        return request_head(method, target, [*headers.items(), *self.config.impersonation]) + body

    def _release(self, pool: Pool, request: Request, connection: Connection) -> None:
        self._all._forget(connection)
        if request.cancellation is not None:
            request.cancellation._forget(connection)
        pool.give_back(connection)

    def _time_left(self, request: Request, longest: float) -> Callable[[], float]:
        longest_left = countdown(longest)

        def left() -> float:
            if self._stopped(request):
                return 0.0
            return min(longest_left(), request.deadline - self.clock.monotonic())

        return left

    def _stopped(self, request: Request) -> bool:
        cancellation = request.cancellation
        return self.stop.is_set() or (cancellation is not None and cancellation.cancelled)

    def _stop_of(self, request: Request) -> Stopped:
        return Stopped("the client is stopped", ambiguous=False, **request.where)

    def _observe(self, request: Request, code: str, started: float) -> None:
        self.observer.request(
            method=request.method,
            verb=request.verb,
            host=self.host,
            code=code,
            seconds=self.clock.monotonic() - started,
        )

    def _authorization(self, request: Request) -> str | None:
        try:
            authorization = self.config.credentials.authorization()
        except (ConfigError, TimeoutError, ValueError) as error:
            if self._stopped(request):
                raise self._stop_of(request) from error
            raise ConnectionFailed(str(error), **request.where) from error
        if authorization is not None and not fits_header(authorization):
            # Said here, because whoever writes headers would say it with the token.
            raise ConnectionFailed("the credentials hold characters that cannot be sent", **request.where)
        return authorization

    def _reload(self, refused: str | None, pool: Pool) -> bool:
        try:
            reloaded = self.config.credentials.reload(refused)
            return pool.renew() or reloaded
        except (ConfigError, TimeoutError, ValueError) as error:
            logger.warning("cannot reload the credentials", err=error)
            return False

    def _failure(self, error: Exception, request: Request, *, sent: bool) -> TransportError:
        where = request.where
        if self._stopped(request):
            return Stopped("the client is stopped", ambiguous=sent, **where)
        cause = _root(error)
        if not sent:
            return ConnectionFailed(
                f"cannot connect to {self.host}{proxies.told(self.config)}: {_describe(cause)}",
                refused=isinstance(cause, ConnectionRefusedError),
                **where,
            )
        if isinstance(error, TimeoutError):
            return RequestTimeout("no answer within the read timeout", ambiguous=True, **where)
        return TransportError(
            f"the connection to {self.host} broke: {_describe(cause)}", ambiguous=True, **where
        )


def _root(error: BaseException) -> BaseException:
    """The operating system's or the TLS library's own error, which urllib3 and PySocks wrap."""
    below = (
        (error.__cause__ or error.__context__)
        if isinstance(error, HTTPError)
        else getattr(error, "socket_err", None)
    )
    return error if below is None else _root(below)


def _describe(error: BaseException) -> str:
    return (getattr(error, "strerror", None) or str(error) or type(error).__name__)[:256]
