"""Rejects mistyped variables that `kubectl apply` has removed from its request. All functions are pure.

YAML reads `{cpus = 8}` and `{cpus:8}` as a key with the value null. A client-side apply drops such a key, so the module
would silently use its default. Only kubectl's copy of the manifest in an annotation still has the key.
"""

from __future__ import annotations

import re
from typing import Final

import msgspec

from captf_controllers.api.canonical import MAX_INPUT_DEPTH
from captf_controllers.contract.variables import NAME_PATTERN
from captf_controllers.webhooks.policy import invalid
from captf_controllers.webhooks.templates import MAX_ANNOTATIONS_BYTES
from captf_runtime.client.nesting import is_deep
from captf_runtime.objects import Object, annotations_of, is_deleting
from captf_runtime.webhook import AdmissionRequest, Violation

_MANIFEST: Final = "kubectl.kubernetes.io/last-applied-configuration"
_CLIENT_SIDE_APPLY: Final = "kubectl-client-side-apply"


def check_dropped_variables(request: AdmissionRequest, spec_path: str) -> list[Violation]:
    """Return a violation if a client-side apply adds a null variable whose name is invalid.

    Other clients are exempt, because a move or a restore copies the annotation of an existing object.
    """
    new = request.object or {}
    if (request.options or {}).get("fieldManager") != _CLIENT_SIDE_APPLY or is_deleting(new):
        return []
    added = _mistyped_names(new, spec_path) - _mistyped_names(request.old_object or {}, spec_path)
    # The message omits the name, which contains the variable's value.
    message = (
        "has an entry without a value; write {cpus: 8}, with a colon and a space, not {cpus = 8} or {cpus:8}"
    )
    return [invalid(f"{spec_path}.variables", message)] if added else []


def _mistyped_names(obj: Object, spec_path: str) -> set[str]:
    text = annotations_of(obj).get(_MANIFEST, "").encode()
    # The variables of a template are five levels deep.
    if b"null" not in text or len(text) > MAX_ANNOTATIONS_BYTES or is_deep(text, MAX_INPUT_DEPTH + 5):
        return set()
    try:
        found = msgspec.json.decode(text)
    except msgspec.DecodeError:
        return set()
    for key in (*spec_path.split("."), "variables"):
        found = found.get(key) if isinstance(found, dict) else None
    if not isinstance(found, dict):
        return set()
    return {name for name, value in found.items() if value is None and not re.fullmatch(NAME_PATTERN, name)}
