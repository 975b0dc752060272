"""Classify an exception, and turn it into the message of a condition and an event. No I/O."""

from __future__ import annotations

import re
from typing import Final

from captf_runtime.client import (
    ApiError,
    Conflict,
    Forbidden,
    NotFound,
    TooManyRequests,
    TransportError,
    Unauthorized,
)
from captf_runtime.client.secret_errors import SCHEMA_VIOLATION, SECRET_PATH
from captf_runtime.controller import NotLeader, ReconcileError, ReconcileTimeout, Stopping, TerminalError
from captf_runtime.operator.registration import Registration
from captf_runtime.resources import AlreadyOwned, ObjectShapeError

#: The messages of these errors are written for users. Any other message could quote a secret, so it is only logged.
_USER_FACING: Final = (
    ReconcileError,
    ReconcileTimeout,
    TerminalError,
    AlreadyOwned,
    ObjectShapeError,
    ApiError,
)
_RBAC_DENIAL: Final = re.compile(r'cannot (\w+) resource "([^"]+)" in API group "([^"]*)"')
#: The API server passes on these errors of etcd with status 500, although a retry cannot succeed.
_TOO_LARGE: Final = ("request is too large", "larger than max")


def failure_message(error: BaseException, own_server: str = "") -> str:
    """Return a description of an error that is safe to show to everyone who can read the object.

    It names the API server of a failed request, unless that is `own_server`.
    """
    if isinstance(error, BaseExceptionGroup):
        return "; ".join(dict.fromkeys(failure_message(each, own_server) for each in error.exceptions))
    if own_server and isinstance(error, ApiError) and is_from_other_server(error, own_server):
        return f"API server {error.server}: {failure_message(error)}"
    if isinstance(error, ApiError) and _may_quote_secret(error):
        causes = [(each.field, each.reason) for each in error.causes] or SCHEMA_VIOLATION.findall(
            error.message
        )
        fields = ", ".join(f"{field} ({reason})" for field, reason in causes) or "see the operator's log"
        status = f"{error.code} {error.reason}".strip()
        return f"{error.method} {error.path}: {status}: {fields}"
    if isinstance(error, _USER_FACING):
        return str(error)
    return f"{type(error).__name__}: see the operator's log"


def is_from_other_server(error: ApiError, own_server: str) -> bool:
    """Return whether a request was sent to another cluster, in which the operator's role has no effect."""
    return error.server not in ("", own_server)


def _may_quote_secret(error: ApiError) -> bool:
    """Return whether the API server rejected the content of a Secret. Its message can then quote the data."""
    return bool(error.code and SECRET_PATH.fullmatch(error.path)) and not isinstance(
        error, (NotFound, Forbidden)
    )


def is_rbac_denial(error: Exception) -> bool:
    """Return whether a request failed for lack of a permission, and not because of its content."""
    return isinstance(error, Forbidden) and _RBAC_DENIAL.search(error.message) is not None


def is_temporary(error: Exception) -> bool:
    """Return whether a write that failed with this error can succeed later with the same content."""
    if isinstance(error, (Conflict, TooManyRequests, TransportError, Unauthorized, Stopping, NotLeader)):
        return True
    return is_rbac_denial(error) or (
        isinstance(error, ApiError)
        and error.code >= 500
        and not any(text in error.message for text in _TOO_LARGE)
    )


def rbac_hint(error: Forbidden, registration: Registration) -> str:
    """Return the text to append to an RBAC denial. It is empty if a quota or a policy denied the request."""
    denial = _RBAC_DENIAL.search(error.message)
    if denial is None:
        return ""
    verb, resource, group = denial.groups()
    if "/" in resource or verb in ("watch", "deletecollection"):
        return f"; add a rule for {verb} on {resource} to Operator(..., rbac_rules=[...]) and apply the manifests"
    declared = registration.writes if verb == "update" else (*registration.writes, *registration.owns)
    if any((kind.group, kind.plural) == (group, resource) for kind in declared):
        return "; apply the current manifests, and check that the operator watches this namespace"
    return f"; to use run.client on {resource}, name the kind in reconcile(..., writes=[...]) and apply the manifests"
