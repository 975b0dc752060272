"""Sends requests to the API server as the pod's ServiceAccount."""

from __future__ import annotations

import http.client
import json
import ssl
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import quote

from captf_controllers import __version__
from captf_controllers.runner.executable import NAME

DIRECTORY = "/var/run/secrets/kubernetes.io/serviceaccount"
DIRECTORY_VARIABLE = "CAPTF_SERVICE_ACCOUNT_DIR"
_HEADERS = {
    "Accept": "application/json",
    "Content-Type": "application/json",
    "User-Agent": f"{NAME}/{__version__}",
}


class ApiError(Exception):
    """A request failed. `status` is the HTTP status, or 0 without a response. The message quotes no object content."""

    def __init__(self, text: str, status: int = 0) -> None:
        super().__init__(text)
        self.status = status


def service_account_directory(environ: Mapping[str, str]) -> Path:
    """Return the directory with the pod's ServiceAccount token and CA certificate."""
    return Path(environ.get(DIRECTORY_VARIABLE) or DIRECTORY)


def path_of(api: str, namespace: str, *resource: str) -> str:
    """Return the URL path of a namespaced collection, or of one object in it."""
    return "/".join([api, "namespaces", *(quote(part, safe="") for part in (namespace, *resource))])


@dataclass(frozen=True, slots=True)
class ServiceAccount:
    """The address of the API server and the pod's credentials. Create it with `of`."""

    host: str
    port: int
    folder: Path
    tls: ssl.SSLContext

    @classmethod
    def of(cls, environ: Mapping[str, str]) -> ServiceAccount:
        """Load the in-cluster configuration.

        Raises:
            ApiError: the address or the CA certificate of the API server is missing.
        """
        host, port = environ.get("KUBERNETES_SERVICE_HOST", ""), environ.get("KUBERNETES_SERVICE_PORT", "")
        if not host or not port.isdecimal():
            raise ApiError("KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT are not set")
        folder = service_account_directory(environ)
        try:
            tls = ssl.create_default_context(cafile=str(folder / "ca.crt"))
        except OSError as error:
            reason = error.strerror or "it contains no certificate"
            raise ApiError(f"the service account's ca.crt cannot be used: {reason}") from None
        tls.verify_flags &= ~ssl.VERIFY_X509_STRICT  # The CAs of older clusters have no key identifier.
        tls.minimum_version = ssl.TLSVersion.TLSv1_2
        return cls(host, int(port), folder, tls)

    def request(
        self, method: str, path: str, body: object = None, *, about: str, timeout: float
    ) -> dict[str, Any]:
        """Send one request on a new connection, and return the JSON response.

        Args:
            about: the name of the requested object in the message of an `ApiError`.
            timeout: the seconds to wait for the response to start, and for each later read.
        """
        done = {"GET": "listed" if "?" in path else "read", "DELETE": "deleted"}.get(method, "written")
        connection = http.client.HTTPSConnection(self.host, self.port, timeout=timeout, context=self.tls)
        deadline = time.monotonic() + timeout
        try:
            # The token is read for every request: the kubelet renews it during a long run.
            token = (self.folder / "token").read_text(encoding="ascii").strip()
            headers = {"Authorization": f"Bearer {token}", **_HEADERS}
            connection.request(method, path, None if body is None else json.dumps(body).encode(), headers)
            connection.sock.settimeout(max(deadline - time.monotonic(), 0.01))
            with connection.getresponse() as response:
                status, content = response.status, response.read()
            if 200 <= status < 300:
                return dict(json.loads(content))
        except (OSError, http.client.HTTPException, ValueError, TypeError) as error:
            raise ApiError(f"{about} could not be {done}: {type(error).__name__}") from None
        finally:
            connection.close()
        raise ApiError(f"{about} could not be {done}: the API server returned status {status}", status)
