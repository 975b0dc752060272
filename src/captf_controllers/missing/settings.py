"""Compares a Job's settings with those that last found the resources. All functions are pure.

These are the settings of the last apply that ran, until a check or a destroy finds the resources with others. Only
salted hashes of those are stored, and the salt never leaves Secrets.
"""

from __future__ import annotations

import hmac
from collections.abc import Mapping
from dataclasses import replace
from hashlib import sha256
from typing import Final, NamedTuple

from captf_controllers.api.canonical import Json, canonical
from captf_controllers.api.kinds import Role
from captf_controllers.contract.inputs import contract_inputs
from captf_controllers.ledger.applied_values import last_run_inputs
from captf_controllers.ledger.model import Ledger
from captf_controllers.ledger.stored_inputs import RunInputs
from captf_controllers.runner.protocol.verification import UNKNOWN_SETTINGS

#: With more variables than this, they share one hash, so that the hashes fit in an annotation.
_MAX_NAMED_VARIABLES: Final = 100


class Comparison(NamedTuple):
    """The names of the changed settings and, if there are any, the hashes of all of a Job's settings."""

    salt: str
    changed: tuple[str, ...]
    hashes: Mapping[str, str]


def compare_settings(ledger: Ledger, inputs: RunInputs, new_salt: str) -> Comparison:
    """Compare the settings of a new Job. `new_salt` is used if the ledger has no hashes."""
    role, verified = ledger.owner.role, ledger.verified
    if verified is not None and verified.settings:
        salt, earlier = verified.salt, verified.settings
    elif applied := last_run_inputs(ledger):
        salt, earlier = new_salt, _hashes(role, with_environment(applied, inputs), new_salt)
    else:
        return Comparison(new_salt, (UNKNOWN_SETTINGS,), _hashes(role, inputs, new_salt))
    hashes = _hashes(role, inputs, salt)
    changed = tuple(sorted({name for name, _ in hashes.items() ^ earlier.items()}))
    return Comparison(salt, changed, hashes if changed else {})


def source_of(inputs: RunInputs) -> str:
    """Return the hash of an identity and a Job environment. A test of credentials counts only for the same ones."""
    return sha256(
        canonical([inputs.identity_kind, inputs.identity, inputs.environment]).encode()
    ).hexdigest()[:16]


def with_environment(applied: RunInputs, current: RunInputs) -> RunInputs:
    """Fill in the Job environment, which v0.2.0 did not record."""
    return applied if applied.environment else replace(applied, environment=current.environment)


def _hashes(role: Role, inputs: RunInputs, salt: str) -> dict[str, str]:
    """Return a hash of each setting that may select a cloud account or region, by its name for users."""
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
