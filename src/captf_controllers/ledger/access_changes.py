"""Detects a change of a cluster's or pool's identity or Job environment, even if its inputs are lost. Pure."""

from __future__ import annotations

from captf_controllers.ledger.access import Access, identity_key, identity_of
from captf_controllers.ledger.applied_values import find_applied_values, has_run
from captf_controllers.ledger.marks import AccessFingerprints
from captf_controllers.ledger.model import Ledger


def applied_access(ledger: Ledger, state_hash: str) -> AccessFingerprints | None:
    """Return the fingerprints of the applied identity and Job environment. Return None for a machine or if unknown.

    They come from the inputs of an apply that ran. If none are left, they come from the object's annotation.
    """
    if not ledger.mutable:
        return None
    found = find_applied_values(ledger, "")
    if found is not None and has_run(ledger, found.inputs, state_hash):
        return AccessFingerprints.of(identity_key(identity_of(found.inputs)), found.inputs.environment)
    return AccessFingerprints.parse(ledger.marks.applied_access) if ledger.is_annotated else None


def changed_access(ledger: Ledger, state_hash: str, access: Access) -> list[str]:
    """Return the spec paths, `identityRef` and `jobs`, in which `access` differs from the last apply."""
    applied = applied_access(ledger, state_hash)
    if applied is None:
        return []
    return applied.changed_fields(
        AccessFingerprints.of(identity_key(access.identity), access.environment.encode())
    )
