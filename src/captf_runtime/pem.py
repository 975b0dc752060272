"""Certificates for `ssl`, which reads them from files only."""

from __future__ import annotations

import os
import ssl
import tempfile


def load(context: ssl.SSLContext, pem: bytes) -> None:
    """Have a context present a certificate and its key. A file in memory needs no folder, and leaves nothing."""
    in_memory = hasattr(os, "memfd_create")
    with open(os.memfd_create("certificate"), "wb") if in_memory else tempfile.NamedTemporaryFile() as file:
        file.write(pem)
        file.flush()
        context.load_cert_chain(f"/proc/self/fd/{file.fileno()}" if in_memory else file.name)
