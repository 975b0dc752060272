"""The annotation in which a restore records its progress on each Cluster, so that it can be repeated. Pure.

A restore creates all objects before it moves any Cluster past `CREATING`. One Cluster in a later phase therefore shows
that its namespace is complete. A repeated restore creates nothing there, because an object that is missing now was
deleted on purpose. A restore of the whole backup also records that fact, which covers the namespaces that have no
Cluster left.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum

from captf_controllers.api.kinds import CLUSTER
from captf_controllers.api.storage_keys import RESTORE_PROGRESS
from captf_controllers.backup.contents import is_a
from captf_runtime.objects import Object, annotations_of, namespace_of


class Phase(StrEnum):
    """How far the restore of a Cluster is."""

    #: Objects of the backup may be missing.
    CREATING = "creating"
    #: All objects exist, but the Nodes have not matched the Machines yet.
    COMPARING = "comparing"
    #: The restore never changes the Cluster again.
    DONE = "done"


def annotation(fingerprint: str, phase: Phase, *, is_whole: bool = False) -> dict[str, str]:
    """Return the annotation for a Cluster from the backup with this fingerprint.

    Args:
        is_whole: the objects of all namespaces in the backup have been created.
    """
    scope = "/all" if is_whole else ""
    return {RESTORE_PROGRESS: f"{fingerprint}{scope}/{phase}"}


def is_whole_restored(cluster: Object, fingerprint: str) -> bool:
    """Return whether a Cluster records that the objects of all namespaces in this backup have been created."""
    return annotations_of(cluster).get(RESTORE_PROGRESS, "").startswith(f"{fingerprint}/all/")


def phase_of(cluster: Object, fingerprint: str) -> Phase | None:
    """Return the phase of a Cluster, or None if it was not restored from the backup with this fingerprint."""
    found = annotations_of(cluster).items()
    is_whole = is_whole_restored(cluster, fingerprint)
    for phase in Phase:
        if annotation(fingerprint, phase, is_whole=is_whole).items() <= found:
            return phase
    return None


def is_incomplete(obj: Object) -> bool:
    """Return whether the object is a Cluster for which a restore of any backup still has to create objects."""
    return is_a(obj, CLUSTER) and annotations_of(obj).get(RESTORE_PROGRESS, "").endswith(f"/{Phase.CREATING}")


def namespaces_in(clusters: Iterable[Object], fingerprint: str, *phases: Phase) -> set[str]:
    """Return the namespaces in which a Cluster from this backup has one of the phases."""
    return {namespace_of(cluster) for cluster in clusters if phase_of(cluster, fingerprint) in phases}
