"""The credential mirror: a copy of an identity's Secret in the namespace of the objects that use it.

A Job never reads the operator's Secret. The mirror is owned, without control, by every object that uses it,
so that Kubernetes collects it when the last of them is gone even if nobody cleaned up.

A Secret of the mirror's name that is not the mirror of that identity (somebody else's, or a tenant's
attempt at one) is never overwritten, owned or deleted.
"""

from __future__ import annotations

import base64
import threading
from collections.abc import Mapping
from contextlib import AbstractContextManager, suppress
from enum import Enum
from hashlib import sha256
from typing import Any

from captf_controllers.api import annotations as keys
from captf_controllers.api import labels, names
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
    """A Secret of the mirror's name exists and is not the mirror. A retry cannot mend it."""


class MirrorResult(Enum):
    """What became of the mirror when an object stopped using it."""

    KEPT = "not touched: it is absent, not a mirror, or the object was no owner"
    DROPPED = "other objects still own it"
    DELETED = "the object was its last owner"
    CONFLICT = "somebody changed it meanwhile: look again"


def source_hash(data: Mapping[str, bytes]) -> str:
    """Hash of a Secret's data that tells when a mirror is out of date.

    Lower-case hex SHA-256 over the keys in ascending byte order; for each: the key's length in 8 bytes
    big-endian, the key, the value's length likewise, the value.
    """
    digest = sha256()
    for key, value in sorted((key.encode(), value) for key, value in data.items()):
        for part in (key, value):
            digest.update(len(part).to_bytes(8, "big"))
            digest.update(part)
    return digest.hexdigest()


def secret_bytes(secret: Mapping[str, Any]) -> dict[str, bytes]:
    """The decoded data of a Secret."""
    return {key: base64.b64decode(value or "") for key, value in (secret.get("data") or {}).items()}


def mirrored_identity(secret: Mapping[str, Any]) -> str:
    """The identity that a Secret mirrors, "" when it is not labelled as a mirror."""
    if labels_of(secret).get(labels.MIRRORED) != labels.TRUE:
        return ""
    return annotations_of(secret).get(keys.IDENTITY, "")


def is_mirror_of(secret: Mapping[str, Any], identity: str) -> bool:
    """Whether a Secret is the mirror of this identity."""
    return identity != "" and mirrored_identity(secret) == identity


def _up_to_date(mirror: Object, source: Object, owner: Owner) -> Object:
    """The mirror as it should be. A reference to an earlier object of the owner's name is replaced. Pure."""
    metadata = mirror["metadata"] | {
        "labels": labels_of(mirror) | {labels.MANAGED: labels.TRUE},
        "annotations": annotations_of(mirror) | {keys.SOURCE_HASH: source_hash(secret_bytes(source))},
    }
    if all(reference.get("uid") != owner.uid for reference in metadata.get("ownerReferences") or ()):
        metadata["ownerReferences"] = references_with(mirror, owner.reference())
    data = source.get("data") or {}
    return mirror | {"metadata": metadata} | ({"data": data} if data or mirror.get("data") else {})


_TURNS = tuple(threading.RLock() for _ in range(64))


def _turn(namespace: str, identity: str) -> AbstractContextManager[object]:
    """Workers take turns at a mirror's owners: of ten that write the version they read, nine would begin again."""
    return _TURNS[hash((namespace, identity)) % len(_TURNS)]


def ensure_mirror(
    client: Verbs, identity: str, source: Object, owner: Owner, clock: Clock = SYSTEM_CLOCK
) -> str:
    """Make sure that the namespace has the mirror, up to date, with this object among its owners; its name.

    Raises:
        MirrorConflict: a Secret of that name is not the mirror of this identity.
        ApiError: a request failed; a conflict only after a few tries.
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
                f"Secret {owner.namespace}/{name} exists and is not the mirror of this identity (label "
                f"{labels.MIRRORED}=true and annotation {keys.IDENTITY}={identity} are what tells); it is "
                "never overwritten: remove or rename it"
            )
        if (wanted := _up_to_date(mirror, source, owner)) != mirror:
            client.update(SECRET, wanted)
        return name

    def in_turn() -> str:
        with _turn(owner.namespace, identity):
            return ensure()

    try:
        return ensure()
    except Conflict:
        return retry_on_conflict(in_turn, clock=clock)


def find_mirror(client: Verbs, namespace: str, identity: str) -> Object | None:
    """The mirror of an identity, which an annotation may have named that anybody can write."""
    name = names.credential_mirror(identity)
    with suppress(NotFound):
        if names.may_name_object(name) and is_mirror_of(
            found := client.get(SECRET, name, namespace), identity
        ):
            return found
    return None


def remove_mirror(client: Verbs, namespace: str, identity: str) -> bool:
    """Delete the mirror of an identity that may not be used here any more; True for the one call that did."""
    with suppress(NotFound, Conflict):
        if mirror := find_mirror(client, namespace, identity):
            delete_as_read(client, SECRET, mirror)
            return True
    return False


def drop_mirror_owner(client: Verbs, namespace: str, uid: str, identity: str) -> MirrorResult:
    """Take the object off the owners of the mirror; the last one out deletes it.

    `CONFLICT` means that another object added itself meanwhile: nothing was deleted, the finalizer stays, and
    the pass looks again after the cache-lag delay. It is no error.

    Raises:
        ApiError: a request failed.
    """
    try:
        with _turn(namespace, identity), suppress(NotFound):
            if mirror := find_mirror(client, namespace, identity):
                return _drop_owner(client, mirror, uid)
    except Conflict:
        return MirrorResult.CONFLICT
    return MirrorResult.KEPT


def _drop_owner(client: Verbs, mirror: Object, uid: str) -> MirrorResult:
    owners = mirror["metadata"].get("ownerReferences") or []
    left = [reference for reference in owners if reference.get("uid") != uid]
    if not left:
        # Also one without any owner, as an orphaning deletion leaves it: nothing else would ever remove it.
        delete_as_read(client, SECRET, mirror)
        return MirrorResult.DELETED
    if left == owners:
        return MirrorResult.KEPT
    patch = {"metadata": {"resourceVersion": resource_version_of(mirror), "ownerReferences": left}}
    client.patch(SECRET, name_of(mirror), patch, namespace_of(mirror))
    return MirrorResult.DROPPED


def _new_mirror(name: str, identity: str, source: Object, owner: Owner) -> Object:
    marks = {"labels": {labels.MIRRORED: labels.TRUE}, "annotations": {keys.IDENTITY: identity}}
    # Whatever the source's type: a typed Secret would be refused for keys that its type asks for.
    empty = {"metadata": {"name": name, "namespace": owner.namespace, **marks}, "type": "Opaque"}
    return _up_to_date(empty, source, owner)
