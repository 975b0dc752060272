"""Explains the failure of a module that needs the Kubernetes token and does not have it."""

from __future__ import annotations

import re
from collections.abc import Mapping

from captf_controllers.runner.report.document import Failure
from captf_controllers.runner.service_account import DIRECTORY, service_account_directory

HINT = (
    "The module has no Kubernetes token. If it calls the management cluster's API, "
    "set spec.jobs.automountServiceAccountToken to true"
)

_SYMPTOMS = re.compile(
    "|".join(
        (
            re.escape(DIRECTORY),  # A module or a client that reads the token's file
            r"unable to load in-cluster configuration",  # client-go
            r"no configuration has been provided",  # The Helm provider
            r"no client config",  # The resource kubernetes_manifest
            r"http://localhost(:8080)?/(api|version|openapi)",  # The default server of the providers and kubectl
            r"The connection to the server localhost:8080 was refused",  # kubectl
        )
    )
)


def explain_missing_token(failure: Failure, environ: Mapping[str, str]) -> None:
    """Start the failure's message with `HINT` if an error is typical of a Kubernetes client without a token."""
    texts = (
        failure.tail,
        *(f"{item.summary} {item.detail}" for item in failure.found if item.severity == "error"),
    )
    if any(map(_SYMPTOMS.search, texts)) and not (service_account_directory(environ) / "token").exists():
        failure.tail = f"{HINT}\n{failure.tail}"
