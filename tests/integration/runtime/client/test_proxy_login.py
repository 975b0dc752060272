"""The client sends a proxy's password to the proxy, and neither to the API server nor into an error."""

from __future__ import annotations

import socket
import ssl
import traceback
from concurrent.futures import ThreadPoolExecutor

import pytest
import trustme
from tests.support.proxy import PASSWORD, USER, proxy_to, relay, with_login
from tests.support.scripted_server import Received, Reply, ScriptedServer

from captf_runtime.client import Client, ClientConfig, ConnectionFailed
from captf_runtime.testing.clock import VirtualClock

HOST = "api.example.test"
CA = trustme.CA()
SECRET = "hunter2"


def respond(_: Received, reply: Reply) -> None:
    reply.send(200, headers={"Connection": "close"})


def api_server(scheme: str) -> ScriptedServer:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    CA.issue_cert(HOST).configure_cert(context)
    return ScriptedServer(respond, context if scheme == "https" else None)


def get_version(scheme: str, proxy_url: str) -> int:
    config = ClientConfig(f"{scheme}://{HOST}", ca_data=CA.cert_pem.bytes().decode(), proxy_url=proxy_url)
    assert SECRET not in repr(config)
    with Client(config, clock=VirtualClock()) as client:
        return client.raw("GET", "/version").status


@pytest.mark.parametrize("scheme", ["https", "http"])
@pytest.mark.parametrize("source", ["proxy-url", "environment", "environment without a scheme"])
def test_password_is_sent_only_to_the_proxy(
    monkeypatch: pytest.MonkeyPatch, scheme: str, source: str
) -> None:
    monkeypatch.setenv("no_proxy", "")
    with api_server(scheme) as server, proxy_to(server) as proxy:
        url = with_login(proxy.url)
        if source != "proxy-url":
            monkeypatch.setenv(
                f"{scheme}_proxy", url if source == "environment" else url.removeprefix("http://")
            )
        assert get_version(scheme, url if source == "proxy-url" else "") == 200
    [request] = server.requests
    assert "proxy-authorization" not in request.headers


def test_socks_proxy_gets_the_password_in_its_handshake() -> None:
    def accept_login(listener: socket.socket, port: int) -> tuple[str, str]:
        """Relay one SOCKS5 connection with a login (RFC 1929), and return the user and the password."""
        listener.settimeout(120)
        with listener.accept()[0] as near, near.makefile("rb") as reader:
            reader.read(reader.read(2)[1])
            near.sendall(b"\5\2")
            user = reader.read(reader.read(2)[1])
            password = reader.read(reader.read(1)[0])
            near.sendall(b"\1\0")
            reader.read(reader.read(5)[4] + 2)
            near.sendall(b"\5\0\0\1" + bytes(6))
            relay(near, port)
        return user.decode(), password.decode()

    with (
        api_server("http") as server,
        socket.create_server(("127.0.0.1", 0)) as listener,
        ThreadPoolExecutor() as threads,
    ):
        login = threads.submit(accept_login, listener, int(server.url.rpartition(":")[2]))
        assert get_version("http", with_login(f"socks5://127.0.0.1:{listener.getsockname()[1]}")) == 200
        assert login.result() == (USER, PASSWORD)
    assert "proxy-authorization" not in server.requests[0].headers


@pytest.mark.parametrize(
    ("url", "message"),
    [
        (f"http://me:{SECRET}@ADDRESS", "through the proxy .*407"),
        (f"http://me:{SECRET}/x@ADDRESS", "percent-encode"),
        (f"http://me:{SECRET}#x@ADDRESS", "percent-encode"),
        (f"http://127.0.0.1:0/{SECRET}@ADDRESS", "percent-encode"),
        (f"http://me:{SECRET}@127.0.0.1:port", "URL of the proxy is invalid"),
        (f"me:{SECRET}://x@ADDRESS", "URL of the proxy is invalid"),
        (f"ftp://me:{SECRET}@ADDRESS", "unsupported scheme ftp"),
    ],
)
def test_error_does_not_show_the_password(url: str, message: str) -> None:
    with api_server("https") as server, proxy_to(server) as proxy:
        url = url.replace("ADDRESS", proxy.url.removeprefix("http://"))
        with pytest.raises(ConnectionFailed, match=message) as raised:
            get_version("https", url)
    assert SECRET not in "".join(traceback.format_exception(raised.value))
