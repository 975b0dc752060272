"""Make the operator the only manager of the fields that it applies to a child from a plain create. No I/O.

Server-side apply removes an omitted field only if no other manager has it, and the creator of a child keeps every field
whose value the operator does not change. The creator can be an earlier operator, but also a user or a restore tool,
whose fields include those of other controllers. A field that the operator has never applied therefore stays with it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from captf_runtime.objects import Object

_REFERENCES: Final = "f:ownerReferences"
_INDEPENDENT: Final = frozenset(
    {"f:metadata", "f:labels", "f:annotations", "f:data", "f:binaryData", "f:spec"}
)
"""The parts whose fields can be removed one by one, like those of a list item.

Any other object is released only as a whole. A probe, for example, is invalid if only its defaults remain.
"""


def create_manager(field_manager: str) -> str:
    """Return the field manager for a plain create that stands in for an apply."""
    return f"{field_manager}-create"


def applied_entry(entries: Sequence[Object], field_manager: str) -> Object:
    """Return the `managedFields` entry of a manager's applies, or an empty dict."""
    for entry in entries:
        identity = (entry.get("manager"), entry.get("operation"), entry.get("subresource", ""))
        if identity == (field_manager, "Apply", ""):
            return entry
    return {}


def without_shared_fields(entries: Sequence[Object], field_manager: str, owner_uid: str) -> list[Object]:
    """Return the `managedFields` of a child, in which its creator no longer shares the fields that were applied."""
    ours = applied_entry(entries, field_manager)
    result = []
    for entry in entries:
        if ours and entry.get("manager") == create_manager(field_manager):
            continue
        if entry.get("apiVersion") == ours.get("apiVersion") and _is_creator(entry, owner_uid):
            result.append(entry | {"fieldsV1": _unshared(entry["fieldsV1"], ours.get("fieldsV1", {}))})
        else:
            result.append(entry)
    return result


def _is_creator(entry: Object, owner_uid: str) -> bool:
    """Return whether a manager set the reference to the owner without server-side apply."""
    references = entry.get("fieldsV1", {}).get("f:metadata", {}).get(_REFERENCES)
    if entry.get("operation") != "Update" or references is None:
        return False
    # If the apply has changed the reference, the creator is left with only the list that contained it.
    return not references or f'k:{{"uid":"{owner_uid}"}}' in references


def _unshared(theirs: Object, ours: Object, *, independent: bool = True) -> Object:
    """Subtract one field set from another. The owner references stay, because they identify the creator."""
    kept = {}
    for key, inner in theirs.items():
        is_item = key.startswith(("k:", "v:"))
        if key not in ours or key == _REFERENCES:
            kept[key] = inner
        elif not ((independent or is_item) and _covers(ours[key], inner)):
            rest = _unshared(inner, ours[key], independent=is_item or key in _INDEPENDENT)
            if rest or not inner:
                kept[key] = rest
    return kept


def _covers(ours: Object, theirs: Object) -> bool:
    return all(
        key == "." or (key != _REFERENCES and key in ours and _covers(ours[key], inner))
        for key, inner in theirs.items()
    )
