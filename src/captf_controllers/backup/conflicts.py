"""Decides whether an existing object can stand for the one in a backup. All functions are pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from captf_controllers.api import labels
from captf_controllers.api.kinds import CLUSTER
from captf_controllers.backup.contents import Key, is_a
from captf_controllers.backup.progress import Phase, phase_of
from captf_controllers.capi.owners import is_cluster_paused
from captf_controllers.json_paths import members
from captf_runtime.objects import (
    CONFIG_MAP,
    NAMESPACE,
    SERVICE_ACCOUNT,
    Object,
    is_deleting,
    labels_of,
    name_of,
    uid_of,
)

_DATA_FIELDS: Final = ("type", "data", "binaryData")
_CLUSTER_LABELS: Final = frozenset({labels.CLUSTER_NAME, labels.MANAGED, labels.MOVE, labels.VARIABLES})


def find_conflict(saved: Object, existing: Object, fingerprint: str, *, is_continued: bool) -> str:
    """Return why an existing object prevents the restore, or "" if it does not.

    Args:
        fingerprint: the fingerprint of the backup.
        is_continued: an interrupted restore of this backup has begun to create the objects of this namespace.
    """
    key = Key.of(saved)
    if is_a(saved, CLUSTER):
        return _cluster_conflict(saved, existing, fingerprint)
    is_repeated_deletion = is_continued and is_deleting(saved)
    if is_deleting(existing) and not is_repeated_deletion:
        return f"{key} is terminating"
    if is_a(saved, NAMESPACE, SERVICE_ACCOUNT):
        return ""  # Only their labels and annotations matter, and the restore adds the missing ones.
    for field in _DATA_FIELDS:
        if (saved.get(field) or None) != (existing.get(field) or None):
            return f"{key} exists, and its {field} differs"
    if saved.get("spec") == existing.get("spec"):
        return ""
    # Newer providers may have added defaults to an object that the interrupted restore created.
    if is_continued and _is_contained(saved.get("spec"), existing.get("spec")):
        return ""
    return f"{key} exists, and its spec differs"


def unused_config_maps(objects: Sequence[Object]) -> set[Key]:
    """Return the ConfigMaps that no cluster needs, so that an existing one with other data can stand for each.

    A controller such as Istio writes its own ConfigMap into every new namespace, and again after a deletion.
    """
    named = {text for obj in objects for text in _texts_in(obj.get("spec"))}
    return {
        Key.of(obj)
        for obj in objects
        if is_a(obj, CONFIG_MAP) and name_of(obj) not in named and _CLUSTER_LABELS.isdisjoint(labels_of(obj))
    }


def _texts_in(value: object) -> Iterator[str]:
    pending = [value]
    while pending:
        if isinstance(value := pending.pop(), str):
            yield value
        pending += members(value).values()


def _cluster_conflict(saved: Object, existing: Object, fingerprint: str) -> str:
    key = Key.of(saved)
    if uid_of(existing) == uid_of(saved):
        return f"{key} is the original that was backed up"
    phase = phase_of(existing, fingerprint)
    if phase is None:
        return f"{key} exists, and was not restored from this backup"
    if phase is Phase.CREATING and not is_cluster_paused(existing):
        return f"{key} was resumed before its restore was complete: set its spec.paused to true"
    return ""


def _is_contained(saved: object, existing: object) -> bool:
    """Return whether two JSON values are equal, apart from fields that only the existing one has."""
    if isinstance(saved, dict) and isinstance(existing, dict):
        return all(_is_contained(value, existing.get(name)) for name, value in saved.items())
    if isinstance(saved, list) and isinstance(existing, list):
        return len(saved) == len(existing) and all(map(_is_contained, saved, existing))
    return saved == existing
