"""The credential mirror: a copy of an identity's Secret in the namespace of the objects that use it.

A Job never reads the identity's source Secret. Every object that uses the mirror has a non-controller owner reference
on it, so the garbage collector deletes the mirror after the last object even if no cleanup runs.

The mirror's size depends on the number of its owners, so adding or removing one does not transfer the Secret. The
functions read it from a cache, patch single entries, and combine the changes of concurrent reconciles in one request.
Every write has a resourceVersion precondition. A failed write makes the next read go to the API server.

A Secret that has the mirror's name but not its label and annotation is never modified or deleted.
"""

from __future__ import annotations

import base64
from collections.abc import Mapping
from contextlib import suppress
from enum import Enum
from hashlib import sha256
from typing import Any

from captf_controllers.api import labels, names, storage_keys
from captf_controllers.api.owner import Owner
from captf_controllers.identity.mirror_owners import (
    MAX_MIRROR_BYTES,
    OwnerQueue,
    owner_queue,
    owners_after,
    removal_delay,
)
from captf_runtime.client import AlreadyExists, Conflict, NotFound, Reader, retry_on_conflict
from captf_runtime.client.deletes import delete_as_read
from captf_runtime.client.verbs import Verbs
from captf_runtime.clock import SYSTEM_CLOCK, Clock
from captf_runtime.objects import SECRET, Object, annotations_of, labels_of


class MirrorUnavailable(Exception):
    """An unrelated Secret has the mirror's name, or the mirror has no room for another owner. A user must act."""


class MirrorResult(Enum):
    """The effect on the namespace's copy of an identity's Secret when an object stops using it."""

    KEPT = "unchanged: the mirror does not exist, or the object was not an owner"
    DROPPED = "other objects still own it"
    DELETED = "the mirror Secret was deleted because it had no other owner"
    CONFLICT = "the mirror was modified concurrently"


def source_hash(data: Mapping[str, bytes]) -> str:
    """Return a hash of the data of an identity's Secret, used to detect that a copy (mirror) of it is outdated.

    The hash is the lower-case hexadecimal SHA-256 of the entries, sorted by the bytes of their keys. Each key and each
    value is preceded by its length as an 8-byte big-endian integer.
    """
    digest = sha256()
    for key, value in sorted((key.encode(), value) for key, value in data.items()):
        for part in (key, value):
            digest.update(len(part).to_bytes(8, "big"))
            digest.update(part)
    return digest.hexdigest()


def secret_bytes(secret: Mapping[str, Any]) -> dict[str, bytes]:
    """Return the base64-decoded data of a Secret."""
    return {key: base64.b64decode(value or "") for key, value in (secret.get("data") or {}).items()}


def mirrored_identity(secret: Mapping[str, Any]) -> str:
    """Return the name of the identity whose credentials a Secret copies, or "" if it is not labelled as a copy."""
    if labels_of(secret).get(labels.MIRRORED) != labels.TRUE:
        return ""
    return annotations_of(secret).get(storage_keys.IDENTITY, "")


def is_mirror_of(secret: Mapping[str, Any], identity: str) -> bool:
    """Return whether the Secret is CAPTF's copy of the credentials of this TerraformClusterIdentity."""
    return identity != "" and mirrored_identity(secret) == identity


def _with_source(mirror: Object, source: Object) -> Object:
    """Return the mirror with the data of the identity's Secret, and the label and annotation that go with it."""
    metadata = mirror["metadata"] | {
        "labels": labels_of(mirror) | {labels.MANAGED: labels.TRUE},
        "annotations": annotations_of(mirror) | {storage_keys.SOURCE_HASH: source_hash(secret_bytes(source))},
    }
    data = source.get("data") or {}
    return mirror | {"metadata": metadata} | ({"data": data} if data or mirror.get("data") else {})


def _new_mirror(name: str, identity: str, source: Object, owner: Owner) -> Object:
    metadata = {
        "name": name,
        "namespace": owner.namespace,
        "labels": {labels.MIRRORED: labels.TRUE},
        "annotations": {storage_keys.IDENTITY: identity},
        "ownerReferences": [owner.reference().to_dict()],
    }
    # The mirror is always Opaque, because the API server requires certain keys in Secrets of other types.
    return _with_source({"metadata": metadata, "type": "Opaque"}, source)


def _has_owner(references: list[Object], uid: str) -> bool:
    return any(reference["uid"] == uid for reference in references)


def _owners_of(mirror: Object) -> list[Object]:
    return mirror["metadata"].get("ownerReferences") or []


def ensure_mirror(
    client: Verbs, cache: Reader, identity: str, source: Object, owner: Owner, clock: Clock = SYSTEM_CLOCK
) -> str:
    """Create or update the copy (mirror) of an identity's Secret in the owner's namespace, and return its name.

    The owner is added to the copy's owner references, where it replaces an earlier object with the same name.

    Args:
        cache: reads the mirror. It may lag, but must show the writes of `client`.

    Raises:
        MirrorUnavailable: a Secret with that name is not the mirror of this identity, or the mirror is full.
        ApiError: a request failed. Conflicts are retried a few times first.
    """
    name = names.credential_mirror(identity)
    queue = owner_queue(owner.namespace, identity)

    def ensure() -> None:
        with queue.announce(owner.uid, owner.reference()), queue.lock:
            try:
                mirror = cache.get(SECRET, name, owner.namespace)
            except NotFound:
                with suppress(AlreadyExists):
                    client.create(SECRET, _new_mirror(name, identity, source, owner), owner.namespace)
                    return
                mirror = client.get(SECRET, name, owner.namespace)
            if not is_mirror_of(mirror, identity):
                raise MirrorUnavailable(
                    f"Secret {owner.namespace}/{name} exists but is not the mirror of this identity (it needs the "
                    f"label {labels.MIRRORED}=true and the annotation {storage_keys.IDENTITY}={identity}); it is "
                    "never overwritten: remove or rename it"
                )
            if (wanted := _with_source(mirror, source)) != mirror:
                mirror = client.update(SECRET, wanted)
            if not _has_owner(_owners_of(mirror), owner.uid):
                _add_owner(client, mirror, owner, queue)

    try:
        retry_on_conflict(ensure, clock=clock)
    except NotFound:
        ensure()  # The cache showed a deleted mirror. The failed write has removed it from the cache.
    return name


def _add_owner(client: Verbs, mirror: Object, owner: Owner, queue: OwnerQueue) -> None:
    references = owners_after(mirror, queue.changes())
    if not _has_owner(references, owner.uid):
        raise MirrorUnavailable(
            f"Secret {owner.namespace}/{mirror['metadata']['name']} lists each of the {len(references)} objects that "
            f"use this identity in the namespace, and has reached its limit of {MAX_MIRROR_BYTES // 1024} KiB. Delete "
            "objects, or give new objects another TerraformClusterIdentity, which may name the same Secret"
        )
    client.set_owner_references(SECRET, mirror, references)


def find_mirror(reader: Reader, namespace: str, identity: str) -> Object | None:
    """Return the namespace's copy (mirror) of an identity's Secret, or None.

    The identity's name may come from an untrusted annotation.
    """
    name = names.credential_mirror(identity)
    with suppress(NotFound):
        if names.is_valid_object_name(name) and is_mirror_of(
            found := reader.get(SECRET, name, namespace), identity
        ):
            return found
    return None


def remove_mirror(client: Verbs, namespace: str, identity: str) -> bool:
    """Delete the namespace's copy (mirror) of an identity's Secret, and return whether this call deleted it."""
    with suppress(NotFound, Conflict):
        if mirror := find_mirror(client, namespace, identity):
            delete_as_read(client, SECRET, mirror)
            return True
    return False


def drop_mirror_owner(
    client: Verbs, cache: Reader, namespace: str, uid: str, identity: str, clock: Clock = SYSTEM_CLOCK
) -> MirrorResult:
    """Remove the object's owner reference from the namespace's copy (mirror) of an identity's Secret.

    Delete the copy if no owner is left. With many owners, this first waits for other removals (`removal_delay`).

    The result `CONFLICT` means that the mirror was modified concurrently and is unchanged by this call. The caller
    should keep its finalizer and requeue.

    Args:
        cache: reads the mirror. It may lag, but must show the writes of `client`.

    Raises:
        ApiError: a request failed.
    """
    queue = owner_queue(namespace, identity)
    try:
        with queue.announce(uid, None), suppress(NotFound):
            if mirror := find_mirror(cache, namespace, identity):
                clock.sleep(removal_delay(mirror))
            with queue.lock:
                if mirror := find_mirror(cache, namespace, identity):
                    return _drop_owner(client, mirror, uid, queue)
    except Conflict:
        return MirrorResult.CONFLICT
    return MirrorResult.KEPT


def _drop_owner(client: Verbs, mirror: Object, uid: str, queue: OwnerQueue) -> MirrorResult:
    references = owners_after(mirror, queue.changes())
    if not references:
        # This includes a mirror without owners, which an orphan deletion leaves and nothing else would delete.
        delete_as_read(client, SECRET, mirror)
        return MirrorResult.DELETED
    if not _has_owner(_owners_of(mirror), uid):
        return MirrorResult.KEPT
    client.set_owner_references(SECRET, mirror, references)
    return MirrorResult.DROPPED
