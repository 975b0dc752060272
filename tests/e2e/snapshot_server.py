"""An HTTP server that stores uploaded files in memory, for the snapshots of docs/backup.md."""

from __future__ import annotations

import base64
from collections.abc import Iterator
from contextlib import contextmanager
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import NamedTuple

#: The page's placeholders are the credentials.
_AUTHORIZATION = f"Basic {base64.b64encode(b'NAME:PASSWORD').decode()}"


class SnapshotServer(NamedTuple):
    """`files` has the uploads by name, and `downloads` the name of each file that was read."""

    url: str
    files: dict[str, bytes]
    downloads: list[str]


@contextmanager
def serve_snapshots(address: str, port: int = 0) -> Iterator[SnapshotServer]:
    """Serve on an address of this machine that the nodes can reach."""
    files: dict[str, bytes] = {}
    downloads: list[str] = []

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_PUT(self) -> None:
            content = self.rfile.read(int(self.headers["Content-Length"]))
            if self._is_authorized():
                files[self.path[1:]] = content
                self._respond(HTTPStatus.CREATED)

        def do_GET(self) -> None:
            if self._is_authorized():
                name = self.path[1:]
                downloads.append(name)
                self._respond(HTTPStatus.OK if name in files else HTTPStatus.NOT_FOUND, files.get(name, b""))

        def _is_authorized(self) -> bool:
            if self.headers["Authorization"] != _AUTHORIZATION:
                self._respond(HTTPStatus.UNAUTHORIZED)
                return False
            return True

        def _respond(self, status: HTTPStatus, body: bytes = b"") -> None:
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    with ThreadingHTTPServer((address, port), Handler) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield SnapshotServer(f"http://{address}:{server.server_port}", files, downloads)
        finally:
            server.shutdown()
