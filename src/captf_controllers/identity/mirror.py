"""The credential mirror: a copy of an identity's Secret in the namespace of the objects that use it.

A Job never reads the identity's source Secret. Every object that uses the mirror has a non-controller owner reference
on it, so the garbage collector deletes the mirror after the last object even if no cleanup runs.

A Secret that has the mirror's name but not its label and annotation is never modified or deleted.
"""

from __future__ import annotations

import base64
import threading
from collections.abc import Mapping
from contextlib import AbstractContextManager, suppress
from enum import Enum
from hashlib import sha256
from typing import Any

from captf_controllers.api import labels, names, storage_keys
from captf_controllers.api.owner import Owner
from captf_runtime.client import AlreadyExists, Conflict, NotFound, retry_on_conflict
from captf_runtime.client.deletes import delete_as_read
from captf_runtime.client.verbs import Verbs
from captf_runtime.clock import SYSTEM_CLOCK, Clock
from captf_runtime.objects import (
    SECRET,
    Object,
    annotations_of,
    labels_of,
    name_of,
    namespace_of,
    resource_version_of,
)
from captf_runtime.resources.owners import references_with


class MirrorConflict(Exception):
    """An unrelated Secret has the name that the copy of an identity's credentials needs. A retry does not help."""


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


def _desired_mirror(mirror: Object, source: Object, owner: Owner) -> Object:
    """Build the Secret that copies an identity's credentials into the owner's namespace.

    An owner reference to an earlier object with the same name is replaced.
    """
    metadata = mirror["metadata"] | {
        "labels": labels_of(mirror) | {labels.MANAGED: labels.TRUE},
        "annotations": annotations_of(mirror) | {storage_keys.SOURCE_HASH: source_hash(secret_bytes(source))},
    }
    if all(reference.get("uid") != owner.uid for reference in metadata.get("ownerReferences") or ()):
        metadata["ownerReferences"] = references_with(mirror, owner.reference())
    data = source.get("data") or {}
    return mirror | {"metadata": metadata} | ({"data": data} if data or mirror.get("data") else {})


_LOCKS = tuple(threading.RLock() for _ in range(64))


def _owners_lock(namespace: str, identity: str) -> AbstractContextManager[object]:
    """Return the thread lock for updating the owner references of a copied credentials Secret.

    Without it, most concurrent updates would conflict.
    """
    return _LOCKS[hash((namespace, identity)) % len(_LOCKS)]


def ensure_mirror(
    client: Verbs, identity: str, source: Object, owner: Owner, clock: Clock = SYSTEM_CLOCK
) -> str:
    """Create or update the copy (mirror) of an identity's Secret in the owner's namespace, and return its name.

    The owner is added to the copy's owner references.

    Raises:
        MirrorConflict: a Secret with that name is not the mirror of this identity.
        ApiError: a request failed. Conflicts are retried a few times first.
    """
    name = names.credential_mirror(identity)

    def ensure() -> str:
        try:
            mirror = client.get(SECRET, name, owner.namespace)
        except NotFound:
            try:
                client.create(SECRET, _new_mirror(name, identity, source, owner), owner.namespace)
            except AlreadyExists:
                mirror = client.get(SECRET, name, owner.namespace)
            else:
                return name
        if not is_mirror_of(mirror, identity):
            raise MirrorConflict(
                f"Secret {owner.namespace}/{name} exists but is not the mirror of this identity (it needs the label "
                f"{labels.MIRRORED}=true and the annotation {storage_keys.IDENTITY}={identity}); it is "
                "never overwritten: remove or rename it"
            )
        if (wanted := _desired_mirror(mirror, source, owner)) != mirror:
            client.update(SECRET, wanted)
        return name

    def ensure_locked() -> str:
        with _owners_lock(owner.namespace, identity):
            return ensure()

    try:
        return ensure()
    except Conflict:
        return retry_on_conflict(ensure_locked, clock=clock)


def find_mirror(client: Verbs, namespace: str, identity: str) -> Object | None:
    """Return the namespace's copy (mirror) of an identity's Secret, or None.

    The identity's name may come from an untrusted annotation.
    """
    name = names.credential_mirror(identity)
    with suppress(NotFound):
        if names.is_valid_object_name(name) and is_mirror_of(
            found := client.get(SECRET, name, namespace), identity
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


def drop_mirror_owner(client: Verbs, namespace: str, uid: str, identity: str) -> MirrorResult:
    """Remove the object's owner reference from the namespace's copy (mirror) of an identity's Secret.

    Delete the copy if no owner is left.

    The result `CONFLICT` means that the mirror was modified concurrently and is unchanged by this call. The caller
    should keep its finalizer and requeue.

    Raises:
        ApiError: a request failed.
    """
    try:
        with _owners_lock(namespace, identity), suppress(NotFound):
            if mirror := find_mirror(client, namespace, identity):
                return _drop_owner(client, mirror, uid)
    except Conflict:
        return MirrorResult.CONFLICT
    return MirrorResult.KEPT


def _drop_owner(client: Verbs, mirror: Object, uid: str) -> MirrorResult:
    owners = mirror["metadata"].get("ownerReferences") or []
    left = [reference for reference in owners if reference.get("uid") != uid]
    if not left:
        # This includes a mirror without owners, which an orphan deletion leaves and nothing else would delete.
        delete_as_read(client, SECRET, mirror)
        return MirrorResult.DELETED
    if left == owners:
        return MirrorResult.KEPT
    patch = {"metadata": {"resourceVersion": resource_version_of(mirror), "ownerReferences": left}}
    client.patch(SECRET, name_of(mirror), patch, namespace_of(mirror))
    return MirrorResult.DROPPED


def _new_mirror(name: str, identity: str, source: Object, owner: Owner) -> Object:
    marks = {"labels": {labels.MIRRORED: labels.TRUE}, "annotations": {storage_keys.IDENTITY: identity}}
    # The mirror is always Opaque, because the API server requires certain keys in Secrets of other types.
    empty = {"metadata": {"name": name, "namespace": owner.namespace, **marks}, "type": "Opaque"}
    return _desired_mirror(empty, source, owner)
