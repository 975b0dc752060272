"""Collects the changes that concurrent reconciles make to the owners of a credential mirror, and limits their number.

Every write of the mirror stores all of its owners in etcd again, and sends them to each watcher. A reconcile therefore
announces its change before it waits for the lock. The holder of the lock writes all announced changes in one request.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final
from weakref import WeakValueDictionary

from captf_runtime.objects import Object, OwnerReference
from captf_runtime.resources.owners import references_with

#: No owner is added beyond this size. etcd accepts 1,536 KiB, which leaves room for a rotation to a longer key.
MAX_MIRROR_BYTES: Final = 1400 * 1024
#: The size in etcd of a reference to a TerraformMachinePool, the longest kind, without the name.
_REFERENCE_BYTES: Final = 108

OwnerChanges = Mapping[str, OwnerReference | None]
"""The reference to add for each UID, or None to remove it."""


class OwnerQueue:
    """The lock of one mirror, and the changes of the threads that hold it or wait for it."""

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self._changes: dict[str, OwnerReference | None] = {}

    @contextmanager
    def announce(self, uid: str, reference: OwnerReference | None) -> Iterator[None]:
        """Announce a change during the block. Any holder of the lock may write it."""
        self._changes[uid] = reference
        try:
            yield
        finally:
            self._changes.pop(uid, None)

    def changes(self) -> OwnerChanges:
        """Return the announced changes."""
        return self._changes.copy()


_queues: WeakValueDictionary[tuple[str, str], OwnerQueue] = WeakValueDictionary()
_queues_lock = threading.Lock()


def owner_queue(namespace: str, identity: str) -> OwnerQueue:
    """Return the queue that all threads share for the mirror of this identity in this namespace."""
    with _queues_lock:
        return _queues.setdefault((namespace, identity), OwnerQueue())


def removal_delay(mirror: Object) -> float:
    """Return the seconds for which the removal of an owner waits for others: 0.1 per hundred owners, and at most 1.

    With one write for each machine, the deletion of 5,000 machines would add 1.5 GB to etcd's history.
    """
    hundreds = len(mirror["metadata"].get("ownerReferences") or ()) // 100
    return min(0.1 * hundreds, 1.0)


def owners_after(mirror: Object, changes: OwnerChanges) -> list[Object]:
    """Return the mirror's owner references after the changes, except for additions that do not fit. Pure."""
    removed = {uid for uid, reference in changes.items() if reference is None}
    references = [one for one in mirror["metadata"].get("ownerReferences") or () if one["uid"] not in removed]
    present = {one["uid"] for one in references}
    for uid, reference in changes.items():
        if reference is not None and uid not in present:
            extended = references_with({"metadata": {"ownerReferences": references}}, reference)
            if len(extended) <= len(references) or _stored_bytes(mirror, extended) <= MAX_MIRROR_BYTES:
                references = extended
    return references


def _stored_bytes(mirror: Object, references: list[Object]) -> int:
    """Estimate the size in etcd, where the data is not encoded as base64."""
    data = sum(len(key) + len(value or "") * 3 // 4 for key, value in (mirror.get("data") or {}).items())
    return data + sum(_REFERENCE_BYTES + len(reference["name"]) for reference in references)
