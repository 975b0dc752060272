"""Tests TLS in the client: CA verification, server names, proxies, client certificates and their rotation."""

from __future__ import annotations

import os
import socket
import ssl
import tempfile
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from tests.integration.runtime.client.tls_server import SERVER_CA, pem, respond, server_context
from tests.support.proxy import relay
from tests.support.scripted_server import Received, Reply, ScriptedServer

from captf_runtime.client import (
    Client,
    ClientCertificate,
    ClientConfig,
    ConnectionFailed,
    Stopped,
    TransportError,
)
from captf_runtime.client.credentials import PluginCredentials
from captf_runtime.objects import format_time
from captf_runtime.testing.clock import VirtualClock


def new_client(config: ClientConfig) -> Client:
    return Client(config, clock=VirtualClock())


def get_version_status(server: ScriptedServer, **config: Any) -> int:
    with new_client(ClientConfig(server.url, **{"ca_data": pem(SERVER_CA), **config})) as client:
        return client.raw("GET", "/version").status


def test_only_the_configured_ca_and_server_name_are_trusted() -> None:
    with ScriptedServer(respond, server_context("api.example.test")) as server:
        named = {"tls_server_name": "api.example.test"}
        assert get_version_status(server, **named) == 200
        for wrong, message in (
            ({"tls_server_name": ""}, "mismatch"),
            ({"ca_data": pem(trustme.CA())}, "certificate verify failed"),
            ({"ca_data": "nonsense"}, "authority"),
            ({"certificate": ClientCertificate(certificate_data=b"x", key_data=b"y")}, "client certificate"),
        ):
            with pytest.raises(ConnectionFailed, match=message):
                get_version_status(server, **named | wrong)
        with pytest.warns(Warning, match="Unverified"):
            assert get_version_status(server, verify=False) == 200


def test_ca_without_a_key_identifier_is_trusted() -> None:
    full = x509.load_pem_x509_certificate(SERVER_CA.cert_pem.bytes())
    key = serialization.load_pem_private_key(SERVER_CA.private_key_pem.bytes(), None)
    bare = (
        x509.CertificateBuilder(full.issuer, full.subject, key.public_key(), serial_number=1)
        .not_valid_before(full.not_valid_before_utc)
        .not_valid_after(full.not_valid_after_utc)
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .sign(key, hashes.SHA256())
    )
    with ScriptedServer(respond, server_context("127.0.0.1")) as server:
        assert (
            get_version_status(server, ca_data=bare.public_bytes(serialization.Encoding.PEM).decode()) == 200
        )


@pytest.mark.parametrize("secure", [False, True])
def test_requests_tunnel_through_an_http_or_https_proxy(
    secure: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    def tunnel(request: Received, reply: Reply) -> None:
        reply.head()
        relay(reply._connection, int(request.target.partition(":")[2]))

    context = server_context("127.0.0.1")
    with (
        ScriptedServer(respond, context) as server,
        ScriptedServer(tunnel, context if secure else None) as proxy,
        SERVER_CA.cert_pem.tempfile() as trusted,
    ):
        monkeypatch.setenv("SSL_CERT_FILE", trusted)
        with new_client(ClientConfig(server.url, ca_data=pem(SERVER_CA), proxy_url=proxy.url)) as client:
            assert [client.raw("PUT", "/", body=bytes(size)).status for size in (0, 100_000)] == [200, 200]
        assert [request.method for request in proxy.requests] == ["CONNECT"]


def socks_once(listener: socket.socket) -> bytes:
    """Relay one SOCKS5 connection (RFC 1928) to its port on localhost, and return the requested host name."""
    listener.settimeout(120)
    with listener, listener.accept()[0] as near, near.makefile("rb") as reader:
        reader.read(reader.read(2)[1])
        near.sendall(b"\5\0")
        name, port = reader.read(reader.read(5)[4]), int.from_bytes(reader.read(2))
        near.sendall(b"\5\0\0\1" + bytes(6))
        relay(near, port)
    return name


def test_socks_proxy_resolves_the_server_name() -> None:
    listener = socket.create_server(("127.0.0.1", 0))
    proxy = f"socks5://127.0.0.1:{listener.getsockname()[1]}"
    with ScriptedServer(respond, server_context("localhost")) as server, ThreadPoolExecutor() as threads:
        requested_host = threads.submit(socks_once, listener)
        url = server.url.replace("127.0.0.1", "localhost")
        with new_client(ClientConfig(url, ca_data=pem(SERVER_CA), proxy_url=proxy)) as client:
            assert client.raw("GET", "/version", headers={"Connection": "close"}).status == 200
        assert requested_host.result() == b"localhost"


def test_connection_error_names_the_unreachable_proxy() -> None:
    # A bound socket that does not listen refuses connections and keeps other processes off its port.
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{reserved.getsockname()[1]}"
        config = ClientConfig(f"https://{address}", proxy_url=f"socks5://{address}")
        with (
            new_client(config) as client,
            pytest.raises(ConnectionFailed, match=f"through the proxy {address}"),
        ):
            client.raw("GET", "/version")


def test_client_certificate_data_leaves_no_temporary_file(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    clients = trustme.CA()
    issued = clients.issue_cert("client")
    certificate = ClientCertificate(
        certificate_data=issued.cert_chain_pems[0].bytes(), key_data=issued.private_key_pem.bytes()
    )
    with ScriptedServer(respond, server_context("127.0.0.1", clients=clients)) as server:
        assert get_version_status(server, certificate=certificate) == 200
        assert list(tmp_path.iterdir()) == []
        monkeypatch.delattr(os, "memfd_create", raising=False)
        assert get_version_status(server, certificate=certificate) == 200
        assert list(tmp_path.iterdir()) == []


def write_pair(directory: Path, issued: trustme.LeafCert) -> ClientCertificate:
    issued.cert_chain_pems[0].write_to_path(directory / "crt")
    issued.private_key_pem.write_to_path(directory / "key")
    return ClientCertificate(directory / "crt", directory / "key")


def test_client_certificate_files_are_reloaded_when_they_change(tmp_path: Path) -> None:
    old, new = trustme.CA(), trustme.CA()
    certificate = write_pair(tmp_path, old.issue_cert("client"))
    clock = VirtualClock()
    context = server_context("127.0.0.1", clients=new)
    with ScriptedServer(respond, context) as server:
        config = ClientConfig(server.url, ca_data=pem(SERVER_CA), certificate=certificate)
        with Client(config, clock=clock) as client:
            with pytest.raises(TransportError, match=r"was lost|cannot connect"):
                client.raw("GET", "/version")
            write_pair(tmp_path, new.issue_cert("client"))
            clock.advance(60)
            assert client.raw("GET", "/version").status == 200
            # While the new key is invalid, the previous certificate stays in use.
            (tmp_path / "key").write_text("half")
            clock.advance(60)
            assert client.raw("GET", "/version").status == 200


def test_ca_file_is_reloaded_when_it_changes(tmp_path: Path) -> None:
    file = tmp_path / "ca.crt"
    file.write_text(pem(trustme.CA()))
    clock = VirtualClock()
    with ScriptedServer(respond, server_context("127.0.0.1")) as server:
        config = ClientConfig(server.url, ca_data=file.read_text(), ca_file=file)
        with Client(config, clock=clock) as client:
            with pytest.raises(ConnectionFailed, match="certificate"):
                client.raw("GET", "/version")
            # After a verification failure, the next request reloads the CA file.
            file.write_text(f"# Autorité\n{pem(SERVER_CA)}")
            assert client.raw("GET", "/version").status == 200
            # While the file is only partly written, the previous CA stays in use.
            for half in ("", pem(SERVER_CA)[:100]):
                file.write_text(half)
                clock.advance(60)
                assert client.raw("GET", "/version").status == 200
            # A CA that was removed from the file is no longer trusted after a minute.
            file.write_text(pem(trustme.CA()))
            clock.advance(60)
            with pytest.raises(ConnectionFailed, match="certificate"):
                client.raw("GET", "/version")


def test_renewed_plugin_certificate_is_used_immediately() -> None:
    old, new = trustme.CA(), trustme.CA()
    clock = VirtualClock()
    issued = iter([old.issue_cert("client"), new.issue_cert("client")])

    def plugin() -> dict[str, Any]:
        certificate = next(issued)
        return {
            "clientCertificateData": certificate.cert_chain_pems[0].bytes().decode(),
            "clientKeyData": certificate.private_key_pem.bytes().decode(),
            "expirationTimestamp": format_time(clock.now() + timedelta(seconds=20)),
        }

    with ScriptedServer(respond, server_context("127.0.0.1", clients=new)) as server:
        credentials = PluginCredentials(plugin, clock=clock)
        config = ClientConfig(server.url, credentials=credentials, ca_data=pem(SERVER_CA))
        with Client(config, clock=clock) as client:
            with pytest.raises(TransportError):
                client.raw("GET", "/version")
            clock.advance(18)  # The plugin runs again two seconds before its certificate expires.
            assert client.raw("GET", "/version").status == 200


def test_close_interrupts_a_stalled_tls_handshake() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
        config = ClientConfig(f"https://127.0.0.1:{listener.getsockname()[1]}", ca_data=pem(SERVER_CA))
        with Client(config) as client:
            running = pool.submit(client.raw, "GET", "/version")
            with listener.accept()[0] as connection:
                assert connection.recv(1)  # The handshake has started.
                client.close()
                with pytest.raises(Stopped):
                    running.result(120)


def test_401_reloads_the_client_certificate_and_retries_once(tmp_path: Path) -> None:
    old, new = trustme.CA(), trustme.CA()
    certificate = write_pair(tmp_path, old.issue_cert("client"))
    context = server_context("127.0.0.1", clients=old)
    new.configure_trust(context)

    def script(request: Received, reply: Reply) -> None:
        assert isinstance(reply._connection, ssl.SSLSocket)
        issuer = dict(entry[0] for entry in (reply._connection.getpeercert() or {})["issuer"])
        reply.send(200 if issuer["organizationalUnitName"] == trusted else 401)

    def unit(authority: trustme.CA) -> str:
        parsed = x509.load_pem_x509_certificate(authority.cert_pem.bytes())
        return str(parsed.subject.get_attributes_for_oid(x509.NameOID.ORGANIZATIONAL_UNIT_NAME)[0].value)

    trusted = unit(old)
    with ScriptedServer(script, context) as server:
        config = ClientConfig(server.url, ca_data=pem(SERVER_CA), certificate=certificate)
        with new_client(config) as client:
            assert client.raw("GET", "/version").status == 200
            trusted = unit(new)
            write_pair(tmp_path, new.issue_cert("client"))
            assert client.raw("DELETE", "/version").status == 200
            assert len(server.requests) == 3
            trusted = "unknown"
            assert client.raw("DELETE", "/version").status == 401
            assert len(server.requests) == 4  # The certificate is unchanged, so there is no retry.
