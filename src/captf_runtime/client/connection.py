"""One connection to the API server: urllib3 makes it, `http.client` writes the requests, llhttp reads the answers.

A request through urllib3's own pools and responses takes several times the processor, most of it to read headers.
"""

from __future__ import annotations

import http.client
import io
import socket
import ssl
from collections.abc import Callable, Iterable
from contextlib import suppress

import httptools
from urllib3 import HTTPHeaderDict
from urllib3.util import wait_for_read

from captf_runtime.client.limits import Errand, seconds_left

_PIECE = 1 << 16
_LONGEST_HEAD = 1 << 20


class _Writer(http.client.HTTPConnection):
    """Gives the head of a request as bytes, so that it leaves with the body in one write."""

    def head(self, method: str, target: str, headers: Iterable[tuple[str, str]]) -> bytes:
        self.putrequest(method, target, skip_host=True, skip_accept_encoding=True)
        for name, value in headers:
            self.putheader(name, value)
        self.endheaders()
        return self._written

    def send(self, data: bytes) -> None:  # type: ignore[override]
        self._written = data


def request_head(method: str, target: str, headers: Iterable[tuple[str, str]]) -> bytes:
    """What goes before the body. Raises ValueError for a method or a header that cannot be sent."""
    return _Writer("", 0).head(method, target, headers)


class Connection:
    """Carries one request at a time. Any thread may `cut` it; all else is for the thread that holds it.

    No wait outlasts `patience`, the seconds without a byte, nor the time of the thread's request.

    Raises:
        OSError: it broke, the time is over, or what came is no HTTP.
    """

    _socket: socket.socket
    _body: io.BytesIO
    _complete: bool

    def __init__(self, dial: Callable[[], socket.socket]) -> None:
        self.dial = dial
        self.patience = 0.0
        self.reusable = True
        self._connected = False
        self._dialing: Errand | None = None
        self._parser = httptools.HttpResponseParser(self)
        self._expect_answer()

    def connect(self) -> None:
        """Be connected, or raise what `dial` raises.

        Lookup, proxy and handshake cannot be interrupted, and so run on a thread of their own. They go on when the
        request's time is over, for the next one: a slow way to the server is not begun again and again.
        """
        if self._dialing is None or self._dialing.over:
            if self._connected and not self._dropped():
                return
            self._hang_up()
            self._dialing = Errand(self._dial, "connect", "connecting")
        self._dialing.wait()

    def _dial(self) -> None:
        self._socket = self.dial()
        self._connected = True
        if not self.reusable:  # closed meanwhile
            self._hang_up()

    def _dropped(self) -> bool:
        if not wait_for_read(self._socket, 0):
            return False
        self._socket.settimeout(0)
        try:
            self._socket.recv(1)
        except OSError as error:
            return not isinstance(error, ssl.SSLWantReadError)  # that was TLS's own: a session ticket
        return True

    def ask(self, request: bytes) -> None:
        """Write a request and read until `status` and `headers` are those of its answer."""
        self._expect_answer()
        self.reusable = self._sent = False
        rest = memoryview(request)
        # A server may refuse a body, and hang up, before all of it is there.
        with suppress(BrokenPipeError, ConnectionResetError):
            while rest:
                rest = rest[self._in_time().send(rest) :]
            self._sent = True
        received = 0
        while not self.status:
            received += self._receive()
            if received > _LONGEST_HEAD:
                raise OSError("the headers of the answer have no end")

    def read(self, *, whole: bool) -> bytes:
        """The rest of the body, or as much as there is once there is any; b"" at its end."""
        while not self._complete and (whole or not self._body.tell()):
            self._receive()
        body, self._body = self._body, io.BytesIO()
        return body.getvalue()

    def cut(self) -> None:
        """Make the thread that waits on the socket return at once."""
        # The plain socket's method leaves the state of TLS to that thread. TLS inside a proxy's TLS wraps a socket.
        with suppress(OSError):
            socket.socket.shutdown(getattr(self._socket, "socket", self._socket), socket.SHUT_RDWR)

    def close(self) -> None:
        """Close it for good."""
        self.reusable = False
        self._hang_up()

    def _hang_up(self) -> None:
        if self._connected:
            self._connected = False
            self._socket.close()

    def _expect_answer(self) -> None:
        self.status = 0
        self.headers = HTTPHeaderDict()
        self._body = io.BytesIO()
        self._complete = False

    def _in_time(self) -> socket.socket:
        timeout = min(self.patience, seconds_left())
        if timeout <= 0:
            raise TimeoutError
        if timeout != self._socket.gettimeout():  # to set it is a system call, and a change of threads
            self._socket.settimeout(timeout)
        return self._socket

    def _receive(self) -> int:
        if data := self._in_time().recv(_PIECE):
            try:
                self._parser.feed_data(data)
            except (httptools.HttpParserError, httptools.HttpParserUpgrade):
                self.reusable = False
                raise OSError("the answer is not HTTP") from None
        elif not self.status or "Content-Length" in self.headers or "Transfer-Encoding" in self.headers:
            raise OSError("it was closed before the answer was complete")
        else:
            self._in_time()  # a cancellation reads like the server's end of the body
            self._complete = True
        return len(data)

    # What the parser calls.

    def on_message_begin(self) -> None:
        if self._complete:
            raise OSError("an answer that nobody asked for")

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers.add(name.decode("latin-1"), value.decode("latin-1"))

    def on_headers_complete(self) -> None:
        if (status := self._parser.get_status_code()) >= 200:  # others only announce the answer
            self.status = status

    def on_body(self, data: bytes) -> None:
        self._body.write(data)

    def on_message_complete(self) -> None:
        if self.status:
            self._complete = True
            self.reusable = self._sent and self._parser.should_keep_alive()
