"""An operator that keeps a random API token in a Secret and rotates it periodically.

It shows two API versions with a conversion webhook, a timer, and admission webhooks.
"""

from __future__ import annotations

import secrets
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Annotated

from captf_runtime import AdmissionRequest, AdmissionResponse, Operator, Run
from captf_runtime.client import NotFound
from captf_runtime.objects import SECRET, annotations_of
from captf_runtime.resources import Column, Resource, Typed, Wire, doc, integer

PROTECTED = "tokens.example.com/protected"
"""Carries `spec.protected` while an object is represented in v1alpha1, which does not have that field."""
ISSUED_AT = "tokens.example.com/issued-at"
"""The time at which the token in a Secret was generated."""


class Rotation(Wire, frozen=True):
    """When the token is replaced."""

    interval_minutes: Annotated[int, integer("The lifetime of a token.", 1, 1_000_000)] = 1440


class Spec(Wire, frozen=True):
    """An API token that is stored in a Secret of the same name."""

    rotation: Rotation = Rotation()
    contact: Annotated[str, doc("Who is responsible. The default is the user who created the object.")] = ""
    protected: Annotated[bool, doc("Reject requests to delete this object.")] = False


class AlphaSpec(Wire, frozen=True):
    """An API token that is stored in a Secret of the same name."""

    ttl_minutes: Annotated[int, integer("The lifetime of a token.", 1, 1_000_000)] = 1440
    owner: Annotated[str, doc("Who is responsible.")] = ""


class Status(Wire, frozen=True):
    """The observed state of an API token."""

    issued_at: Annotated[datetime | None, doc("When the current token was generated.")] = None


COLUMNS = [Column.condition("Ready"), Column("Issued", ".status.issuedAt", "date")]
TOKEN = Resource("example.com", "v1", "Token", "tokens", spec=Spec, status=Status, columns=COLUMNS)
ALPHA_TOKEN = Resource(
    "example.com",
    "v1alpha1",
    "Token",
    "tokens",
    spec=AlphaSpec,
    status=Status,
    columns=COLUMNS,
    deprecation_warning="example.com/v1alpha1 Token is deprecated: use example.com/v1",
)
Token = Typed[Spec, Status]
operator = Operator("tokens")


def read_issue_time(token: Token, run: Run) -> datetime | None:
    """Return when the current token was generated, or None if the Secret is missing or damaged."""
    with suppress(NotFound, KeyError, ValueError):
        secret = run.get(SECRET, token.name)
        if secret["data"]["token"]:
            return datetime.fromisoformat(annotations_of(secret)[ISSUED_AT])
    return None


def issue(token: Token, run: Run) -> datetime:
    """Store a new token. The Secret holds the time too, so a failed status update cannot cause a second rotation."""
    issued_at = run.clock.now()
    content = {
        "metadata": {"annotations": {ISSUED_AT: issued_at.isoformat()}},
        "stringData": {"token": secrets.token_urlsafe()},
    }
    run.apply(SECRET, token.name, content)
    return issued_at


@operator.reconcile(TOKEN, owns=[SECRET])
def ensure_secret(token: Token, run: Run) -> Status:
    """Create the Secret if it is missing. Applying a cached token could bring back one that a user has just deleted."""
    issued_at = read_issue_time(token, run) or issue(token, run)
    return Status(issued_at.replace(microsecond=0))


@operator.timer(TOKEN, interval=60, initial_delay=60)
def rotate(token: Token, run: Run) -> Status | None:
    """Replace a token that has reached the end of its lifetime."""
    issued_at = read_issue_time(token, run)
    lifetime = timedelta(minutes=token.spec.rotation.interval_minutes)
    if issued_at is None or run.clock.now() - issued_at < lifetime:
        return None
    status = Status(issue(token, run).replace(microsecond=0))
    run.event("Rotated", "Replaced the token.")
    return status


@operator.mutate(TOKEN, operations=["CREATE"])
def default_contact(token: Token, request: AdmissionRequest) -> Spec:
    """Default the contact to the requesting user, which a default in the CRD cannot do."""
    return Spec(token.spec.rotation, token.spec.contact or request.user.username, token.spec.protected)


@operator.validate(TOKEN)
def warn_about_long_lifetimes(token: Token, request: AdmissionRequest) -> AdmissionResponse:
    """Admit every lifetime, with a warning if it is longer than 90 days."""
    too_long = timedelta(minutes=token.spec.rotation.interval_minutes) > timedelta(days=90)
    return AdmissionResponse.allow(warnings=["rotate tokens at least every 90 days"] if too_long else [])


@operator.validate(TOKEN, operations=["DELETE"])
def protect(token: Token, request: AdmissionRequest) -> str | None:
    """Deny the deletion of a protected token."""
    return f"{token.name} is protected: set spec.protected to false first" if token.spec.protected else None


@operator.convert(TOKEN, ALPHA_TOKEN)
def to_alpha(token: Token) -> AlphaSpec:
    """Convert to v1alpha1. The annotation keeps an old client from clearing `protected` by accident."""
    if token.spec.protected:
        token.object["metadata"].setdefault("annotations", {})[PROTECTED] = "true"
    return AlphaSpec(token.spec.rotation.interval_minutes, token.spec.contact)


@operator.convert(ALPHA_TOKEN, TOKEN)
def from_alpha(token: Typed[AlphaSpec, Status]) -> Spec:
    """Convert from v1alpha1."""
    protected = token.object["metadata"].get("annotations", {}).pop(PROTECTED, "") == "true"
    return Spec(Rotation(token.spec.ttl_minutes), token.spec.owner, protected)


if __name__ == "__main__":
    operator.main()
