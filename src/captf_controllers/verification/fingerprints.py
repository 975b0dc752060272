"""Compares a Job's settings with the witnessed values: those that last saw the resources. All functions are pure.

Only salted fingerprints are stored. The salt is random and never leaves Secrets. It therefore survives a move and a
restore, and a reader of Jobs or pods cannot test guesses of the credentials.
"""

from __future__ import annotations

import hmac
from collections.abc import Mapping
from dataclasses import replace
from hashlib import sha256
from typing import Final

from captf_controllers.api.canonical import Json, canonical
from captf_controllers.api.kinds import Role
from captf_controllers.contract.inputs import contract_inputs
from captf_controllers.ledger.applied_values import last_run_inputs
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.stored_inputs import RunInputs, WitnessedValues
from captf_controllers.runner.plan.not_found_verification import UNKNOWN
from captf_controllers.verification.protocol import VerificationRequest

#: With more variables than this, they share one fingerprint, so that the fingerprints fit in an annotation.
_MAX_NAMED_VARIABLES: Final = 100


def request_verification(ledger: Ledger, inputs: RunInputs, new_salt: str) -> VerificationRequest:
    """Compare the settings of a new Job with the witnessed values. `new_salt` is used if none are recorded.

    Without a record, the settings of the last apply that ran count as witnessed, and its credentials are unknown. This
    covers the objects of earlier releases, and an apply that ended without a result.

    A first apply of unknown outcome is the exception. No Job has seen its resources, and its pod may have mounted the
    key of another account, so even the cluster's accepted access does not show that a missing resource is deleted.
    """
    role, witnessed, source = ledger.owner.role, ledger.witnessed, source_of(inputs)
    # The record of an unread first apply has no credentials, and witnesses nothing.
    if witnessed is None or (witnessed.apply_job and not witnessed.credentials):
        applied = last_run_inputs(ledger)
        if applied is None or (ledger.never_worked and ledger.unfinished.unconfirmed_job):
            settings = _fingerprints(role, inputs, new_salt)
            return VerificationRequest(new_salt, settings, changed=(UNKNOWN,), source=source)
        settings = _fingerprints(role, with_environment(applied, inputs), new_salt)
        witnessed = witnessed or WitnessedValues(new_salt, settings)
    settings = _fingerprints(role, inputs, witnessed.salt)
    changed = tuple(sorted({path for path, _ in settings.items() ^ witnessed.settings.items()}))
    return VerificationRequest(
        witnessed.salt, settings, witnessed.credentials, changed, source=source, group=witnessed.group
    )


def source_of(inputs: RunInputs) -> str:
    """Return the hash of an identity and a Job environment. A witness must share both."""
    return sha256(
        canonical([inputs.identity_kind, inputs.identity, inputs.environment]).encode()
    ).hexdigest()[:16]


def with_environment(applied: RunInputs, current: RunInputs) -> RunInputs:
    """Fill in the Job environment, which v0.2.0 did not record. The credentials of such an object are unknown too."""
    return applied if applied.environment else replace(applied, environment=current.environment)


def _fingerprints(role: Role, inputs: RunInputs, salt: str) -> dict[str, str]:
    """Return a fingerprint of each setting that may select a cloud account or region, by its name for users."""
    values = inputs.tfvars() or {}
    contract = contract_inputs(role, values)
    variables = {f"variables.{name}": value for name, value in values.items() if name not in contract}
    settings: Mapping[str, Json] = {
        "source.image": inputs.image,
        "identityRef": [inputs.identity_kind, inputs.identity],
        "jobs": inputs.environment,
        "exports": values.get("captf_cluster_outputs"),
        **(variables if len(variables) <= _MAX_NAMED_VARIABLES else {"variables": variables}),
    }
    texts = {path: canonical([path, value]).encode() for path, value in settings.items()}
    return {path: hmac.digest(salt.encode(), text, "sha256").hex()[:16] for path, text in texts.items()}
