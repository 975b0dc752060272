"""Gives a sidecar that runs outside a pod an API server, for tests and benchmarks."""

from __future__ import annotations

import base64
import gzip
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import urlsplit

from captf_controllers.api.finalizers import STATE_PROTECTION
from captf_controllers.api.names import backend_labels
from captf_runtime.objects import SECRET
from captf_runtime.testing.fake import FakeApiServer
from captf_runtime.testing.front.server import Front

NAMESPACE = "default"
_SUFFIX = "0000000000000000-c"
_STATE = f"tfstate-default-{_SUFFIX}"
#: The fields of a `Request` with which a runner and its sidecar use the state of `serve_state_file`.
STATE_FIELDS: dict[str, Any] = {"namespace": NAMESPACE, "state_suffix": _SUFFIX}


def api_access(server: Front, folder: Path) -> dict[str, str]:
    """Write a ServiceAccount's files to `folder`, and return the variables with which a sidecar reaches `server`."""
    (folder / "token").write_text(server.token() + "\n")
    (folder / "ca.crt").write_bytes(server.certificate_authority or b"")
    address = urlsplit(server.url)
    return {
        "KUBERNETES_SERVICE_HOST": str(address.hostname),
        "KUBERNETES_SERVICE_PORT": str(address.port),
        "CAPTF_SERVICE_ACCOUNT_DIR": str(folder),
    }


def store_state(server: FakeApiServer, file: Path) -> None:
    """Create the state Secret of `STATE_FIELDS` from a file."""
    metadata = {"name": _STATE, "labels": backend_labels(_SUFFIX), "finalizers": [STATE_PROTECTION]}
    data = {"tfstate": base64.b64encode(gzip.compress(file.read_bytes())).decode()}
    server.objects.create(SECRET, NAMESPACE, {"metadata": metadata, "data": data})


@contextmanager
def serve_state_file(file: Path) -> Iterator[dict[str, str]]:
    """Run an API server whose state Secret is loaded from `file`, if that exists, and is saved to it at the end.

    Yield the server's `api_access`. The state must fit into one Secret.
    """
    with FakeApiServer(tls=True, controllers=False) as server, TemporaryDirectory() as account:
        if file.exists():
            store_state(server, file)
        yield api_access(server, Path(account))
        if secret := server.objects.get(SECRET, NAMESPACE, _STATE):
            file.write_bytes(gzip.decompress(base64.b64decode(secret["data"]["tfstate"])))
