"""The connections and the retry policy of the sidecar's requests to the API server, in virtual time."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from contextlib import closing, nullcontext
from pathlib import Path
from socketserver import TCPServer
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from hack.sidecar_api import api_access

from captf_controllers.runner.service_account import ApiError
from captf_controllers.runner.sidecar import api_client
from captf_controllers.runner.sidecar.api_client import ServiceAccount
from captf_runtime.testing.fake import FakeApiServer
from captf_runtime.testing.faults import Match, forbidden, internal_error, too_many_requests
from captf_runtime.testing.front.certificates import new_ca
from captf_runtime.testing.waiting import eventually


@pytest.fixture
def slept(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Return the delays between the attempts, which take no real time."""
    delays: list[float] = []
    clock = SimpleNamespace(sleep=delays.append, monotonic=lambda: sum(delays))
    monkeypatch.setattr(api_client, "time", clock)
    return delays


@pytest.fixture(params=["refused", "closed by a proxy"])
def blocked_port(request: pytest.FixtureRequest) -> Iterator[int]:
    """Yield a port that behaves like the API server's address in a pod without a network."""
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        if request.param == "refused":
            yield listener.getsockname()[1]
            return
    with TCPServer(("127.0.0.1", 0), lambda peer, *_: peer.recv(1 << 16)) as proxy:
        threading.Thread(target=proxy.serve_forever, args=(0.01,), daemon=True).start()
        yield proxy.server_address[1]
        proxy.shutdown()


def read_namespace(account: ServiceAccount) -> None:
    account.request("GET", "/api/v1/namespaces/default", about="the namespace", timeout=120)


@pytest.mark.parametrize(
    ("fault", "times", "delays", "fails"),
    [
        pytest.param(too_many_requests(7), 5, [7] * 5, False, id="throttled"),
        pytest.param(too_many_requests(25), 5, [25, 25], True, id="throttled beyond the deadline"),
        pytest.param(internal_error(), 2, [0.25, 1], False, id="brief error"),
        pytest.param(internal_error(), 3, [0.25, 1], True, id="outage"),
        pytest.param(forbidden(), 1, [], True, id="rejected"),
    ],
)
def test_request_is_retried(
    tmp_path: Path, slept: list[float], fault: Any, times: int, delays: list[float], fails: bool
) -> None:
    with FakeApiServer(tls=True) as server:
        server.faults.add(Match(), fault, times=times)
        account = ServiceAccount.of(api_access(server, tmp_path))
        account.retry_until = 60
        with closing(account), pytest.raises(ApiError) if fails else nullcontext():
            read_namespace(account)
    assert slept == delays


@pytest.mark.parametrize(
    ("between", "connections"),
    [
        ("nothing", 1),
        ("not found", 1),
        ("new token", 1),
        ("long pause", 2),
        ("closed by the server", 2),
        ("server error", 2),
    ],
)
def test_connection_is_reused_while_it_is_reliable(
    tmp_path: Path, slept: list[float], monkeypatch: pytest.MonkeyPatch, between: str, connections: int
) -> None:
    with (
        FakeApiServer(tls=True) as server,
        closing(ServiceAccount.of(api_access(server, tmp_path))) as account,
    ):
        handshakes = Mock(wraps=account.tls.wrap_socket)
        monkeypatch.setattr(account.tls, "wrap_socket", handshakes)
        read_namespace(account)
        if between == "long pause":
            slept.append(6)
        elif between == "new token":
            server.revoke(server.token())
            (tmp_path / "token").write_text(server.token())
        elif between == "closed by the server":
            server.drop_connections()
            eventually(lambda: server.open_connections == 0)
        elif between != "nothing":
            if between == "server error":
                server.faults.add(Match(), internal_error(), times=1)
            with pytest.raises(ApiError):
                account.request("GET", "/api/v1/namespaces/absent", about="the namespace", timeout=120)
        read_namespace(account)  # `retry_until` has passed, so an attempt on a closed connection would fail.
    assert handshakes.call_count == connections


def test_request_is_repeated_if_a_restart_closes_the_connection_after_its_check(
    tmp_path: Path, slept: list[float], monkeypatch: pytest.MonkeyPatch
) -> None:
    with (
        FakeApiServer(tls=True) as server,
        closing(ServiceAccount.of(api_access(server, tmp_path))) as account,
    ):

        def restart_after_check(*_: object) -> tuple[list[object], ...]:
            server.drop_connections()
            eventually(lambda: server.open_connections == 0)
            return [], [], []

        account.retry_until = 60
        read_namespace(account)
        monkeypatch.setattr(api_client, "select", SimpleNamespace(select=restart_after_check))
        read_namespace(account)
    assert slept == [0.25]


def test_first_request_waits_for_the_network_of_the_pod(
    tmp_path: Path, slept: list[float], blocked_port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    with FakeApiServer(tls=True) as server:
        account = ServiceAccount.of(api_access(server, tmp_path))
        account.retry_until = 1000
        open_port = account.port

        def sleep(seconds: float) -> None:
            slept.append(seconds)
            if sum(slept) >= 45:
                account.port = open_port

        account.port = blocked_port
        with monkeypatch.context() as patch:
            patch.setattr(api_client.time, "sleep", sleep)
            read_namespace(account)
        assert sum(slept) == 45

        slept.clear()
        account.close()
        account.port = blocked_port
        with pytest.raises(ApiError):
            read_namespace(account)
    assert slept == [0.25, 1], "a later outage is reported to the caller at once"


def test_network_policy_is_named_after_a_minute(
    tmp_path: Path, slept: list[float], blocked_port: int
) -> None:
    with FakeApiServer(tls=True) as server:
        account = ServiceAccount.of(api_access(server, tmp_path))
    account.port = blocked_port
    account.retry_until = 1000
    for total in (61.25, 62.5):  # The minute does not begin again for the next request.
        with pytest.raises(ApiError, match="check that no NetworkPolicy blocks the Job"):
            read_namespace(account)
        assert sum(slept) == total


def test_error_says_that_the_api_server_cannot_be_reached(tmp_path: Path) -> None:
    with FakeApiServer(tls=True) as server, socket.create_server(("127.0.0.1", 0)) as silent:
        port = silent.getsockname()[1]
        account = ServiceAccount.of(api_access(server, tmp_path) | {"KUBERNETES_SERVICE_PORT": str(port)})
        with pytest.raises(ApiError) as raised:
            account.request("GET", "/api/v1/namespaces/default", about="the namespace", timeout=0.05)
    assert str(raised.value) == (
        f"the namespace could not be read: the API server at 127.0.0.1:{port} cannot be reached (TimeoutError). "
        "If it is running, check that no NetworkPolicy blocks the Job"
    )


def test_error_blames_no_network_policy_for_an_untrusted_certificate(
    tmp_path: Path, slept: list[float]
) -> None:
    with FakeApiServer(tls=True) as server:
        variables = api_access(server, tmp_path)
        new_ca().cert_pem.write_to_path(tmp_path / "ca.crt")
        account = ServiceAccount.of(variables)
        account.retry_until = 60
        with pytest.raises(ApiError, match=r"the TLS handshake .* failed \(SSLCertVerificationError\)$"):
            read_namespace(account)
    assert slept == [0.25, 1]
