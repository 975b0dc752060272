"""The verified values: those that last saw the object's resources. All functions are pure.

CAPTF cannot know which setting selects a cloud account or region. A Job whose values differ from the verified ones
therefore checks that it can see the resources before it acts (see `captf_controllers.runner.plan.verification`).

Only salted fingerprints are stored. The salt is random and never leaves Secrets. It therefore survives a move and a
restore, and a reader of Jobs or pods cannot test guesses of the credentials.
"""

from __future__ import annotations

import hmac
from collections.abc import Iterable, Mapping
from dataclasses import replace
from datetime import datetime
from hashlib import sha256
from typing import Annotated, Final

import msgspec

from captf_controllers.api.canonical import Json, canonical
from captf_controllers.api.kinds import Role
from captf_controllers.inputs.contract import contract_inputs
from captf_controllers.ledger.applied_values import last_run_inputs
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.stored_inputs import Place, RunInputs, TestedAccess, VerifiedValues
from captf_controllers.ledger.transitions import with_durable
from captf_controllers.runner.plan.verification import MAX_PROVIDER_LENGTH, MAX_PROVIDERS, UNKNOWN

#: With more variables than this, they share one fingerprint, so that the fingerprints fit in an annotation.
_MAX_NAMED_VARIABLES: Final = 100
_JOBS: Final = "jobs"
#: The number of entries in a cluster's accepted access.
MAX_ACCEPTED: Final = 32

_Providers = Annotated[
    tuple[Annotated[str, msgspec.Meta(max_length=MAX_PROVIDER_LENGTH)], ...],
    msgspec.Meta(max_length=MAX_PROVIDERS),
]


class VerificationRequest(msgspec.Struct, frozen=True, omit_defaults=True, rename="camel"):
    """The instructions for the runner of one Job. They are a file of its per-run Secret.

    Attributes:
        settings: the fingerprints of the Job's own settings, which are recorded if the Job acts.
        credentials: the fingerprint of the verified credentials, or "" if it is unknown.
        changed: the paths of the settings that differ from the verified values, or only "unknown".
        allow_missing: whether the Job treats missing resources as deleted, whatever has changed.
        source: see `TestedAccess`.
        variables: the environment variables whose values come from Secrets and ConfigMaps.
        accepted: the cluster's accepted access for this source.
        rejected: for a first apply, the credentials with which the witnesses missed their resources.
        ready, node_down, early_attempt: see `runner.plan.verification.Verification`.
        observe, peers: for a `--runner-image` of v0.4.0. It reports what it finds only on request, and reads `peers`
            instead of `accepted`.
    """

    salt: str
    settings: dict[str, str]
    credentials: str = ""
    changed: tuple[str, ...] = ()
    allow_missing: bool = False
    source: str = ""
    place: Place = None
    variables: tuple[str, ...] = ()
    accepted: tuple[TestedAccess, ...] = ()
    rejected: tuple[TestedAccess, ...] = ()
    ready: tuple[str, ...] = ()
    node_down: bool = False
    early_attempt: bool = False
    observe: bool = False
    peers: tuple[TestedAccess, ...] = ()


class VerificationReport(msgspec.Struct, frozen=True, rename="camel"):
    """The credentials that a Job ran with, and what they could see. The Job's pod writes it, so it is untrusted.

    Attributes:
        credentials: a salted fingerprint of the credentials.
        matches: the indexes of the request's `accepted` entries that have these credentials.
        providers: the providers with an account that have resources in the state, or None if the Job did not check.
        witnessed: the providers of which the Job found a resource of every type.
        unproven: the providers for which the Job had new access that nothing has confirmed.
        missing: the number of resources that the Job did not find, apart from those that the previous check missed.
        not_found: all resources that the Job did not find, as text for users.
        blocked: whether some of them may still exist.
        seen: the providers of which the runner of v0.4.0 found any resource, or None from a later runner.
    """

    credentials: Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]*$", max_length=64)] = ""
    matches: tuple[int, ...] = ()
    providers: _Providers | None = None
    witnessed: _Providers = ()
    unproven: _Providers = ()
    missing: Annotated[int, msgspec.Meta(ge=0, le=2**31 - 1)] = 0
    not_found: str = ""
    blocked: bool = False
    seen: _Providers | None = None


def request_verification(ledger: Ledger, inputs: RunInputs, new_salt: str) -> VerificationRequest:
    """Compare the settings of a new Job with the verified values. `new_salt` is used if none are recorded.

    Without a record, the settings of the last apply that ran count as verified, and its credentials are unknown. This
    covers the objects of earlier releases, and an apply that ended without a result.
    """
    role, verified, source = ledger.owner.role, ledger.verified, source_of(inputs)
    if verified is None:
        if (applied := last_run_inputs(ledger)) is None:
            return VerificationRequest(
                new_salt, _fingerprints(role, inputs, new_salt), "", (UNKNOWN,), source=source
            )
        verified = VerifiedValues(new_salt, _fingerprints(role, with_environment(applied, inputs), new_salt))
    settings = _fingerprints(role, inputs, verified.salt)
    changed = tuple(sorted({path for path, _ in settings.items() ^ verified.settings.items()}))
    return VerificationRequest(
        verified.salt, settings, verified.credentials, changed, source=source, place=verified.place
    )


def source_of(inputs: RunInputs) -> str:
    """Return the hash of an identity and a Job environment. A witness must share both."""
    return sha256(
        canonical([inputs.identity_kind, inputs.identity, inputs.environment]).encode()
    ).hexdigest()[:16]


def with_environment(applied: RunInputs, current: RunInputs) -> RunInputs:
    """Fill in the Job environment, which v0.2.0 did not record. The credentials of such an object are unknown too."""
    return applied if applied.environment else replace(applied, environment=current.environment)


def providers_in(place: Place, entries: Iterable[TestedAccess]) -> set[str]:
    """Return the providers that the entries of one place name."""
    return {name for entry in entries if entry.place == place for name in entry.providers}


def oldest_place(places: Iterable[Place]) -> Place:
    return min(places, key=lambda place: place.timestamp() if place else 0.0, default=None)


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
    report: VerificationReport,
    now: datetime,
    *,
    apply_job: str = "",
) -> Ledger:
    """Record the values of a Job that has acted on the resources. `apply_job` is its name if it is an apply."""
    before = ledger.verified or VerifiedValues(request.salt, request.settings)
    if apply_job and apply_job == before.apply_job:
        return ledger
    place, matching, providers = request.place, _matching(request, report), set(report.providers or ())
    if apply_job:
        # The apply may have created resources in another account than the one that it or the cluster had used.
        unchanged = set(before.providers or ()) - {*report.unproven} if not request.allow_missing else set()
        first_use = (providers - unchanged - {*report.witnessed}) & providers_in(place, request.accepted)
        moved = (
            report.blocked and report.providers is None and report.credentials != before.credentials
        )  # v0.4.0
        if moved or {*first_use, *report.unproven} - providers_in(place, matching):
            place = now
    if providers and (apply_job or providers == {*report.witnessed}):
        same = (one.place for one in matching if providers <= providers_in(one.place, matching))
        place = oldest_place([place, *same])
    # A machine or pool may have been created with a wrong key, so it confirms only a key that replaced another one.
    confirms = report.credentials != before.credentials or (report.seen and ledger.owner.role == "cluster")
    is_withdrawn = before.rejected is not None and before.rejected.credentials == report.credentials
    verified = VerifiedValues(
        salt=request.salt,
        settings=request.settings,
        credentials=report.credentials,
        providers=before.providers if report.providers is None else report.providers,
        apply_job=apply_job or before.apply_job,
        place=place,
        rejected=None if is_withdrawn else before.rejected,
        seen=(report.seen or ()) if confirms else before.seen,
    )
    return with_durable(ledger, verified=verified)


def access_rejected(ledger: Ledger, request: VerificationRequest, report: VerificationReport) -> Ledger:
    """Record that a Job with the verified settings and new credentials has missed the resources."""
    if request.changed or not report.unproven or report.providers is None:
        return ledger
    before = ledger.verified or VerifiedValues(request.salt, request.settings)
    rejected = TestedAccess(request.source, request.salt, report.credentials, report.unproven, request.place)
    return with_durable(ledger, verified=msgspec.structs.replace(before, rejected=rejected))


def newly_accepted(
    ledger: Ledger, request: VerificationRequest, report: VerificationReport, job: str
) -> TestedAccess | None:
    """Return what a Job adds to its cluster's accepted access, or None. `ledger` has the Job's outcome."""
    verified = ledger.verified
    if verified is None:  # The object's place is unknown.
        return None
    providers = report.witnessed
    if verified.apply_job == job and (request.allow_missing or verified.place != request.place):
        providers = report.providers or ()  # The Job has created the resources.
    if providers_in(verified.place, _matching(request, report)).issuperset(providers):
        return None
    return TestedAccess(request.source, request.salt, report.credentials, providers, verified.place)


def _matching(request: VerificationRequest, report: VerificationReport) -> list[TestedAccess]:
    return [entry for index, entry in enumerate(request.accepted) if index in report.matches]
