"""The registry clients of the manager and of `captf module build` send a proxy's password only to the proxy."""

from __future__ import annotations

import traceback
from collections.abc import Callable
from contextlib import closing
from unittest.mock import Mock

import pytest
from tests.support.proxy import proxy_to, with_login
from tests.support.scripted_server import Received, Reply, ScriptedServer

from captf_controllers.authoring import AuthoringError
from captf_controllers.authoring.oci.repository import Repository
from captf_controllers.images.registry import Registry
from captf_runtime.clock import Clock


def read_as_manager(host: str) -> None:
    Registry(host, Mock(), Mock(Clock))._get(f"http://{host}/v2/a/manifests/v1")


def read_as_build(host: str) -> None:
    with closing(Repository(f"{host}/a:v1", "pull", Mock())) as repository:
        repository.manifest("v1")


@pytest.mark.parametrize("read", [read_as_manager, read_as_build])
@pytest.mark.parametrize(
    "storage_host", ["127.0.0.1", "localhost"], ids=["proxied storage", "direct storage"]
)
def test_password_reaches_neither_the_registry_nor_the_target_of_its_redirect(
    monkeypatch: pytest.MonkeyPatch, read: Callable[[str], None], storage_host: str
) -> None:
    def respond(request: Received, reply: Reply) -> None:
        storage = f"{server.url.replace('127.0.0.1', storage_host)}/storage"
        reply.send(
            200 if request.path == "/storage" else 307, headers={"Location": storage, "Connection": "close"}
        )

    with ScriptedServer(respond) as server, proxy_to(server) as proxy:
        monkeypatch.setenv("http_proxy", with_login(proxy.url))
        monkeypatch.setenv("no_proxy", "localhost")
        read(server.url.removeprefix("http://"))
    assert [request.path for request in server.requests] == ["/v2/a/manifests/v1", "/storage"]
    assert proxy.requests[0].path == "/v2/a/manifests/v1"
    assert [request for request in server.requests if "proxy-authorization" in request.headers] == []


def test_build_does_not_quote_an_invalid_proxy_url(monkeypatch: pytest.MonkeyPatch) -> None:
    with ScriptedServer(lambda _, reply: reply.send(200)) as server:
        address = server.url.removeprefix("http://")
        monkeypatch.setenv("http_proxy", f"http://me:hunter2/x@{address}")
        monkeypatch.setenv("no_proxy", "")
        with pytest.raises(AuthoringError, match="percent-encode") as raised:
            read_as_build(address)
    assert "hunter2" not in "".join(traceback.format_exception(raised.value))
