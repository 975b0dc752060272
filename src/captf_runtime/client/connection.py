"""One HTTP/1.1 connection to the API server.

urllib3 establishes the connection and llhttp parses the responses. Sending requests through urllib3's own pools takes
several times as much CPU, mostly for header parsing.
"""

from __future__ import annotations

import io
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress

import httptools
from urllib3.util import wait_for_read

from captf_runtime.client.headers import ResponseHeaders
from captf_runtime.client.limits import BackgroundCall, seconds_left
from captf_runtime.forks import reset_in_child

_RECEIVE_SIZE = 1 << 16
_MAX_HEADER_BYTES = 1 << 20
_MAX_AVAILABLE_BYTES = 1 << 20


class Connection:
    """A connection that carries one request at a time.

    Any thread may call `interrupt`. Only the thread that holds the connection may call the other methods. They raise
    OSError if the connection breaks, a timeout expires or the response is not valid HTTP.

    Attributes:
        read_timeout: Seconds without data after which a socket operation fails. The time limit of the thread's
            current request (see `limits`) also applies.
        reusable: Whether the connection can carry another request.
        status, headers: The status code and the headers of the last response.
        has_warning: Whether the last response has a `Warning` header.
    """

    _socket: socket.socket
    _body: io.BytesIO
    _complete: bool

    def __init__(self, dial: Callable[[], socket.socket]) -> None:
        self.dial = dial
        self.read_timeout = 0.0
        self.reusable = True
        self._connected = False
        self._dialing: BackgroundCall[None] | None = None
        self._parser = httptools.HttpResponseParser(self)
        self._reset_response()
        reset_in_child(self.close)  # It sends nothing, so the parent's copy of the socket stays usable.

    def connect(self) -> None:
        """Connect to the API server unless already connected. Raises any error of `dial`, which opens the socket.

        DNS lookup, proxy negotiation and the TLS handshake cannot be interrupted, so they run in a background thread.
        If the request times out, they continue and the next request uses the result. A slow connection attempt is
        therefore not restarted repeatedly.
        """
        if self._dialing is None or self._dialing.done:
            self._dialing = None
            if self._connected and not self._closed_by_peer():
                return
            self._disconnect()
            self._dialing = BackgroundCall(self._dial, "connect", "connecting")
        self._dialing.result()

    def _dial(self) -> None:
        self._socket = self.dial()
        self._connected = True
        if not self.reusable:  # close() was called while connecting.
            self._disconnect()

    def _closed_by_peer(self) -> bool:
        if not wait_for_read(self._socket, 0):
            return False
        self._socket.settimeout(0)
        try:
            self._socket.recv(1)
        except OSError as error:
            # SSLWantReadError means that only a TLS record, such as a session ticket, was pending.
            return not isinstance(error, ssl.SSLWantReadError)
        return True

    def send_request(self, request: bytes) -> None:
        """Send a request and read the response's `status` and `headers`."""
        self._reset_response()
        self.reusable = self._sent = False
        rest = memoryview(request)
        try:
            while rest:
                rest = rest[self._socket_with_timeout().send(rest) :]
            self._sent = True
        except (BrokenPipeError, ConnectionResetError):
            pass  # A server may reject the request and close the connection before it has read the whole body.
        received = 0
        while not self.status:
            received += self._receive()
            if received > _MAX_HEADER_BYTES:
                raise OSError("the response headers are larger than 1 MiB")

    def read(self, *, whole: bool) -> bytes:
        """Read the rest of the body, or with `whole=False` the next available bytes. Return b"" at the end."""
        while not self._complete and (whole or not self._body.tell()):
            self._receive()
        body, self._body = self._body, io.BytesIO()
        return body.getvalue()

    def read_available(self) -> bytes:
        """Return the part of the body that has already arrived, up to about 1 MiB. This never blocks."""
        self._socket.settimeout(0)
        # An error or the end of the stream is left for the next `read`, so that the data before it is not lost.
        with suppress(BlockingIOError, ssl.SSLError, ConnectionError):
            while self._body.tell() < _MAX_AVAILABLE_BYTES and (data := self._socket.recv(_RECEIVE_SIZE)):
                self._parse(data)
        body, self._body = self._body, io.BytesIO()
        return body.getvalue()

    def interrupt(self) -> None:
        """Shut the socket down, so that a thread that is blocked on it returns immediately."""
        # Call the base class method, which leaves the TLS state to the reading thread. With TLS through an HTTPS
        # proxy, the real socket is in the `socket` attribute.
        with suppress(OSError):
            socket.socket.shutdown(getattr(self._socket, "socket", self._socket), socket.SHUT_RDWR)

    def close(self) -> None:
        """Close the connection permanently."""
        self.reusable = False
        self._disconnect()

    def _disconnect(self) -> None:
        if self._connected:
            self._connected = False
            self._socket.close()

    def _reset_response(self) -> None:
        self.status = 0
        self.has_warning = False
        self._fields: list[tuple[bytes, bytes]] = []
        self.headers = ResponseHeaders(self._fields)
        self._body = io.BytesIO()
        self._complete = False

    def _socket_with_timeout(self) -> socket.socket:
        timeout = min(self.read_timeout, seconds_left())
        if timeout <= 0:
            raise TimeoutError
        if timeout != self._socket.gettimeout():  # settimeout() is a system call and releases the GIL.
            self._socket.settimeout(timeout)
        return self._socket

    def _receive(self) -> int:
        if data := self._socket_with_timeout().recv(_RECEIVE_SIZE):
            self._parse(data)
        elif not self.status or "Content-Length" in self.headers or "Transfer-Encoding" in self.headers:
            raise OSError("the connection was closed before the response was complete")
        else:
            # A cancellation also appears as the end of the stream. This call raises in that case.
            self._socket_with_timeout()
            self._complete = True
        return len(data)

    def _parse(self, data: bytes) -> None:
        try:
            self._parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade):
            self.reusable = False
            raise OSError("the response is not valid HTTP") from None

    # Callbacks of the HTTP parser

    def on_message_begin(self) -> None:
        if self._complete:
            raise OSError("the server sent an unsolicited response")

    def on_header(self, name: bytes, value: bytes) -> None:
        self._fields.append((name, value))
        if name.lower() == b"warning":
            self.has_warning = True

    def on_headers_complete(self) -> None:
        if (status := self._parser.get_status_code()) >= 200:  # Skip informational (1xx) responses.
            self.status = status

    def on_body(self, data: bytes) -> None:
        self._body.write(data)

    def on_message_complete(self) -> None:
        if self.status:
            self._complete = True
            self.reusable = self._sent and self._parser.should_keep_alive()
