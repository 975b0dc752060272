"""The client in a pod, where it connects without the `kubernetes` package."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
import trustme
from hack.bench.in_pod import pod_environment
from tests.integration.runtime.client.tls_server import SERVER_CA, pem, respond, server_context
from tests.support.paths import REPOSITORY
from tests.support.proxy import relay
from tests.support.scripted_server import Received, Reply, ScriptedServer, status

from captf_runtime.client import Client, ConnectionFailed, load_config
from captf_runtime.objects import SECRET
from captf_runtime.testing.clock import VirtualClock

PROGRAM = """
import sys
import captf_runtime.operator.cli
from captf_runtime import Client, Operator
with Client.from_config() as client:
    Operator("a").manager(client)
    assert client.raw("GET", "/version").status == 200
print([name for name in ("kubernetes", "requests", "pydantic", "yaml") if name in sys.modules])
"""


def pod_client(server: ScriptedServer, account: Path, clock: VirtualClock) -> Client:
    variables = pod_environment(account, server.url, pem(SERVER_CA), "first")
    return Client(load_config(environ=variables, service_account=account, clock=clock), clock=clock)


def test_operator_does_not_import_the_kubernetes_package(tmp_path: Path) -> None:
    (tmp_path / "program.py").write_text(PROGRAM)
    with ScriptedServer(respond, server_context("127.0.0.1")) as server:
        variables = pod_environment(tmp_path, server.url, pem(SERVER_CA), "token")
        variables["PYTHONPATH"] = f"{REPOSITORY}:{REPOSITORY / 'src'}"
        command = [sys.executable, "-m", "hack.bench.in_pod", "program"]
        assert subprocess.check_output(command, cwd=tmp_path, env=variables, text=True) == "[]\n"


def test_rotated_token_is_used_within_a_minute_or_after_a_401(tmp_path: Path) -> None:
    def reject_second_token(request: Received, reply: Reply) -> None:
        if request.headers["authorization"] == "Bearer second":
            (tmp_path / "token").write_text("third")
            reply.send(401, status(401, "Unauthorized"))
        else:
            respond(request, reply)

    clock = VirtualClock()
    with (
        ScriptedServer(reject_second_token, server_context("127.0.0.1")) as server,
        pod_client(server, tmp_path, clock) as client,
    ):
        client.get(SECRET, "a", "t")
        (tmp_path / "token").write_text("second")
        clock.advance(60)
        client.get(SECRET, "a", "t")
    tokens = [request.headers["authorization"] for request in server.requests]
    assert tokens == ["Bearer first", "Bearer second", "Bearer third"]


def test_only_the_current_ca_of_the_pod_is_trusted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = VirtualClock()
    with (
        ScriptedServer(respond, server_context("127.0.0.1")) as server,
        pod_client(server, tmp_path, clock) as client,
        SERVER_CA.cert_pem.tempfile() as system_store,
    ):
        monkeypatch.setenv("SSL_CERT_FILE", system_store)
        assert client.raw("GET", "/version").status == 200
        (tmp_path / "ca.crt").write_text(f"# rotated\n{pem(trustme.CA())}")
        clock.advance(60)
        with pytest.raises(ConnectionFailed, match="certificate verify failed"):
            client.raw("GET", "/version")


@pytest.mark.parametrize(("no_proxy", "tunnels"), [("192.0.2.0/24", 1), ("127.0.0.0/8", 0)])
def test_proxy_variables_apply(
    no_proxy: str, tunnels: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def tunnel(request: Received, reply: Reply) -> None:
        reply.head()
        relay(reply._connection, int(request.target.partition(":")[2]))

    monkeypatch.setattr("captf_runtime.client.proxies._is_local", lambda _: False)
    with ScriptedServer(respond, server_context("127.0.0.1")) as server, ScriptedServer(tunnel) as proxy:
        monkeypatch.setenv("https_proxy", proxy.url)
        monkeypatch.setenv("no_proxy", no_proxy)
        with pod_client(server, tmp_path, VirtualClock()) as client:
            assert client.raw("GET", "/version").status == 200
        assert [request.method for request in proxy.requests] == ["CONNECT"] * tunnels
