"""Finding, removing and retaining what CAPTF keeps for an object, in its one order.

Every step tolerates what is gone already and any other error ends the pass with the finalizer kept, so the
whole can be repeated after a crash at any point. Secrets go one at a time: the manager's role has no
``deletecollection``. State backups are unprotected and left to garbage collection: they are the last way back.

Secrets are found by selector or name, never by owner reference, which a move, a restore by hand or a crash may have
left wrong; and as metadata, for no payload is needed here.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from captf_controllers.api import names
from captf_controllers.api.finalizers import STATE_PROTECTION
from captf_controllers.api.labels import MOVE, RETAINED_FROM_UID
from captf_controllers.api.owner import Owner
from captf_controllers.deletion.decision import CleanupMode
from captf_controllers.deletion.facts import record_names, retained_by
from captf_controllers.jobs.leases import Leases, LiveLease
from captf_controllers.state.backups import backup_chunks
from captf_controllers.state.ownership import repair_owners
from captf_controllers.state.protection import discard, unprotect
from captf_controllers.state.reader import list_state
from captf_runtime.client.errors import NotFound
from captf_runtime.client.patches import patch_object
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import (
    LEASE,
    SECRET,
    Object,
    OwnerReference,
    finalizers_of,
    is_deleting,
    labels_of,
    metadata,
    name_of,
)


@dataclass(frozen=True, slots=True)
class KeptSecrets:
    """The metadata of everything that Retain keeps."""

    states: Sequence[Object] = ()
    backups: Sequence[Object] = ()
    inputs: Sequence[Object] = ()

    def __str__(self) -> str:
        return f"{len(self.states)} state, {len(self.backups)} backup and {len(self.inputs)} inputs Secrets"


def state_chunks(client: Verbs, owner: Owner) -> list[Object]:
    """Every chunk of the state, in the order of the API server (by name)."""
    return list_state(client, owner.namespace, owner.suffix)


def find_kept(client: Verbs, owner: Owner) -> KeptSecrets:
    """Everything that Retain keeps and adoption takes over."""
    states, backups, inputs = state_chunks(client, owner), backup_chunks(client, owner), []
    for name in record_names(owner):
        with suppress(NotFound):
            inputs.append(client.get(SECRET, name, owner.namespace, metadata_only=True))
    return KeptSecrets(states, backups, inputs)


def clean_up(leases: Leases, mode: CleanupMode) -> KeptSecrets | LiveLease:
    """Remove or retain Secrets and leases as ``mode`` says, and return what was retained.

    While a Job of the object may still write, nothing is touched and its run lease is returned.
    """
    client, owner, kept = leases.client, leases.owner, KeptSecrets()
    if lease := leases.live():
        return lease
    if mode == "retained":
        kept = _retain(client, owner)
    elif mode != "released":
        _remove(client, owner)
    discard(client, owner.namespace, names.plan_key_secret(owner.kind, owner.name))
    leases.delete_all()
    return kept


def _remove(client: Verbs, owner: Owner) -> None:
    """Delete the state, the backend's lock and the inputs records; let the backups go.

    Neither Terraform nor OpenTofu ever deletes its own state: a destroy empties it. Chunks that lost their owner tell
    of a deletion with ``--cascade=orphan``; then the backups get theirs back, or they would stay behind and a new
    object of the name would look like one that lost its state.
    """
    states = state_chunks(client, owner)
    repair_owners(client, owner, states=states, skip_states=True)
    for secret in states:
        discard(client, owner.namespace, name_of(secret))
    _delete_state_lock(client, owner)
    for name in record_names(owner):
        discard(client, owner.namespace, name)
    for backup in _own(backup_chunks(client, owner), owner):
        unprotect(client, backup)


def _retain(client: Verbs, owner: Owner) -> KeptSecrets:
    """Every Secret loses its references to the object and is labelled with its UID; one that has is not written."""
    found = find_kept(client, owner)
    kept = KeptSecrets(_own(found.states, owner), _own(found.backups, owner), _own(found.inputs, owner))
    for secret in (*kept.states, *kept.backups, *kept.inputs):
        # The records had moved by their owner reference.
        moves = {MOVE: ""} if secret in kept.inputs else {}
        references = metadata(secret).get("ownerReferences") or ()
        others = [item for item in references if not owner.is_named_by(OwnerReference.from_dict(item))]
        # One that was deleted already stays protected: that would be its end.
        finalizers = [
            item for item in finalizers_of(secret) if item != STATE_PROTECTION or is_deleting(secret)
        ]
        labels = {**moves, **labels_of(secret), RETAINED_FROM_UID: owner.uid}
        with suppress(NotFound):
            _change(
                client, secret, labels=labels, ownerReferences=others or None, finalizers=finalizers or None
            )
    _delete_state_lock(client, owner)
    return kept


def adopt_secrets(client: Verbs, owner: Owner) -> int:
    """Take the retained label off every Secret of the object; how many Secrets the object has then.

    What the next pass looks at first comes last, so an adoption cut short is found and finished. The number
    counts every Secret, also those that an adoption cut short had already freed.
    """
    kept, base = find_kept(client, owner), names.state_secret(owner.suffix)
    base_last = sorted(kept.states, key=lambda secret: name_of(secret) == base)
    ordered = [*kept.backups, *reversed(kept.inputs), *base_last]
    for secret in ordered:
        if RETAINED_FROM_UID in labels_of(secret):
            _change(client, secret, labels={**labels_of(secret), RETAINED_FROM_UID: None})
    return len(ordered)


def _delete_state_lock(client: Verbs, owner: Owner) -> None:
    with suppress(NotFound):
        client.delete(
            LEASE, names.state_lock_lease(owner.suffix), owner.namespace, propagation_policy="Background"
        )


def _own(secrets: Sequence[Object], owner: Owner) -> list[Object]:
    return [secret for secret in secrets if not retained_by([secret], other_than=owner.uid)]


def _change(client: Verbs, secret: Object, **fields: object) -> None:
    patch_object(
        client, SECRET, secret, {**secret, "metadata": metadata(secret) | fields}, optimistic_lock=True
    )
