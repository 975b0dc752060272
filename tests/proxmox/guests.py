"""Stand-ins for the servers that a booted control plane node would run. They use the CAs of its bootstrap data."""

from __future__ import annotations

import ipaddress
import selectors
import socket
import socketserver
import ssl
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path

import h2.config
import h2.connection
import h2.events
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519

from captf_runtime.client import Client
from captf_runtime.testing.real_control_plane import RealControlPlane

_BOOTSTRAP = "/machine.MachineService/Bootstrap"
#: The gRPC responses by method. An empty list of etcd's files means that the cluster needs the bootstrap call.
_TALOS_RESPONSES = {"/machine.MachineService/List": b"", _BOOTSTRAP: bytes(5)}
_UNIMPLEMENTED = "12"


def write_certificate(path: Path, ca: str, ca_key: str, addresses: Iterable[str]) -> None:
    """Write a new key and its serving certificate to one file."""
    # Talos has a label of its own for keys in PKCS #8.
    signer = serialization.load_pem_private_key(ca_key.replace("ED25519 PRIVATE", "PRIVATE").encode(), None)
    key = ec.generate_private_key(ec.SECP256R1())
    now = datetime.now(UTC)
    names = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address(each)) for each in addresses])
    certificate = x509.CertificateBuilder(
        issuer_name=x509.load_pem_x509_certificate(ca.encode()).subject,
        subject_name=x509.Name.from_rfc4514_string("CN=guest"),
        public_key=key.public_key(),
        serial_number=x509.random_serial_number(),
        not_valid_before=now - timedelta(minutes=1),
        not_valid_after=now + timedelta(days=1),
    ).add_extension(names, critical=False)
    algorithm = None if isinstance(signer, ed25519.Ed25519PrivateKey) else hashes.SHA256()
    pem = serialization.Encoding.PEM
    path.write_bytes(
        certificate.sign(signer, algorithm).public_bytes(pem)
        + key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    )


@contextmanager
def kubernetes_api(endpoint: str, certificate: Path, client_ca: Path) -> Iterator[Client]:
    """Serve a real, empty API server at port 6443 of the endpoint, and yield a client for it."""
    arguments = [
        "--bind-address=0.0.0.0",
        f"--client-ca-file={client_ca}",
        f"--tls-sni-cert-key={certificate},{certificate}:{endpoint}",
    ]
    with RealControlPlane(controllers=False, arguments=arguments) as plane:

        def forward(client: socket.socket) -> None:
            port = int(plane.url.rpartition(":")[2])
            with socket.create_connection((endpoint, port)) as server, selectors.DefaultSelector() as ends:
                ends.register(client, selectors.EVENT_READ, server)
                ends.register(server, selectors.EVENT_READ, client)
                while data := (source := ends.select()[0][0]).fileobj.recv(65536):
                    source.data.sendall(data)

        with _serving(endpoint, 6443, forward), Client.from_config(kubeconfig=plane.kubeconfig) as client:
            yield client


@contextmanager
def talos_api(certificate: Path, client_ca: str) -> Iterator[list[str]]:
    """Accept Talos's bootstrap call at every address, and yield the list of the nodes that received it."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cadata=client_ca)
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(certificate)
    context.set_alpn_protocols(["h2"])
    bootstrapped: list[str] = []

    def serve(plain: socket.socket) -> None:
        http = h2.connection.H2Connection(h2.config.H2Configuration(False, header_encoding="utf-8"))
        http.initiate_connection()
        with context.wrap_socket(plain, server_side=True) as client:
            while data := client.recv(65536):
                for event in http.receive_data(data):
                    if isinstance(event, h2.events.RequestReceived):
                        headers = dict(event.headers)
                        if headers[":path"] == _BOOTSTRAP:
                            bootstrapped.append(headers["nodes"])
                        _respond(http, event.stream_id, _TALOS_RESPONSES.get(headers[":path"]))
                client.sendall(http.data_to_send())

    with _serving("", 50000, serve):
        yield bootstrapped


def _respond(http: h2.connection.H2Connection, stream: int, body: bytes | None) -> None:
    http.send_headers(stream, [(":status", "200"), ("content-type", "application/grpc")])
    if body:
        http.send_data(stream, body)
    http.send_headers(stream, [("grpc-status", _UNIMPLEMENTED if body is None else "0")], end_stream=True)


@contextmanager
def _serving(address: str, port: int, serve: Callable[[socket.socket], None]) -> Iterator[None]:
    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with suppress(OSError):  # A client may close its connection at any time.
                serve(self.request)

    with socketserver.ThreadingTCPServer((address, port), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()
