"""A proxy on loopback that counts the requests and bytes between a program and the API server."""

from __future__ import annotations

import asyncio
import base64
import ssl
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

import trustme
import yaml

from captf_runtime.testing.real_control_plane import RealControlPlane

_CHUNK_BYTES = 256 * 1024


@dataclass
class _Connection:
    """HTTP/1.1 alternates between a request and its response, so data after a response starts the next request."""

    request: str = ""
    has_response: bool = True


class Relay:
    """Counts HTTP requests, and their bytes in both directions without TLS, by verb and resource.

    Attributes:
        kubeconfig: a file with which a program connects through this relay.
        last_request: the time of the last request, in seconds of `time.monotonic`.
    """

    def __init__(self, plane: RealControlPlane, kubeconfig: Path) -> None:
        self.kubeconfig = kubeconfig
        self.last_request = 0.0
        self._plane = plane
        self._lock = threading.Lock()
        self._requests: Counter[str] = Counter()
        self._bytes: Counter[str] = Counter()

    def totals(self) -> tuple[Counter[str], Counter[str]]:
        """Return the requests and the bytes so far."""
        with self._lock:
            return self._requests.copy(), self._bytes.copy()

    async def serve(self, client_in: asyncio.StreamReader, client_out: asyncio.StreamWriter) -> None:
        """Forward one connection until either side closes it."""
        port = urlsplit(self._plane.url).port
        server_in, server_out = await asyncio.open_connection(
            "127.0.0.1", port, ssl=self._plane.ssl_context()
        )
        connection = _Connection()
        await asyncio.gather(
            self._forward(client_in, server_out, connection, is_request=True),
            self._forward(server_in, client_out, connection, is_request=False),
        )

    async def _forward(
        self,
        source: asyncio.StreamReader,
        sink: asyncio.StreamWriter,
        connection: _Connection,
        *,
        is_request: bool,
    ) -> None:
        with suppress(OSError):
            while data := await source.read(_CHUNK_BYTES):
                with self._lock:
                    if is_request and connection.has_response:
                        connection.request = _describe(data)
                        self._requests[connection.request] += 1
                        self.last_request = time.monotonic()
                    connection.has_response = not is_request
                    self._bytes[connection.request] += len(data)
                sink.write(data)
                await sink.drain()
        sink.close()


def _describe(request: bytes) -> str:
    """Return the verb and the resource of a request, such as `watch secrets`."""
    method, target = request.decode("latin-1").split(" ", 2)[:2]
    url = urlsplit(target)
    parts = url.path.strip("/").split("/")
    parts = parts[2:] if parts[0] == "api" else parts[3:]
    if len(parts) > 2 and parts[0] == "namespaces":
        parts = parts[2:]
    if not parts:
        return "discovery"
    if method == "GET" and len(parts) == 1:
        method = "watch" if "watch=" in url.query else "list"
    return f"{method.lower()} {parts[0]}"


@contextmanager
def running_relay(plane: RealControlPlane, original: Path, kubeconfig: Path) -> Iterator[Relay]:
    """Run a relay, and write a copy of the kubeconfig `original` that uses it to `kubeconfig`."""
    relay = Relay(plane, kubeconfig)
    authority = trustme.CA()
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    loop = asyncio.new_event_loop()
    loop.set_exception_handler(lambda *_: None)  # The watches are still open when the loop stops.
    server = loop.run_until_complete(asyncio.start_server(relay.serve, "127.0.0.1", 0, ssl=context))

    config = yaml.safe_load(original.read_text())
    config["clusters"][0]["cluster"] = {
        "server": f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}",
        "certificate-authority-data": base64.b64encode(authority.cert_pem.bytes()).decode(),
    }
    kubeconfig.touch(mode=0o600)
    kubeconfig.write_text(yaml.safe_dump(config))

    thread = threading.Thread(target=loop.run_forever, name="relay", daemon=True)
    thread.start()
    try:
        yield relay
    finally:
        loop.call_soon_threadsafe(server.close)
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
