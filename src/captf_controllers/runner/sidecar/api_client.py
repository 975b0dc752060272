"""Sends requests to the API server as the pod's ServiceAccount.

All requests have one retry policy, which ends at `ServiceAccount.retry_until`:

- A throttled request, which has status 429 or a `Retry-After` header, is repeated after the requested delay.
- A server error or a failed connection is retried twice. A longer outage is reported, because the caller knows best
  whether to wait for its end.
- Until the first connection has succeeded, a failed one is retried for a minute. A mesh proxy or a network policy agent
  may set up the network of a new pod some seconds after its containers have started.

Repeating a write whose response was lost is safe. It fails with a conflict, or writes the same content again.

Consecutive requests share a connection, because a TLS handshake costs more than a request.
"""

from __future__ import annotations

import http.client
import json
import select
import ssl
import time
from collections.abc import Mapping
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Any
from urllib.parse import quote

from captf_controllers import __version__
from captf_controllers.json_paths import json_object, list_at, text_at
from captf_controllers.runner.executable import NAME
from captf_controllers.runner.rejections import without_secret_data
from captf_controllers.runner.service_account import ApiError, service_account_directory
from captf_controllers.text import elide_middle, printable

_ERROR_DELAYS = (0.25, 1.0)
_NETWORK_START_SECONDS = 60.0
_NETWORK_START_DELAY = 0.5
#: A connection that was idle for longer is replaced, because a proxy or a NAT may have dropped it silently.
_MAX_IDLE_SECONDS = 5.0
_MAX_STATUS_BYTES = 8 << 20
_MAX_CAUSE_BYTES = 256
_HEADERS = {
    "Accept": "application/json",
    "Content-Type": "application/json",
    "User-Agent": f"{NAME}/{__version__}",
}


class _UnreachableError(ApiError):
    """No connection to the API server could be opened."""


def path_of(api: str, namespace: str, *resource: str) -> str:
    """Return the URL path of a namespaced collection, or of one object in it."""
    return "/".join([api, "namespaces", *(quote(part, safe="") for part in (namespace, *resource))])


@dataclass(eq=False, repr=False)
class ServiceAccount:
    """The address of the API server and the pod's credentials. Create it with `of`."""

    host: str
    port: int
    folder: Path
    tls: ssl.SSLContext
    #: No retry starts after this monotonic time. The sidecar sets it for each request that it serves.
    retry_until: float = 0.0
    _first_request_at: float | None = None
    _has_connected: bool = False
    _connection: http.client.HTTPSConnection | None = None
    _last_response_at: float = 0.0

    @classmethod
    def of(cls, environ: Mapping[str, str]) -> ServiceAccount:
        """Load the in-cluster configuration.

        Raises:
            ApiError: the address or the CA certificate of the API server is missing.
        """
        host, port = environ.get("KUBERNETES_SERVICE_HOST", ""), environ.get("KUBERNETES_SERVICE_PORT", "")
        if not host or not port.isdecimal():
            raise ApiError("KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT are not set")
        folder = service_account_directory(environ)
        try:
            tls = ssl.create_default_context(cafile=str(folder / "ca.crt"))
        except OSError as error:
            reason = error.strerror or "it contains no certificate"
            raise ApiError(f"the service account's ca.crt cannot be used: {reason}") from None
        tls.verify_flags &= ~ssl.VERIFY_X509_STRICT  # The CAs of older clusters have no key identifier.
        tls.minimum_version = ssl.TLSVersion.TLSv1_2
        return cls(host, int(port), folder, tls)

    def request(
        self, method: str, path: str, body: object = None, *, about: str, timeout: float
    ) -> dict[str, Any]:
        """Send a request, with retries, and return the JSON response. Raise `ApiError` if it fails.

        Args:
            about: the name of the requested object in the message of an `ApiError`.
            timeout: the seconds to wait for the response to start, and for each later read.
        """
        if self._first_request_at is None:
            self._first_request_at = time.monotonic()
        network_due = self._first_request_at + _NETWORK_START_SECONDS
        error_delays = iter(_ERROR_DELAYS)
        while True:
            try:
                return self._attempt(method, path, body, about, timeout)
            except ApiError as error:
                delay = error.retry_after
                may_be_late = not self._has_connected and time.monotonic() < network_due
                if may_be_late and isinstance(error, _UnreachableError):
                    delay = _NETWORK_START_DELAY
                if not delay and (error.status == 0 or error.status >= HTTPStatus.INTERNAL_SERVER_ERROR):
                    delay = next(error_delays, 0.0)
                if not delay or time.monotonic() + delay > self.retry_until:
                    raise
            time.sleep(delay)

    def close(self) -> None:
        """Close the connection. The next request opens a new one."""
        if self._connection:
            self._connection.close()
        self._connection = None

    def _attempt(self, method: str, path: str, body: object, about: str, timeout: float) -> dict[str, Any]:
        done = {"GET": "listed" if "?" in path else "read", "DELETE": "deleted"}.get(method, "written")
        failure = f"{about} could not be {done}"
        deadline = time.monotonic() + timeout
        try:
            # The token is read for every request: the kubelet renews it during a long run.
            token = (self.folder / "token").read_text(encoding="ascii").strip()
            headers = {"Authorization": f"Bearer {token}", **_HEADERS}
            connection = self._reusable_connection() or self._connect(failure, timeout)
            connection.sock.settimeout(timeout)
            connection.request(method, path, None if body is None else json.dumps(body).encode(), headers)
            connection.sock.settimeout(max(deadline - time.monotonic(), 0.01))
            with connection.getresponse() as response:
                status = response.status
                succeeded = 200 <= status < 300
                content = response.read(None if succeeded else _MAX_STATUS_BYTES)
                retry_after = response.getheader("Retry-After", "")
            self._last_response_at = time.monotonic()
            if succeeded:
                return dict(json.loads(content))
            cause = _cause(status, content, secret="/secrets" in path)
        except (OSError, http.client.HTTPException, ValueError, TypeError) as error:
            self.close()
            raise ApiError(f"{failure}: {type(error).__name__}") from None
        if status != HTTPStatus.NOT_FOUND or len(content) == _MAX_STATUS_BYTES:
            self.close()  # With a new connection, a retry can reach another API server.
        text = f"{failure}: {cause}"
        if retry_after or status == HTTPStatus.TOO_MANY_REQUESTS:
            raise ApiError(text, status, max(float(retry_after), 1.0) if retry_after.isdecimal() else 1.0)
        raise ApiError(text, status)

    def _reusable_connection(self) -> http.client.HTTPSConnection | None:
        """Return the connection of the previous request, unless it is old or the server has closed it."""
        connection = self._connection
        is_recent = time.monotonic() - self._last_response_at < _MAX_IDLE_SECONDS
        # An idle socket is readable only if it is closed.
        if (
            connection
            and connection.sock
            and is_recent
            and not select.select([connection.sock], [], [], 0)[0]
        ):
            return connection
        self.close()
        return None

    def _connect(self, failure: str, timeout: float) -> http.client.HTTPSConnection:
        """Open a connection, or raise an `ApiError` whose message starts with `failure`."""
        connection = http.client.HTTPSConnection(self.host, self.port, timeout=timeout, context=self.tls)
        address = f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"
        try:
            connection.connect()
        except OSError as error:
            connection.close()
            cause = type(error).__name__
            # A proxy that cannot forward a connection accepts it, and closes it during the handshake.
            is_closed = isinstance(error, ssl.SSLEOFError | ssl.SSLZeroReturnError | ssl.SSLSyscallError)
            if isinstance(error, ssl.SSLError) and not is_closed:
                problem = f"the TLS handshake with the API server at {address} failed ({cause})"
                raise ApiError(f"{failure}: {problem}") from None
            problem = f"the API server at {address} cannot be reached ({cause})"
            advice = "If it is running, check that no NetworkPolicy blocks the Job"
            raise _UnreachableError(f"{failure}: {problem}. {advice}") from None
        self._has_connected = True
        self._connection = connection
        return connection


def _cause(status: int, content: bytes, *, secret: bool) -> str:
    """Describe an error response in one line."""
    document = json_object(content)
    message = text_at(document, "message")
    if secret:
        fields = (text_at(cause, "field") for cause in list_at(document, "details", "causes"))
        message = without_secret_data(message, fields, invalid=status == HTTPStatus.UNPROCESSABLE_ENTITY)
    line = printable(" ".join(elide_middle(message, _MAX_CAUSE_BYTES).split()))
    return f"{line} (status {status})" if line else f"the API server returned status {status}"
