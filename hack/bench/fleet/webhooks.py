"""Connects the API server of the fleet benchmark to the manager's admission webhooks."""

from __future__ import annotations

import base64
from pathlib import Path

import trustme

from captf_controllers.webhooks.configuration import webhook_configuration
from captf_runtime import Client
from captf_runtime.objects import VALIDATING_WEBHOOK_CONFIGURATION


def install_webhooks(client: Client, port: int, folder: Path) -> tuple[str, ...]:
    """Register the webhooks, and return the flags with which a manager serves them on this port.

    The API server rejects writes of CAPTF's objects until such a manager runs.
    """
    authority = trustme.CA()
    certificate = authority.issue_cert("127.0.0.1")
    certificate.private_key_pem.write_to_path(str(folder / "tls.key"))
    certificate.cert_chain_pems[0].write_to_path(str(folder / "tls.crt"))
    bundle = base64.b64encode(authority.cert_pem.bytes()).decode()
    configuration = webhook_configuration({"url": f"https://127.0.0.1:{port}", "caBundle": bundle})
    client.create(VALIDATING_WEBHOOK_CONFIGURATION, configuration)
    return f"--webhook-port={port}", f"--webhook-cert-dir={folder}"
