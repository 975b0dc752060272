"""Marks the objects whose state is as old as the backup. Their Jobs then compare every name. Pure."""

from __future__ import annotations

from captf_controllers.api.kinds import WORKLOAD_KINDS
from captf_controllers.backup.contents import is_a
from captf_controllers.ledger.marks import AFTER_RESTORE
from captf_runtime.objects import Object, annotations_of, metadata


def mark_as_restored(saved: Object) -> Object:
    """Return a cluster, machine or pool with the mark, and any other object unchanged."""
    if not is_a(saved, *WORKLOAD_KINDS):
        return saved
    return saved | {
        "metadata": {**metadata(saved), "annotations": {**annotations_of(saved), **AFTER_RESTORE}}
    }
