"""The store of one informer: its objects and their indexes, protected by one lock.

Invariants:

- An object is indexed under exactly the values of its stored content.
- An index contains no empty bucket.
- A change is fully applied before any waiter is notified.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Iterable, Set
from functools import lru_cache

import msgspec

from captf_runtime.cache.field_index import FieldIndex
from captf_runtime.cache.stored import Header, StoredObject
from captf_runtime.clock import SYSTEM_CLOCK, Clock
from captf_runtime.objects import ObjectKey, compare_resource_versions, parse_label_selector

_MAX_TUPLE_BUCKET = 16
"""An index bucket up to this size is a tuple, because a set takes five times the memory."""

IndexFunction = Callable[[Header], Iterable[str]] | FieldIndex
"""A pure function that returns the index values for an object's `Header`, or a `FieldIndex` for other fields."""


class Change(msgspec.Struct, frozen=True, gc=False):
    """A change to one key of the store.

    Attributes:
        old: The previous object, or None for an addition.
        new: The current object, or None for a removal.
        last: For a removal, the final state from the deletion event. It may be newer than `old`.
    """

    old: StoredObject | None
    new: StoredObject | None
    last: StoredObject | None = None

    @property
    def key(self) -> ObjectKey:
        """Namespace and name of the object."""
        obj = self.new or self.old
        assert obj is not None
        return obj.header.key


class _Index:
    def __init__(self, function: IndexFunction) -> None:
        self.function = function
        self.buckets: dict[str, tuple[StoredObject, ...] | set[StoredObject]] = {}
        # Stored instead of recomputed on removal, so that an impure function cannot leave stale entries.
        self._values: dict[StoredObject, tuple[str, ...]] = {}

    def add(self, obj: StoredObject) -> None:
        function = self.function
        found = function.values(obj.decode()) if isinstance(function, FieldIndex) else function(obj.header)
        if values := _distinct(*found):
            self._values[obj] = values
        for value in values:
            bucket = self.buckets.get(value, ())
            if isinstance(bucket, set):
                bucket.add(obj)
            else:
                self.buckets[value] = (*bucket, obj) if len(bucket) < _MAX_TUPLE_BUCKET else {*bucket, obj}

    def remove(self, obj: StoredObject) -> None:
        for value in self._values.pop(obj, ()):
            bucket = self.buckets[value]
            if len(bucket) == 1:
                del self.buckets[value]
            elif isinstance(bucket, set):
                bucket.remove(obj)
            else:
                self.buckets[value] = tuple(other for other in bucket if other is not obj)


@lru_cache(256)  # Objects with equal index values share one tuple.
def _distinct(*values: str) -> tuple[str, ...]:
    return tuple(dict.fromkeys(values))


class Store:
    """A thread-safe, indexed collection of objects, keyed by namespace and name.

    Args:
        on_index_failure: Called with the index name, the object's header and the exception when an index function
            raises. The object is then missing from that index.
        clock: The source of time for `wait_for`.

    Attributes:
        awaited: Set while a thread is blocked in `wait_for`.
    """

    def __init__(
        self,
        *,
        on_index_failure: Callable[[str, Header, BaseException], None] = lambda name, header, error: None,
        clock: Clock = SYSTEM_CLOCK,
    ) -> None:
        self._on_index_failure = on_index_failure
        self._clock = clock
        self._lock = threading.Lock()
        self._changed = threading.Condition(self._lock)
        self._namespaces: dict[str, dict[str, StoredObject]] = {}
        self._count = 0
        self._indexes: dict[str, _Index] = {}
        self._version = ""
        self._waiters = 0
        self.awaited = threading.Event()

    def __len__(self) -> int:
        return self._count

    @property
    def version(self) -> str:
        """The resourceVersion up to which the store reflects all changes, or "" before the initial list."""
        return self._version

    # Writes

    def add_index(self, name: str, function: IndexFunction) -> None:
        """Add an index to an empty store. Adding the same name and function again has no effect.

        Raises:
            ValueError: The name is in use for a different function, or the store already contains objects.
        """
        with self._lock:
            present = self._indexes.get(name)
            if present is not None:
                if present.function == function:
                    return
                raise ValueError(f"an index named {name!r} exists with another function")
            if self._count:
                raise ValueError(f"index {name!r}: indexes must be added before the informer starts")
            self._indexes[name] = _Index(function)

    def put(self, obj: StoredObject, version: str = "") -> Change | None:
        """Store an object and return the change, or return None if the stored object is at least as new."""
        with self._lock:
            header, change = obj.header, None
            old = self.get(header.namespace, header.name)
            if old is None or _is_newer(header, old.header):
                self._namespaces.setdefault(header.namespace, {})[header.name] = obj
                change = self._record_change(old, obj)
            self._advance_and_notify(version)
            return change

    def remove(self, last: StoredObject, version: str = "") -> Change | None:
        """Remove a deleted object, given its final state, and return the change.

        Return None if the object is not stored, or if a newer object with the same name has replaced it.
        """
        with self._lock:
            header, change = last.header, None
            old = self.get(header.namespace, header.name)
            if old is not None and (old.header.uid == header.uid or _is_newer(header, old.header)):
                del self._namespaces[header.namespace][header.name]
                if not self._namespaces[header.namespace]:
                    del self._namespaces[header.namespace]
                change = self._record_change(old, None, last if old.header.uid == header.uid else None)
            self._advance_and_notify(version)
            return change

    def replace(self, objects: Iterable[StoredObject], version: str) -> list[Change]:
        """Atomically replace the contents with a complete list, and return the resulting changes."""
        with self._lock:
            fresh: dict[str, dict[str, StoredObject]] = {}
            for obj in objects:
                fresh.setdefault(obj.header.namespace, {})[obj.header.name] = obj
            gone = [
                old
                for old in self._objects_in("")
                if old.header.name not in fresh.get(old.header.namespace, ())
            ]
            changes = [self._record_change(old, None) for old in gone]
            for namespace, names in fresh.items():
                before = self._namespaces.get(namespace, {})
                for name, obj in names.items():
                    old = before.get(name)
                    if old is not None and (old is obj or unchanged(old.header, obj.header)):
                        names[name] = old
                    else:
                        changes.append(self._record_change(old, obj))
            self._namespaces = fresh
            self._advance_and_notify(version)
            return changes

    def advance(self, version: str) -> None:
        """Record that the store contains all changes up to this resourceVersion, as after a watch bookmark."""
        with self._lock:
            self._advance_and_notify(version)

    # Reads

    def get(self, namespace: str, name: str) -> StoredObject | None:
        """Return an object, or None. This needs no lock, because each change is published by one assignment."""
        names = self._namespaces.get(namespace)
        return None if names is None else names.get(name)

    peek = get

    def select(
        self,
        namespace: str = "",
        *,
        index: tuple[str, str] | None = None,
        matches: Callable[[Header], bool] | None = None,
    ) -> list[StoredObject]:
        """Return the matching objects, sorted by namespace and name.

        Args:
            namespace: The namespace, or "" for all namespaces.
            index: The name of an index and the value to look up.
            matches: An additional filter on the header.

        Raises:
            KeyError: The index does not exist.
        """
        with self._lock:
            found = self._objects_in(namespace) if index is None else list(self._bucket(index))
        if namespace and index is not None:
            found = [obj for obj in found if obj.header.namespace == namespace]
        if matches is not None:
            found = [obj for obj in found if matches(obj.header)]
        return sorted(found, key=lambda obj: (obj.header.namespace, obj.header.name))

    def count(self, namespace: str) -> int:
        """Return the number of objects in a namespace, or in all namespaces (""), in constant time."""
        with self._lock:
            return len(self._namespaces.get(namespace, ())) if namespace else self._count

    def index_label(self, key: str) -> None:
        """Index the objects by a label, so that the selector `key=value` needs no scan. Raises like `add_index`."""
        self.add_index(f"label {key}", lambda header: (header.labels[key],) if key in header.labels else ())

    def labelled(
        self, namespace: str, label_selector: str, index: tuple[str, str] | None = None
    ) -> list[StoredObject]:
        """Return the cached objects that match a label selector, sorted by namespace and name.

        This scans the namespace or a label index, whichever is smaller.
        """
        if not label_selector:
            return self.select(namespace, index=index)
        selector = parse_label_selector(label_selector)
        if index is None:
            fewest = self.count(namespace)
            for wanted in selector.requirements:
                if fewest > 1 and wanted.operator == "in" and len(wanted.values) == 1:
                    entry = (f"label {wanted.key}", wanted.values[0])
                    if self.has_index(entry[0]) and (size := len(self._bucket(entry))) < fewest:
                        index, fewest = entry, size
        return self.select(namespace, index=index, matches=lambda header: selector.matches(header.labels))

    def with_labels(self, namespace: str, labels: Set[tuple[str, str]]) -> list[StoredObject]:
        """Return the objects of one namespace that have all of these labels, in no particular order.

        Like `labelled`, this scans the namespace or a label index, but it needs no selector to be parsed.
        """
        with self._lock:
            candidates: Collection[StoredObject] = self._namespaces.get(namespace, {}).values()
            for key, value in labels:
                if (index := self._indexes.get(f"label {key}")) is not None:
                    candidates = min(candidates, index.buckets.get(value, ()), key=len)
            return [
                obj
                for obj in candidates
                if obj.header.labels.items() >= labels and obj.header.namespace == namespace
            ]

    def snapshot(self) -> list[StoredObject]:
        """Return all objects, in no particular order."""
        with self._lock:
            return self._objects_in("")

    def has_index(self, name: str) -> bool:
        """Return whether an index with this name exists."""
        return name in self._indexes

    def index_values(self, name: str) -> set[str]:
        """Return the values of an index that have at least one object. Raises KeyError for an unknown index."""
        with self._lock:
            return set(self._indexes[name].buckets)

    def wait_for(self, predicate: Callable[[Store], bool], timeout: float) -> bool:
        """Block until `predicate` is true. Return False if `timeout` seconds pass first.

        The predicate runs under the store's lock after each change, so it must not call methods that take the lock.
        """
        deadline = self._clock.monotonic() + timeout
        with self._lock:
            while not predicate(self):
                left = deadline - self._clock.monotonic()
                if left <= 0:
                    return False
                self._wait_for_change(left)
            return True

    def _bucket(self, index: tuple[str, str]) -> Collection[StoredObject]:
        return self._indexes[index[0]].buckets.get(index[1], ())

    # The caller of each method below holds the lock.

    def _wait_for_change(self, timeout: float) -> None:
        self._waiters += 1
        self.awaited.set()
        try:
            self._clock.wait_condition(self._changed, timeout)
        finally:
            self._waiters -= 1
            if not self._waiters:
                self.awaited.clear()

    def _objects_in(self, namespace: str) -> list[StoredObject]:
        if namespace:
            return list(self._namespaces.get(namespace, {}).values())
        return [obj for names in self._namespaces.values() for obj in names.values()]

    def _record_change(
        self, old: StoredObject | None, new: StoredObject | None, last: StoredObject | None = None
    ) -> Change:
        """Update the object count and the indexes for one change."""
        self._count += (old is None) - (new is None)
        for name, index in self._indexes.items():
            if old is not None:
                index.remove(old)
            if new is not None:
                try:
                    index.add(new)
                except BaseException as error:  # noqa: BLE001 - user code must not stop the cache
                    self._on_index_failure(name, new.header, error)
        return Change(old, new, last)

    def _advance_and_notify(self, version: str) -> None:
        if version:
            self._version = version
        if self._waiters:
            self._changed.notify_all()


def unchanged(old: Header, new: Header) -> bool:
    """Return whether the metadata of two objects has the same UID and the same non-empty resourceVersion."""
    return old.uid == new.uid and old.resource_version == new.resource_version and old.resource_version != ""


def _is_newer(new: Header, old: Header) -> bool:
    """Return whether an incoming object should replace the stored one.

    A reopened watch may replay events, and an older state must not overwrite a newer one. If the versions cannot be
    ordered, any different version counts as newer.
    """
    order = compare_resource_versions(new.resource_version, old.resource_version)
    return not unchanged(old, new) if order is None else order > 0
