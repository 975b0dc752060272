"""The TLS context of a client: whom it trusts, and the client certificate inside it."""

from __future__ import annotations

import ssl
from pathlib import Path

from captf_runtime import pem
from captf_runtime.client.config import ClientConfig, ConfigError, read_text

Fingerprint = tuple[object, ...]
"""Changes when a new connection should trust other authorities or present another client certificate."""

Pair = tuple[str, str]
"""A client certificate and its key in PEM, as a plugin gives them."""


def fingerprint(config: ClientConfig, given: Pair | None) -> Fingerprint:
    """Describe what connections are made with now: the state of the files, and what the plugin gave."""
    files = [config.ca_file]
    if given is None and config.certificate is not None:
        files += [config.certificate.certificate_file, config.certificate.key_file]
    return (given, *(None if file is None else _state(file) for file in files))


def build_context(config: ClientConfig, given: Pair | None) -> ssl.SSLContext:
    """Build the context for new connections.

    Args:
        given: the client certificate of a plugin, which goes before a configured one.

    Raises:
        ConfigError: a certificate or key cannot be read.
    """
    authorities = config.ca_data if config.ca_file is None else read_text(config.ca_file, config.source)
    if authorities is not None:
        # PEM is ASCII; what else there is are comments, which OpenSSL passes over and Python does not.
        authorities = authorities.encode("ascii", "ignore").decode("ascii")
    try:
        context = ssl.create_default_context(cadata=authorities)
    except ssl.SSLError as error:
        raise ConfigError(f"{config.source}: the certificate authority is not valid PEM") from error
    # Python 3.13 and newer refuse an authority without a key identifier. Older clusters have such, and kubectl
    # trusts them.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if not config.verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    own = config.certificate
    try:
        if given is not None:
            pem.load(context, "\n".join(given).encode())
        elif own and own.certificate_file and own.key_file:
            context.load_cert_chain(own.certificate_file, own.key_file)
        elif own:
            pem.load(context, own.certificate_data + b"\n" + own.key_data)
    except OSError as error:
        raise ConfigError(f"{config.source}: the client certificate or its key cannot be used") from error
    return context


def _state(path: Path) -> tuple[int, int, int] | None:
    try:
        found = path.stat()
    except OSError:
        return None
    return (found.st_mtime_ns, found.st_size, found.st_ino)
