"""Denies an update that would drop metadata by accident which the manager cannot restore. All functions are pure.

`kubectl replace` and Argo CD's `Replace=true` overwrite an object with its manifest, which has neither a finalizer nor
the ledger's annotations. A terminating object would disappear at once, and the garbage collector would delete its
state. A live object gets the finalizer back from the manager, and also each annotation that follows from its Secrets.

An admission request does not show whether it is a PUT or a PATCH. A replacement differs from the deliberate removal of
the finalizer because it also drops the owner references, or an annotation that records an apply. A restored object
may have no owner reference, and an unfinished first apply does not set `captf.io/applied-as`.
"""

from __future__ import annotations

from typing import Final

from captf_controllers.api.finalizers import finalizer_of
from captf_controllers.api.workspace import WorkspaceStatus
from captf_controllers.ledger.marks import APPLY_EVIDENCE, WITHOUT_COPY
from captf_controllers.observe.previous import read_previous
from captf_controllers.webhooks.policy import forbidden
from captf_runtime.objects import Object, annotations_of, has_finalizer, is_deleting, owner_references
from captf_runtime.resources import status_of
from captf_runtime.webhook import Violation

_RECORDS: Final = (*WITHOUT_COPY, *APPLY_EVIDENCE)


def check_replacement(kind: str, new: Object, old: Object | None) -> list[Violation]:
    """Deny a replacement of a cluster, machine or pool that would lose something. `old` is None on a create."""
    if old is None or not is_replacement(kind, new, old):
        return []
    if is_deleting(old):
        message = (
            "replacing this terminating object would remove its finalizer, so its state would be deleted without a "
            "destroy. Use kubectl apply instead. If the deletion does not finish, run captf why"
        )
        return [forbidden("metadata.finalizers", message)]
    if lost := [key for key in _only_records(old) if key not in annotations_of(new)]:
        message = (
            f"replacing this object would remove {', '.join(lost)}, and CAPTF has no other copy of that record. "
            "Use kubectl apply instead"
        )
        return [forbidden("metadata.annotations", message)]
    return []


def _only_records(obj: Object) -> list[str]:
    """Return the object's annotations that the manager could not write again. Some of them need a readable state.

    After a restore or a move, the status is empty until the owner is verified, so it does not show such a state.
    """
    status = status_of(obj, WorkspaceStatus)
    may_lack_state = not status.state_secret_suffix or read_previous(obj, status).state_held
    keys = _RECORDS if may_lack_state else WITHOUT_COPY
    return [key for key in keys if key in annotations_of(obj)]


def is_replacement(kind: str, new: Object, old: Object) -> bool:
    """Return whether an update drops CAPTF's finalizer together with other metadata that no manifest has."""
    finalizer = finalizer_of(kind)
    drops_finalizer = has_finalizer(old, finalizer) and not has_finalizer(new, finalizer)
    drops_owners = bool(owner_references(old)) and not owner_references(new)
    drops_annotation = any(key in annotations_of(old) and key not in annotations_of(new) for key in _RECORDS)
    return drops_finalizer and (drops_owners or drops_annotation)


def replacement_expression(kind: str) -> str:
    """Return `is_replacement` in CEL, with which the API server selects these updates without a manager."""

    def drops(field: str, item: str) -> str:
        old = f"oldObject.metadata.{field}"
        new = f"object.metadata.{field}"
        return f"has({old}) && '{item}' in {old} && !(has({new}) && '{item}' in {new})"

    drops_owners = "has(oldObject.metadata.ownerReferences) && !has(object.metadata.ownerReferences)"
    drops_annotation = " || ".join(drops("annotations", key) for key in _RECORDS)
    return f"{drops('finalizers', finalizer_of(kind))} && ({drops_owners} || {drops_annotation})"
