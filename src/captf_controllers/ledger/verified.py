"""The verified values: those that last saw the object's resources. All functions are pure.

CAPTF cannot know which setting selects a cloud account or region. A Job whose values differ from the verified ones
therefore checks that it can see the resources before it acts (see `captf_controllers.runner.plan.verification`).

Only salted fingerprints are stored. The salt is random and never leaves Secrets. It therefore survives a move and a
restore, and a reader of Jobs or pods cannot test guesses of the credentials.
"""

from __future__ import annotations

import hmac
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Final

import msgspec

from captf_controllers.api.canonical import Json, canonical
from captf_controllers.api.kinds import Role
from captf_controllers.inputs.contract import contract_inputs
from captf_controllers.ledger.applied_values import last_run_inputs
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.stored_inputs import RunInputs, VerifiedValues
from captf_controllers.ledger.transitions import with_durable
from captf_controllers.runner.plan.verification import UNKNOWN

#: With more variables than this, they share one fingerprint, so that the fingerprints fit in an annotation.
_MAX_NAMED_VARIABLES: Final = 100
_JOBS: Final = "jobs"
#: The name of the Job environment in a list of changed settings, if the applied one is unknown. v0.2.0 recorded none.
_UNRECORDED_JOBS: Final = "jobs (not recorded)"


class PeerCredentials(msgspec.Struct, frozen=True):
    """Credentials that have seen resources of these providers in a peer: another object of the cluster."""

    salt: str
    credentials: str
    providers: tuple[str, ...]


class VerificationRequest(msgspec.Struct, frozen=True, omit_defaults=True, rename="camel"):
    """The instructions for the runner of one Job. They are a file of its per-run Secret.

    Attributes:
        settings: the fingerprints of the Job's own settings, which are recorded if the Job acts.
        credentials: the fingerprint of the verified credentials, or "" if it is unknown.
        changed: the paths of the settings that differ from the verified values, or only "unknown".
        allow_missing: whether the Job treats missing resources as deleted, whatever has changed.
        observe: whether the Job reports which resources it sees, even if nothing has changed.
    """

    salt: str
    settings: dict[str, str]
    credentials: str = ""
    changed: tuple[str, ...] = ()
    allow_missing: bool = False
    observe: bool = False
    peers: tuple[PeerCredentials, ...] = ()

    @property
    def accepts_peers(self) -> bool:
        """Whether no setting is known to have changed, so that a peer can confirm the Job's credentials."""
        return self.changed in ((), (_UNRECORDED_JOBS,))


def request_verification(ledger: Ledger, inputs: RunInputs, new_salt: str) -> VerificationRequest:
    """Compare the settings of a new Job with the verified values. `new_salt` is used if none are recorded.

    Without a record, the settings of the last apply that ran count as verified, and its credentials are unknown. This
    covers the objects of earlier releases, and an apply that ended without a result.
    """
    role, verified, unrecorded = ledger.owner.role, ledger.verified, False
    if verified is None:
        if (applied := last_run_inputs(ledger)) is None:
            return VerificationRequest(new_salt, _fingerprints(role, inputs, new_salt), "", (UNKNOWN,))
        verified = VerifiedValues(new_salt, _fingerprints(role, applied, new_salt))
        unrecorded = not applied.environment
    settings = _fingerprints(role, inputs, verified.salt)
    changed = {
        _UNRECORDED_JOBS if unrecorded and path == _JOBS else path
        for path, _ in settings.items() ^ verified.settings.items()
    }
    return VerificationRequest(verified.salt, settings, verified.credentials, tuple(sorted(changed)))


def with_peers(
    request: VerificationRequest,
    inputs: RunInputs,
    others: Iterable[VerifiedValues | None],
    created: datetime,
) -> VerificationRequest:
    """Add the credentials that other objects of the cluster have verified. `created` is the object's creation time.

    A Job environment that was never recorded counts as unchanged if a peer has verified the same one.
    """
    if not request.accepts_peers:
        return request
    peers = tuple(
        PeerCredentials(other.salt, other.credentials, other.seen)
        for other in others
        if other is not None
        and _can_confirm(other, created)
        and (
            not request.changed
            or other.settings.get(_JOBS) == _fingerprint(other.salt, _JOBS, inputs.environment)
        )
    )
    return msgspec.structs.replace(request, changed=(), peers=peers) if peers else request


def _can_confirm(other: VerifiedValues, created: datetime) -> bool:
    """An object that a user has moved to another account shows nothing about the older objects that stayed behind."""
    return bool(other.seen) and not (other.relocated and other.relocated >= created)


def _fingerprints(role: Role, inputs: RunInputs, salt: str) -> dict[str, str]:
    """Return a fingerprint of each setting that may select a cloud account or region, by its name for users."""
    values = inputs.tfvars() or {}
    contract = contract_inputs(role, values)
    variables = {f"variables.{name}": value for name, value in values.items() if name not in contract}
    settings: Mapping[str, Json] = {
        "source.image": inputs.image,
        "identityRef": [inputs.identity_kind, inputs.identity],
        _JOBS: inputs.environment,
        "exports": values.get("captf_cluster_outputs"),
        **(variables if len(variables) <= _MAX_NAMED_VARIABLES else {"variables": variables}),
    }
    return {path: _fingerprint(salt, path, value) for path, value in settings.items()}


def _fingerprint(salt: str, path: str, value: Json) -> str:
    return hmac.digest(salt.encode(), canonical([path, value]).encode(), "sha256").hex()[:16]


def values_verified(
    ledger: Ledger,
    request: VerificationRequest,
    credentials: str,
    seen: Sequence[str],
    *,
    apply_job: str = "",
    relocated: datetime | None = None,
) -> Ledger:
    """Record the values of a Job that has passed its check and has acted on the resources.

    A machine or pool confirms only credentials that have replaced earlier ones. It may have been created with
    a key of the wrong account, and must not confirm that key for the older objects of its cluster.

    Args:
        credentials: the fingerprint that the Job reported.
        seen: the providers whose resources the Job found. It is empty if the Job did not check.
        apply_job: the name of the Job if it is an apply.
        relocated: the time of the Job, if a user allowed it to act although it could not find the resources.
    """
    before = ledger.verified or VerifiedValues(request.salt, request.settings)
    replaced = credentials != before.credentials
    can_confirm = replaced or (bool(seen) and ledger.owner.role == "cluster")
    verified = VerifiedValues(
        salt=request.salt,
        settings=request.settings,
        credentials=credentials,
        seen=tuple(seen) if can_confirm else before.seen,
        apply_job=apply_job or before.apply_job,
        relocated=(relocated if replaced else None) or before.relocated,
    )
    return with_durable(ledger, verified=verified)
