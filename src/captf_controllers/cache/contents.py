"""Stores recently read or written objects, so that a known resourceVersion needs no second request."""

from __future__ import annotations

import threading
from typing import Final, NamedTuple

import msgspec
from cachetools import LRUCache

from captf_controllers.api.kinds import TERRAFORM_CLUSTER_IDENTITY
from captf_controllers.cache.reads import Read, Versions, versions_of
from captf_controllers.identity.mirror import mirrored_identity
from captf_runtime.objects import (
    SECRET,
    Kind,
    Object,
    generation_of,
    name_of,
    namespace_of,
    resource_version_of,
    uid_of,
)

#: The approximate memory that an entry needs in addition to its JSON.
_ENTRY_OVERHEAD_BYTES: Final = 600


class _Entry(NamedTuple):
    version: str
    json: bytes
    #: False if only the metadata is stored.
    full: bool
    #: The length of the JSON with `owners`.
    size: int
    #: The owner references of a credential mirror, which `json` then lacks.
    owners: tuple[Object, ...]

    @classmethod
    def of(cls, obj: Object, *, full: bool) -> _Entry:
        """Return the entry of an object without managed fields."""
        json = msgspec.json.encode(obj)
        size = len(json)
        metadata = dict(obj["metadata"])
        owners = tuple(metadata.pop("ownerReferences", None) or ()) if mirrored_identity(obj) else ()
        if owners:
            json = msgspec.json.encode({**obj, "metadata": metadata})
        return cls(resource_version_of(obj), json, full, size, owners)

    def decode(self) -> Object:
        """Return a copy of the object. All copies share the entries of `owners`."""
        obj: Object = msgspec.json.decode(self.json)
        if self.owners:
            obj["metadata"]["ownerReferences"] = list(self.owners)
        return obj


class ContentCache:
    """An LRU cache of objects, shared by all reconciles. Thread-safe.

    Of an object that is larger than 1/64 of `max_bytes`, only the metadata is stored. A credential mirror may have
    a quarter of `max_bytes`, because it grows with the number of objects that read it. For the same reason, its
    owner references are not decoded for each read. Readers share them, and must not modify a reference.
    """

    def __init__(self, max_bytes: int = 16 * 2**20) -> None:
        self._lock = threading.Lock()
        self._max_bytes = max_bytes
        self._entries: LRUCache[tuple[Kind, str, str], _Entry] = LRUCache(
            max_bytes, lambda entry: entry.size + _ENTRY_OVERHEAD_BYTES
        )
        #: Maps a name and resourceVersion to a value that all equivalent versions of that object share.
        self._equivalent: LRUCache[tuple[str, str], tuple[str, str]] = LRUCache(8192)

    def store(self, kind: Kind, obj: Object, *, full: bool) -> None:
        """Store an object that was read. `full` is False if the response held only metadata."""
        key, version = (kind, namespace_of(obj), name_of(obj)), resource_version_of(obj)
        metadata = {field: value for field, value in obj["metadata"].items() if field != "managedFields"}
        new = _Entry.of({**obj, "metadata": metadata}, full=full)
        if new.size > self._max_bytes // (4 if mirrored_identity(obj) else 64):
            new = _Entry.of(_metadata_only(kind, metadata), full=False)
        with self._lock:
            if kind == TERRAFORM_CLUSTER_IDENTITY:
                self._equivalent[name_of(obj), version] = uid_of(obj), str(generation_of(obj))
            entry = self._entries.get(key)
            if entry is None or not self._covers(key, entry, version) or (new.full and not entry.full):
                self._entries[key] = new

    def _covers(self, key: tuple[Kind, str, str], entry: _Entry, version: str) -> bool:
        """Return whether the entry has this version, or one that differs only in this process's changes of owners."""
        kind, _, name = key
        stored = name, entry.version
        wanted = name, version
        if kind != SECRET:
            return stored == wanted
        return self._equivalent.get(stored, stored) == self._equivalent.get(wanted, wanted)

    def store_write(self, kind: Kind, before: Object | None, after: Object, *, full: bool = True) -> None:
        """Store the response to a write. `before` is the previous version, if the write changed only the owners."""
        self.store(kind, after, full=full)
        if before and mirrored_identity(after):
            (old,), (new,) = versions_of([before]), versions_of([after])
            with self._lock:
                self._equivalent[new] = self._equivalent.get(old, old)

    def find(self, read: Read, versions: Versions, *, full: bool) -> list[Object] | None:
        """Return copies of the cached objects that have exactly the given names and resourceVersions.

        A credential mirror may be returned in another version, if this process has changed only its owners.

        Returns None if a version is not stored, or if `versions` is empty although the object is known to exist.
        """
        found = []
        with self._lock:
            if not versions and (read.kind, read.namespace, read.name) in self._entries:
                return None
            for name, version in sorted(versions):
                key = read.kind, read.namespace, name
                entry = self._entries.get(key)
                if entry is None or not self._covers(key, entry, version) or (full and not entry.full):
                    return None
                found.append(entry)
        decoded = map(_Entry.decode, found)
        return [obj if full else _metadata_only(read.kind, obj["metadata"]) for obj in decoded]

    def normalize_versions(self, versions: Versions | None) -> Versions | None:
        """Map resourceVersions that differ only in irrelevant changes to the same value.

        These changes are to the owners of a namespace's copy of a credentials Secret, and to the status of a
        TerraformClusterIdentity. Both happen with each new machine, and would otherwise cause a reconcile of all the
        other machines.
        """
        with self._lock:
            return versions and frozenset(self._equivalent.get(version, version) for version in versions)

    def forget(self, kind: Kind, namespace: str, name: str) -> None:
        """Remove one object."""
        with self._lock:
            self._entries.pop((kind, namespace, name), None)

    def clear(self) -> None:
        """Remove all objects."""
        with self._lock:
            self._entries.clear()
            self._equivalent.clear()


def _metadata_only(kind: Kind, metadata: Object) -> Object:
    return {"apiVersion": kind.api_version, "kind": kind.kind, "metadata": metadata}
