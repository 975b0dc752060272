"""Warns before the certificates of a kind cluster expire. kubeadm issues them for a year, and nothing renews them."""

from __future__ import annotations

import base64
from datetime import datetime, timedelta
from pathlib import Path

import yaml
from cryptography import x509

from captf_controllers.json_paths import list_at, text_at

WARNING_PERIOD = timedelta(days=30)


def expiry_warning(kubeconfig: Path, kind_cluster: str, now: datetime) -> str | None:
    """Return a warning if the certificates expire within `WARNING_PERIOD`, or have expired.

    The kubeconfig must be a fresh export. Its certificate is issued and renewed together with the control plane's.
    """
    for user in list_at(yaml.safe_load(kubeconfig.read_text()), "users"):
        if user["name"] == f"kind-{kind_cluster}":
            pem = base64.b64decode(text_at(user, "user", "client-certificate-data"))
            expires = x509.load_pem_x509_certificate(pem).not_valid_after_utc
            if expires - now <= WARNING_PERIOD:
                return (
                    f"Warning: the certificates of the kind cluster {kind_cluster} "
                    f"{'expire' if now < expires else 'expired'} on {expires:%Y-%m-%d}. Without them, no machine is "
                    'replaced and no backup is taken. See "Renew kind\'s certificates" in docs/tutorial-module.md.'
                )
    return None
