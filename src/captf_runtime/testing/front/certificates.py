"""The CA and the serving certificate of the test API servers, generated once per process."""

from __future__ import annotations

import functools
import os
import ssl
import tempfile
from dataclasses import dataclass
from typing import TYPE_CHECKING

from captf_runtime.extras import install_command

if TYPE_CHECKING:
    import trustme

#: The key exchange of the test servers. Some systems prefer P-384, which doubles the time of a handshake.
CURVE = "prime256v1"


@dataclass(frozen=True, slots=True)
class ServerIdentity:
    """The server's TLS context and the PEM certificate of the CA that signed its certificate."""

    context: ssl.SSLContext
    ca: bytes


def new_ca() -> trustme.CA:
    """Return a new test CA. Raise `ModuleNotFoundError` if the `dev` extra is not installed."""
    try:
        import trustme
    except ModuleNotFoundError:
        raise ModuleNotFoundError(
            f"A local API server requires the dev extra: run {install_command('dev')}", name="trustme"
        ) from None
    return trustme.CA(organization_name="captf tests")


@functools.cache
def local_identity() -> ServerIdentity:
    """Return a serving identity for localhost. The private key is not left on disk."""
    ca = new_ca()
    certificate = ca.issue_cert("localhost", "127.0.0.1", "::1", "kubernetes.default.svc")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.set_ecdh_curve(CURVE)
    context.set_alpn_protocols(["http/1.1"])
    with tempfile.TemporaryDirectory() as folder:
        path = os.path.join(folder, "server.pem")
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT, 0o600)
        with os.fdopen(descriptor, "wb") as file:
            file.write(certificate.private_key_and_cert_chain_pem.bytes())
        context.load_cert_chain(path)
    return ServerIdentity(context, ca.cert_pem.bytes())
