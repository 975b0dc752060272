"""The sidecar's HTTP server.

It listens on loopback and handles one request at a time. That orders the writes, and bounds the memory that a module
can make the sidecar use.
"""

from __future__ import annotations

import hmac
import json
import secrets
import signal
import sys
import time
import uuid
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import TCPServer
from typing import Any, NamedTuple

from captf_controllers.runner.log import Log
from captf_controllers.runner.protocol.request import Request
from captf_controllers.runner.service_account import ApiError
from captf_controllers.runner.sidecar.api_client import ServiceAccount
from captf_controllers.runner.sidecar.client import HOST, MAX_FORGOTTEN_BYTES, RETRY_HEADER, VARIABLE, Sidecar
from captf_controllers.runner.sidecar.records import REPORTS, Records
from captf_controllers.runner.sidecar.state_lock import StateLock, StateLockedError
from captf_controllers.runner.sidecar.state_secrets import StateSecrets
from captf_controllers.runner.sidecar.state_store import StateStore
from captf_controllers.runner.state.restoration import MAX_STORED_BYTES

#: The longest time for retries during one request. Terraform sets no timeout of its own.
_MAX_RETRY_SECONDS = 60
_SMALL_BYTES = 16 << 10
_PROGRESS_BYTES = 128 << 10
#: One Secret, in base64.
_REPORT_BYTES = 1400 << 10


class Endpoint(NamedTuple):
    """A function from the request body to the response, which is bytes or a JSON value, and the body's size limit."""

    handle: Callable[[bytes], object]
    max_bytes: int = 0


Endpoints = dict[tuple[str, str], Endpoint]


@dataclass(frozen=True, eq=False, repr=False)
class _Service:
    """The values that all requests share."""

    account: ServiceAccount
    endpoints: Endpoints
    authorization: str
    log: Log
    #: For each method, why its latest request for the state failed. Terraform reports only the status code.
    state_errors: dict[str, str]


def serve(settings: Request, environ: Mapping[str, str], log: Log) -> int:
    """Serve one Job until SIGTERM, which the kubelet sends only after the module's container has exited."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    try:
        sidecar = Sidecar.of(environ)
    except ApiError:
        sidecar = Sidecar(0, secrets.token_hex(16), str(uuid.uuid4()))
    try:
        server = _Server((HOST, sidecar.port), partial(_Handler, _service(settings, environ, sidecar, log)))
        Sidecar(server.server_address[1], sidecar.password, sidecar.lock_id).publish(Path(environ[VARIABLE]))
    except (ApiError, OSError) as error:
        log.error("the sidecar cannot start", reason=str(error))
        return 1
    with suppress(SystemExit), server:  # The handler of SIGTERM raises it.
        server.serve_forever(poll_interval=3600)
    return 0


def _service(settings: Request, environ: Mapping[str, str], sidecar: Sidecar, log: Log) -> _Service:
    account = ServiceAccount.of(environ)
    records = Records(account, settings, environ)
    state_secrets = StateSecrets.of(account, settings)
    lock = StateLock(state_secrets, environ, sidecar.lock_id)
    store = StateStore(state_secrets, lock, settings)
    state_errors: dict[str, str] = {}
    endpoints = {
        ("GET", "/origin"): Endpoint(lambda _: {"copy": records.is_copy()}),
        ("GET", "/progress"): Endpoint(lambda _: records.read_progress()),
        ("PUT", "/progress"): Endpoint(records.write_progress, _PROGRESS_BYTES),
        ("PUT", "/forgotten"): Endpoint(records.add_forgotten, MAX_FORGOTTEN_BYTES),
        ("POST", "/events"): Endpoint(records.post_event, _SMALL_BYTES),
        ("GET", "/reports/plan"): Endpoint(lambda _: records.read_report("plan")),
        ("POST", "/state/open"): Endpoint(lambda _: store.open()),
        ("GET", "/state/lineage"): Endpoint(lambda _: store.lineage()),
        ("GET", "/state/copy"): Endpoint(lambda _: store.copy()),
        ("GET", "/state/errors"): Endpoint(lambda _: state_errors),
        ("POST", "/state/crashed"): Endpoint(store.write_after_crash, MAX_STORED_BYTES),
        # The protocol of Terraform's `http` backend.
        ("GET", "/state"): Endpoint(lambda _: store.read()),
        ("POST", "/state"): Endpoint(store.write, MAX_STORED_BYTES),
        ("LOCK", "/state"): Endpoint(lock.acquire, _SMALL_BYTES),
        ("UNLOCK", "/state"): Endpoint(lambda _: lock.release(lock.id), _SMALL_BYTES),
    }
    for report in REPORTS:
        endpoints["PUT", f"/reports/{report}"] = Endpoint(
            partial(records.write_report, report), _REPORT_BYTES
        )
    return _Service(account, endpoints, sidecar.authorization, log, state_errors)


class _Server(TCPServer):
    allow_reuse_address = True
    request_queue_size = 64

    def finish_request(self, request: Any, client_address: Any) -> None:
        """Handle one request with SIGTERM deferred. An exit between two chunks could leave the state unreadable."""
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
        try:
            super().finish_request(request, client_address)
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})


class _Handler(BaseHTTPRequestHandler):
    timeout = 30

    def __init__(self, service: _Service, *request: object) -> None:
        self._service = service
        super().__init__(*request)  # type: ignore[arg-type]

    def _respond(self) -> None:
        status, path = int(HTTPStatus.OK), self.path.partition("?")[0]
        try:
            response = self._dispatch(path)
        except StateLockedError as error:
            status, response = error.status, {**error.info, "message": str(error)}
        except ApiError as error:
            status, response = error.status or HTTPStatus.SERVICE_UNAVAILABLE, {"message": str(error)}
            if status != HTTPStatus.NOT_FOUND:
                self._service.log.warning(
                    "a request failed", method=self.command, path=path[:64], reason=str(error)
                )
        content = response if isinstance(response, bytes) else json.dumps(response or {}).encode()
        with suppress(OSError):  # The client has stopped waiting.
            self.send_response(status)
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            self.wfile.write(content)

    do_GET = do_POST = do_PUT = do_LOCK = do_UNLOCK = _respond

    def _dispatch(self, path: str) -> object:
        if not hmac.compare_digest(
            self.headers.get("Authorization", "").encode(), self._service.authorization.encode()
        ):
            raise ApiError("the password is wrong", HTTPStatus.UNAUTHORIZED)
        if (endpoint := self._service.endpoints.get((self.command, path))) is None:
            # Not 404, which Terraform would take for an empty state.
            raise ApiError("the sidecar has no such endpoint", HTTPStatus.BAD_REQUEST)
        length = self.headers.get("Content-Length", "0")
        if not length.isdecimal() or len(length) > 12 or int(length) > endpoint.max_bytes:
            text = f"the request exceeds the limit of {endpoint.max_bytes} bytes"
            raise ApiError(text, HTTPStatus.REQUEST_ENTITY_TOO_LARGE)
        if len(body := self.rfile.read(int(length))) != int(length):
            raise ApiError("the request is incomplete", HTTPStatus.BAD_REQUEST)
        requested = self.headers.get(RETRY_HEADER, "")
        seconds = min(float(requested), _MAX_RETRY_SECONDS) if requested.isdecimal() else _MAX_RETRY_SECONDS
        self._service.account.retry_until = time.monotonic() + seconds
        errors = self._service.state_errors if path == "/state" else {}
        errors.pop(self.command, None)
        try:
            return endpoint.handle(body)
        except ApiError as error:
            if error.status != HTTPStatus.LOCKED:  # Terraform describes a foreign lock itself.
                errors[self.command] = str(error)
            raise

    def log_message(self, *_: object) -> None:
        """Keep the access log off."""
