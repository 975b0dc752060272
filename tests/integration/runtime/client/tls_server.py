"""The certificate and the responses of a scripted server with TLS."""

from __future__ import annotations

import ssl

import trustme
from tests.support.scripted_server import Received, Reply

SERVER_CA = trustme.CA()


def server_context(*names: str, clients: trustme.CA | None = None) -> ssl.SSLContext:
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    SERVER_CA.issue_cert(*names).configure_cert(context)
    if clients is not None:
        clients.configure_trust(context)
        context.verify_mode = ssl.CERT_REQUIRED
    return context


def pem(authority: trustme.CA) -> str:
    return authority.cert_pem.bytes().decode()


def respond(request: Received, reply: Reply) -> None:
    reply.send(200, {"metadata": {"name": "a", "namespace": "t"}})
