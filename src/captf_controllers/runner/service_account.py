"""The folder of the pod's ServiceAccount, and the error of its requests. Only `sidecar.api_client` sends them."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

DIRECTORY = "/var/run/secrets/kubernetes.io/serviceaccount"
DIRECTORY_VARIABLE = "CAPTF_SERVICE_ACCOUNT_DIR"


class ApiError(Exception):
    """A request failed. `status` is the HTTP status, or 0 without a response. The message quotes no object content."""

    def __init__(self, text: str, status: int = 0, retry_after: float = 0.0) -> None:
        super().__init__(text)
        self.status = status
        #: The seconds to wait if the API server has throttled the request, and otherwise 0.
        self.retry_after = retry_after


def service_account_directory(environ: Mapping[str, str]) -> Path:
    """Return the directory with the pod's ServiceAccount token and CA certificate."""
    return Path(environ.get(DIRECTORY_VARIABLE) or DIRECTORY)
