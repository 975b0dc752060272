"""Detect a deletion that is a side effect of an uninstall, a restore or a `clusterctl move`. Pure.

Kubernetes sets the same `deletionTimestamp` whether a user, Cluster API, the CRD finalizer or the garbage collector
deletes an object. Only the first two are requests to destroy infrastructure. The functions here recognise the other
two from the CRDs and from the object's owner. `deletion.cause` gathers their arguments.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime

from captf_controllers.api import reasons


@dataclass(frozen=True, slots=True)
class SideEffect:
    """Why a deletion is not treated as a request to destroy: the reason and message of the `Paused` condition."""

    reason: str
    message: str


@dataclass(frozen=True, slots=True)
class Crd:
    """A CRD whose deletion cascades to the object.

    Args:
        created: its creation time, or None if that is unknown.
        of_missing_owner: it defines the kind of the object's owner, and that owner does not exist.
    """

    name: str
    terminating: bool = False
    missing: bool = False
    created: datetime | None = None
    of_missing_owner: bool = False


def caused_by_crd(crds: Iterable[Crd], *, created: datetime, deleted: datetime) -> SideEffect | None:
    """Return the side effect if one of `crds` is terminating, or was deleted during the life of the object.

    A CRD whose finalizer is removed by hand leaves its terminating objects in etcd. They reappear when the CRD is
    installed again, and are then older than the CRD.

    Args:
        created: the object's `creationTimestamp`.
        deleted: the `deletionTimestamp` of the object, or of its owner if that is earlier.
    """
    for crd in crds:
        if crd.terminating:
            happened = "is terminating"
        elif crd.missing and crd.of_missing_owner:
            happened = "was deleted"
        elif crd.created and created < crd.created and (deleted <= crd.created or crd.of_missing_owner):
            happened = "was deleted and installed again"
        else:
            continue
        message = (
            f"the CRD {crd.name} {happened}, so an uninstall or a prune may have deleted this object while its "
            "cluster is still in use"
        )
        return SideEffect(reasons.CRD_DELETED, message)
    return None


@dataclass(frozen=True, slots=True, kw_only=True)
class Ownership:
    """The relation between a terminating object and the Cluster API owner in its owner reference.

    Args:
        owner: kind and name of that owner, such as `Machine m1`.
        missing: no object has the UID in the reference.
        replaced: an object with that name and another UID exists, is not terminating, and refers to this object.
        outdated_above: the owner is terminating, and a reference above it may name an earlier UID of this
            object, such as `MachineSet workers`.
        verified: the controller has seen this object together with its owner before.
        restored_secrets: the object's Secrets are owned by an earlier object with the same name.
    """

    owner: str
    missing: bool = False
    replaced: bool = False
    outdated_above: str = ""
    verified: bool = True
    restored_secrets: bool = False


def caused_by_stale_owner(ownership: Ownership) -> SideEffect | None:
    """Return the side effect if the garbage collector deleted the object because of an outdated owner UID.

    A restore gives every object a new UID, so owner references from the backup point to nothing. By the time the
    controller reconciles the object, its owner may be restored, still missing, or already written into the reference
    by Cluster API. The garbage collector may also have deleted the owner, whose deletion Cluster API passes on.
    """
    owner = ownership.owner
    if ownership.replaced:
        found = f"{owner} exists and refers to this object, but has a different UID than the owner reference"
    elif ownership.missing and (not ownership.verified or ownership.restored_secrets):
        found = f"the owner reference names a UID of {owner} that this object was never seen with"
    elif not ownership.verified and ownership.restored_secrets:
        found = (
            "this object was deleted before its first reconcile, and its Secrets name an earlier UID of it"
        )
    elif ownership.outdated_above:
        above = ownership.outdated_above
        found = f"{owner} is being deleted, and an owner reference may name an earlier UID of {above}"
    else:
        return None
    return SideEffect(
        reasons.STALE_OWNER_REFERENCE,
        f"{found}, so the garbage collector may have deleted it after a restore from a backup",
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class MoveEvidence:
    """The evidence that a `clusterctl move` caused the deletion of an object that is not paused.

    Args:
        confirmed: a user has requested the destroy with the `captf.io/destroy-infrastructure` annotation.
        marked_for_move: clusterctl has set its delete-for-move annotation, which it does after copying all objects.
        owner_missing: the owner reference names an owner that does not exist.
        paused_since: when the controller first saw the Cluster paused, or None if it was last seen unpaused.
        deleting_since: when the controller first saw the deletion, or None if this reconcile is the first.
        pause_observable: this manager was already watching the owner, so it would have noticed a pause.
    """

    confirmed: bool = False
    marked_for_move: bool = False
    owner_missing: bool = False
    paused_since: datetime | None = None
    deleting_since: datetime | None = None
    pause_observable: bool = True


def is_left_behind(evidence: MoveEvidence) -> bool:
    """Return True if the object may be deleted only because a move deleted its owner while the Cluster was paused.

    A move pauses the Cluster, copies the objects that it discovers, and force-deletes the originals. It does not
    discover an object whose CRD lacks the label ``clusterctl.cluster.x-k8s.io``. The garbage collector then deletes
    that object, and a destroy would damage a cluster that is now managed elsewhere. In a normal deletion, Cluster API
    keeps the owner until its infrastructure object is deleted. A deletion that began before the pause was requested by
    a user and continues.
    """
    if evidence.confirmed:
        return False
    if evidence.marked_for_move:
        return True
    if not evidence.owner_missing:
        return False
    if evidence.paused_since is not None:
        return evidence.deleting_since is None or evidence.deleting_since >= evidence.paused_since
    return evidence.deleting_since is None and not evidence.pause_observable


def left_behind_message(evidence: MoveEvidence, owner: str) -> str:
    """Return the `Paused` message for an object that `clusterctl move` did not move.

    ``owner`` is the kind of its owner.
    """
    if evidence.marked_for_move:
        return "an unfinished clusterctl move deleted this object, and the target management cluster has a copy of it"
    when = (
        "while the Cluster was paused"
        if evidence.paused_since is not None
        else "while no manager was watching the Cluster, or at the start of a pause"
    )
    return (
        f"the {owner} that owns this object was deleted {when}. A clusterctl move may have moved the {owner} "
        "without this object, so a running cluster may still use the infrastructure"
    )
