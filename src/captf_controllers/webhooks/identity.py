"""Admission rules for TerraformClusterIdentity. All functions are pure."""

from __future__ import annotations

from captf_controllers.json_paths import at
from captf_controllers.webhooks.policy import invalid
from captf_runtime.objects import Object, selector_from
from captf_runtime.webhook import Violation


def check_identity(new: Object) -> list[Violation]:
    """Return a violation if the selector of an identity is invalid. The CRD checks the rest of the spec."""
    try:
        selector_from(at(new, "spec", "allowedNamespaces", "selector") or {})
    except (ValueError, TypeError, AttributeError):
        return [invalid("spec.allowedNamespaces.selector", "is not a valid label selector")]
    return []


def read_check_due(new: Object, old: Object | None) -> bool:
    """Return whether the requester needs permission to read the identity's Secret.

    That is the case on create, and when `secretRef` or `allowedNamespaces` changes, even to fewer namespaces.
    """
    if old is None:
        return True
    now, before = new.get("spec") or {}, old.get("spec") or {}
    return any(now.get(name) != before.get(name) for name in ("secretRef", "allowedNamespaces"))
