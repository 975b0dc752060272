"""An HTTP proxy that requires a password, and leads only to one server of the test."""

from __future__ import annotations

import select
import socket
from base64 import b64encode
from contextlib import suppress
from urllib.parse import quote, urlsplit

from tests.support.scripted_server import Received, Reply, ScriptedServer

USER = "build"
PASSWORD = "hunter2@/:пароль"
AUTHORIZATION = f"Basic {b64encode(f'{USER}:{PASSWORD}'.encode()).decode()}"


def relay(near: socket.socket, port: int, first: bytes = b"") -> None:
    """Send `first` to a port on loopback, and then copy data in both directions until one side closes."""
    with socket.create_connection(("127.0.0.1", port)) as far, suppress(OSError):
        far.sendall(first)
        while data := (ready := select.select([near, far], [], [], 120)[0][0]).recv(1 << 16):
            (far if ready is near else near).sendall(data)


def proxy_to(server: ScriptedServer) -> ScriptedServer:
    """Return a proxy that tunnels or forwards each request to `server`, whichever host the request names."""

    def handle(request: Received, reply: Reply) -> None:
        headers = dict(request.headers)
        port = int(urlsplit(server.url).port or 0)
        if headers.pop("proxy-authorization", None) != AUTHORIZATION:
            reply.send(407)
        elif request.method == "CONNECT":
            reply.head()
            relay(reply._connection, port)
        else:
            headers["connection"] = "close"
            lines = [f"{request.method} {request.path} HTTP/1.1", *map(": ".join, headers.items()), "", ""]
            relay(reply._connection, port, "\r\n".join(lines).encode() + request.body)
        reply.cut()

    return ScriptedServer(handle)


def with_login(url: str, password: str = PASSWORD) -> str:
    """Return the URL of a proxy with the user and a percent-encoded password."""
    return url.replace("://", f"://{USER}:{quote(password, safe='')}@")
