"""The connections of one purpose, and the way to the server that they are made on."""

from __future__ import annotations

import socket
import sys
import threading
from collections.abc import Callable
from typing import Any, cast
from urllib.parse import urlsplit

from captf_runtime.client import proxies, tls
from captf_runtime.client.config import ClientConfig, ConfigError, official
from captf_runtime.client.connection import Connection
from captf_runtime.client.limits import seconds_left
from captf_runtime.clock import Clock
from captf_runtime.log import get_logger

logger = get_logger(__name__)

CONNECT_TIMEOUT = 5.0
_CERTIFICATE_PERIOD = 30.0
_SLICE = 1.0  # a wait for a free connection looks at the stop signal this often
_TCP = {"TCP_NODELAY": 1, "TCP_KEEPIDLE": 30, "TCP_KEEPINTVL": 15, "TCP_KEEPCNT": 9}
_SOCKET_OPTIONS = [
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    *(
        (socket.IPPROTO_TCP, getattr(socket, name), value)
        for name, value in _TCP.items()
        if hasattr(socket, name)
    ),
]

_Dial = Callable[[], socket.socket]


class Pool:
    """The connections for API calls, or for watches, leader election, events. Thread-safe.

    There are never more than `size` of them, unless that is None: further requests wait.

    Attributes:
        prefix: what stands before the path of a request; known once a connection was taken.
    """

    def __init__(self, config: ClientConfig, size: int | None, *, clock: Clock) -> None:
        if size is not None and size < 1:
            raise ValueError(f"a pool needs at least one connection, not {size}")
        self.prefix = urlsplit(config.server).path
        self._rest = official("client.rest")  # now, not out of the first request's time
        self._config = config
        self._secure = config.server.startswith("https://")
        self._clock = clock
        self._free = threading.Semaphore(size or sys.maxsize)
        self._lock = threading.Lock()
        self._idle: list[Connection] = []
        self._closed = False
        self._dial: _Dial | None = None
        self._fingerprint: tls.Fingerprint = ()
        self._given: tls.Pair | None = None
        self._checked_at = float("-inf")

    def take(self, patience: float) -> Connection | None:
        """A connection, to be given back; None when none was free within `patience` and the request's time.

        Raises:
            ConfigError, TimeoutError: what TLS or the proxy need is not to be had.
        """
        given = self._certificate()  # before the lock is taken: a plugin takes its time
        with self._lock:
            dial = self._current(given)
        while (left := min(patience, seconds_left())) > 0:
            if self._free.acquire(timeout=min(left, _SLICE)):
                with self._lock:
                    return self._idle.pop() if self._idle else Connection(dial)
            patience -= _SLICE
        return None

    def give_back(self, connection: Connection) -> None:
        """Keep a connection for the next request if it is fit for one, and else close it."""
        with self._lock:
            if connection.reusable and connection.dial is self._dial and not self._closed:
                self._idle.append(connection)
            else:
                connection.close()
        self._free.release()

    def check_soon(self) -> None:
        """Look at authorities and client certificate again with the next request."""
        with self._lock:
            self._checked_at = float("-inf")

    def renew(self) -> bool:
        """Look at authorities and client certificate again; whether the next request is made with others.

        Raises:
            ConfigError, TimeoutError: a plugin did not hand out its certificate.
        """
        given = self._certificate()
        self.check_soon()
        with self._lock:
            return self._secure and tls.fingerprint(self._config, given) != self._fingerprint

    def close(self) -> None:
        """Close the idle connections, and the others when they are given back."""
        with self._lock:
            self._closed = True
            self._close_idle()

    def _close_idle(self) -> None:
        while self._idle:
            self._idle.pop().close()

    def _certificate(self) -> tls.Pair | None:
        return self._config.credentials.certificate() if self._secure else None

    def _current(self, given: tls.Pair | None) -> _Dial:
        """How to connect; anew when authorities or client certificate have changed."""
        now = self._clock.monotonic()
        if self._dial and given == self._given and now - self._checked_at < _CERTIFICATE_PERIOD:
            return self._dial
        self._checked_at, self._given = now, given
        current = tls.fingerprint(self._config, given) if self._secure else ()
        if self._dial is None or current != self._fingerprint:
            try:
                self._dial, self._fingerprint = self._build(given), current
                self._close_idle()
            except ConfigError as error:
                if self._dial is None:
                    raise
                # Half of something new has been written: the old serves until the rest is there.
                logger.warning(
                    "what TLS needs has changed and cannot be used yet: keeping the old", err=error
                )
        return self._dial

    def _build(self, given: tls.Pair | None) -> _Dial:
        config = self._config
        configuration = official("client").Configuration(host=config.server)
        configuration.proxy, configuration.no_proxy = proxies.choose(config), ""
        configuration.verify_ssl = config.verify
        options: dict[str, Any] = {"timeout": CONNECT_TIMEOUT, "socket_options": _SOCKET_OPTIONS}
        # The context says all about trust; what comes beside it would be trusted in addition.
        options |= dict.fromkeys(("ca_certs", "ca_cert_data", "cert_file", "key_file"))
        if self._secure:
            options["ssl_context"] = tls.build_context(config, given)
            options["server_hostname"] = config.tls_server_name or None
        way = self._rest.RESTClientObject(configuration).pool_manager.connection_from_url(
            config.server, options
        )
        tunnel = way.proxy and self._secure
        if way.proxy and not tunnel:
            self.prefix = config.server

        def dial() -> socket.socket:
            made = way._new_conn()
            try:
                if tunnel:
                    way._prepare_proxy(made)
                else:
                    made.connect()
                way._validate_conn(made)
            except BaseException:
                made.close()
                raise
            return cast(socket.socket, made.sock)

        return dial
