"""The annotation in which a restore records its progress on each Cluster, so that it can be repeated. Pure.

A restore creates all objects before it moves any Cluster past `CREATING`. One Cluster in a later phase therefore shows
that its namespace is complete. A repeated restore creates nothing there, because an object that is missing now was
deleted on purpose. A restore of the whole backup also records that fact, which covers the namespaces that have no
Cluster left.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence, Set
from dataclasses import dataclass
from enum import StrEnum

from captf_controllers.api.kinds import CLUSTER
from captf_controllers.api.storage_keys import RESTORE_PROGRESS
from captf_controllers.backup.contents import home_of, is_a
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


def is_unfinished(cluster: Object) -> bool:
    """Return whether a restore of any backup has created a Cluster, but has not found that its Nodes match."""
    recorded = annotations_of(cluster).get(RESTORE_PROGRESS, "")
    return recorded.endswith((f"/{Phase.CREATING}", f"/{Phase.COMPARING}"))


@dataclass(frozen=True, slots=True)
class EarlierRestore:
    """How far earlier restores of the same backup have got.

    Attributes:
        begun: the namespaces in which a restore was interrupted while it created objects.
        complete: the namespaces whose objects have all been created.
        was_whole: the objects of all namespaces in the backup have been created.
        has_all_clusters: the namespace of every selected Cluster is complete.
    """

    begun: Set[str]
    complete: Set[str]
    was_whole: bool
    has_all_clusters: bool


def earlier_restore(saved: Sequence[Object], existing: Sequence[Object], fingerprint: str) -> EarlierRestore:
    """Return what the existing Clusters record about the saved Clusters of the backup with this fingerprint."""
    complete = _namespaces_in(existing, fingerprint, Phase.COMPARING, Phase.DONE)
    return EarlierRestore(
        begun=_namespaces_in(existing, fingerprint, Phase.CREATING),
        complete=complete,
        was_whole=any(is_whole_restored(cluster, fingerprint) for cluster in existing),
        has_all_clusters=bool(saved) and complete.issuperset(map(namespace_of, saved)),
    )


def must_exist(saved: Object, earlier: EarlierRestore, *, exists: bool) -> bool:
    """Return whether this restore must create an object, or find an equal one."""
    if home_of(saved) in earlier.complete:
        return False  # Anything that is missing there was deleted on purpose.
    if earlier.was_whole:
        # A missing namespace was deleted or moved to another management cluster, so its saved states are outdated.
        return home_of(saved) in earlier.begun
    if earlier.has_all_clusters:
        return not exists  # A shared object, such as the credentials of an identity, may have changed since.
    return True


def _namespaces_in(clusters: Iterable[Object], fingerprint: str, *phases: Phase) -> set[str]:
    return {namespace_of(cluster) for cluster in clusters if phase_of(cluster, fingerprint) in phases}
