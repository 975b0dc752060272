"""Gather the evidence that a deletion is a side effect of an uninstall, a restore or a `clusterctl move`."""

from __future__ import annotations

from dataclasses import replace

from captf_controllers.api import reasons
from captf_controllers.api.annotations import DELETE_FOR_MOVE
from captf_controllers.api.kinds import OWNER_KINDS
from captf_controllers.capi.owners import Owners, owner_reference
from captf_controllers.deletion.crds import cascading_kinds, read_crd
from captf_controllers.deletion.owner_chain import find_outdated_reference
from captf_controllers.ledger import storage
from captf_controllers.observe.evidence import Evidence
from captf_controllers.observe.side_effects import (
    Crd,
    MoveEvidence,
    Ownership,
    SideEffect,
    caused_by_crd,
    caused_by_stale_owner,
    is_left_behind,
    left_behind_message,
)
from captf_runtime.client import Client
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import (
    deletion_timestamp_of,
    owner_references,
)


def observe_deletion_cause(
    client: Verbs, discovery: Client, evidence: Evidence, *, pause_observable: bool = True
) -> None:
    """Set `side_effect` if a move, a restore or an uninstall caused the deletion. `owners` must be set.

    Args:
        pause_observable: the caller would have noticed a pause of the Cluster before the owner was deleted.
    """
    evidence.side_effect = find_side_effect(client, discovery, evidence, evidence.owners) or find_left_behind(
        evidence, pause_observable=pause_observable
    )


def find_side_effect(
    client: Verbs, discovery: Client, evidence: Evidence, owners: Owners
) -> SideEffect | None:
    """Return why the deletion of an object is not a request to destroy it, or None if it is one.

    A side effect that an earlier reconcile found stays until a user confirms the destroy, because its evidence
    can disappear: Cluster API repairs owner references, and CRDs are installed again.
    """
    deleted = deletion_timestamp_of(evidence.obj)
    if deleted is None or evidence.destroy_confirmed:
        return None
    if evidence.previous.side_effect is not None:
        return evidence.previous.side_effect
    if evidence.status.active_job is not None and evidence.status.active_job.operation == "destroy":
        return None  # Checked before the Job was created.
    # A drain or a webhook can delay the object's deletion until long after the deletion of its owner.
    deleted = min(deleted, deletion_timestamp_of(owners.owner or {}) or deleted)
    crds = _read_crds(client, discovery, evidence, owners)
    return caused_by_crd(crds, created=evidence.created, deleted=deleted) or _stale_owner(
        client, evidence, owners
    )


def find_left_behind(evidence: Evidence, *, pause_observable: bool) -> SideEffect | None:
    """Return the side effect if a `clusterctl move` may have left a terminating object behind. Pure.

    A paused Cluster postpones the check, because the status records that pause. An object that only its annotation
    pauses is checked at once: later, its deletion would look like one that a reconcile has accepted.
    """
    if not evidence.deleting or evidence.owners.pausing_cluster:
        return None
    move = MoveEvidence(
        confirmed=evidence.destroy_confirmed,
        marked_for_move=evidence.annotation(DELETE_FOR_MOVE) is not None,
        owner_missing=evidence.owners.owner_gone,
        paused_since=evidence.previous.cluster_paused_since,
        deleting_since=evidence.previous.deleting_since,
        pause_observable=pause_observable,
    )
    if not is_left_behind(move):
        return None
    return SideEffect(reasons.LEFT_BEHIND, left_behind_message(move, OWNER_KINDS[evidence.kind.kind].kind))


def was_reconciled(evidence: Evidence) -> bool:
    """Return whether the object's status shows that an earlier reconcile verified its Cluster API owner.

    A restore from a backup drops the status, so the result is False for an object that was just restored.
    """
    return bool(evidence.status.state_secret_suffix)


def _read_crds(client: Verbs, discovery: Client, evidence: Evidence, owners: Owners) -> list[Crd]:
    own, of_owner, *others = (
        read_crd(client, discovery, kind) for kind in cascading_kinds(evidence.kind, owners.owner)
    )
    # A server that has no CRD for the object itself serves its kinds in another way.
    return [own, replace(of_owner, of_missing_owner=owners.owner_gone and not own.missing), *others]


def _stale_owner(client: Verbs, evidence: Evidence, owners: Owners) -> SideEffect | None:
    reference = owner_reference(evidence.obj, OWNER_KINDS[evidence.kind.kind])
    if reference is None:
        return None
    verified = was_reconciled(evidence)
    secrets = storage.load(client, evidence.ledger).secrets if owners.owner_gone or not verified else ()
    return caused_by_stale_owner(
        Ownership(
            owner=f"{reference.kind} {reference.name}",
            missing=owners.owner_gone,
            replaced=owners.owner_replaced,
            outdated_above=find_outdated_reference(client, evidence),
            verified=verified,
            restored_secrets=any(
                evidence.owner.is_named_by(one) and one.uid != evidence.uid
                for secret in secrets
                for one in owner_references(secret)
            ),
        )
    )
