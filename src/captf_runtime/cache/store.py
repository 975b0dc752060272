"""The store of one informer: objects and indexes under one lock.

Invariants:

* a reader sees an object under exactly the index values of its stored content;
* an index holds no empty bucket;
* a change is complete before anyone is told of it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from functools import lru_cache

import msgspec

from captf_runtime.cache.field_index import FieldIndex
from captf_runtime.cache.stored import Header, StoredObject
from captf_runtime.clock import SYSTEM_CLOCK, Clock
from captf_runtime.locks import YieldingLock
from captf_runtime.objects import ObjectKey, compare_resource_versions, parse_label_selector

_FEW = 16
"""Up to so many objects of an index value are kept in a tuple: a set takes five times the memory."""

IndexFunction = Callable[[Header], Iterable[str]] | FieldIndex
"""Names the values under which an object is to be found. Pure; a plain function sees the header only."""


class Change(msgspec.Struct, frozen=True, gc=False):
    """What happened to one key.

    Args:
        old: what was stored, None for an addition.
        new: what is stored, None for a removal.
        last: the content that came with the removal, which may be newer than `old`.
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
        # Remembered, not computed again: a function that answers differently later must leave no remains.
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
                self.buckets[value] = (*bucket, obj) if len(bucket) < _FEW else {*bucket, obj}

    def remove(self, obj: StoredObject) -> None:
        for value in self._values.pop(obj, ()):
            bucket = self.buckets[value]
            if len(bucket) == 1:
                del self.buckets[value]
            elif isinstance(bucket, set):
                bucket.remove(obj)
            else:
                self.buckets[value] = tuple(other for other in bucket if other is not obj)


@lru_cache(256)  # many objects have the same few values: one tuple for all
def _distinct(*values: str) -> tuple[str, ...]:
    return tuple(dict.fromkeys(values))


class Store:
    """Objects by namespace and name. Thread-safe.

    Args:
        on_index_failure: is told the name of an index whose function raised, and the object's header; the
            object is then indexed under nothing.
        clock: for `wait_for`.
    """

    def __init__(
        self,
        *,
        on_index_failure: Callable[[str, Header, BaseException], None] = lambda name, header, error: None,
        clock: Clock = SYSTEM_CLOCK,
    ) -> None:
        self._on_index_failure = on_index_failure
        self._clock = clock
        self._lock = YieldingLock()
        self._changed = self._lock.condition()
        self._namespaces: dict[str, dict[str, StoredObject]] = {}
        self._count = 0
        self._indexes: dict[str, _Index] = {}
        self._version = ""

    def __len__(self) -> int:
        return self._count

    @property
    def version(self) -> str:
        """The version up to which the store has seen everything, "" before the first list."""
        return self._version

    # Changes ----------------------------------------------------------------------------------------

    def add_index(self, name: str, function: IndexFunction) -> None:
        """Add an index; only while the store is empty.

        Raises:
            ValueError: the name is taken by another function, or there are objects already.
        """
        with self._lock:
            present = self._indexes.get(name)
            if present is not None:
                if present.function == function:
                    return
                raise ValueError(f"an index named {name!r} exists with another function")
            if self._count:
                raise ValueError(f"index {name!r}: indexes are added before the informer starts")
            self._indexes[name] = _Index(function)

    def put(self, obj: StoredObject, version: str = "") -> Change | None:
        """Store an object that the watch reported; None when it is not newer than what is stored."""
        with self._lock:
            header, change = obj.header, None
            old = self.get(header.namespace, header.name)
            if old is None or _newer(header, old.header):
                self._namespaces.setdefault(header.namespace, {})[header.name] = obj
                change = self._account(old, obj)
            self._seen(version)
            return change

    def remove(self, last: StoredObject, version: str = "") -> Change | None:
        """Remove an object that the watch reported as deleted, with its last content.

        Returns None when it is not stored, or when what is stored under its name is a later object.
        """
        with self._lock:
            header, change = last.header, None
            old = self.get(header.namespace, header.name)
            if old is not None and (old.header.uid == header.uid or _newer(header, old.header)):
                del self._namespaces[header.namespace][header.name]
                if not self._namespaces[header.namespace]:
                    del self._namespaces[header.namespace]
                change = self._account(old, None, last if old.header.uid == header.uid else None)
            self._seen(version)
            return change

    def replace(self, objects: Iterable[StoredObject], version: str) -> list[Change]:
        """Make the store equal to a complete list, in one step; returns what that changed."""
        with self._lock:
            fresh: dict[str, dict[str, StoredObject]] = {}
            for obj in objects:
                fresh.setdefault(obj.header.namespace, {})[obj.header.name] = obj
            gone = [old for old in self._in("") if old.header.name not in fresh.get(old.header.namespace, ())]
            changes = [self._account(old, None) for old in gone]
            for namespace, names in fresh.items():
                before = self._namespaces.get(namespace, {})
                for name, obj in names.items():
                    old = before.get(name)
                    if old is not None and (old is obj or unchanged(old.header, obj.header)):
                        names[name] = old
                    else:
                        changes.append(self._account(old, obj))
            self._namespaces = fresh
            self._seen(version)
            return changes

    def advance(self, version: str) -> None:
        """Note that everything up to this version has been seen."""
        with self._lock:
            self._seen(version)

    # Reads ------------------------------------------------------------------------------------------

    def get(self, namespace: str, name: str) -> StoredObject | None:
        """Return an object, None when there is none. Takes no lock: each change shows in one assignment."""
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
        """Return objects in the order of namespace and name.

        Args:
            namespace: "" for all.
            index: name of an index and the value to look up.
            matches: a further condition on the header.

        Raises:
            KeyError: there is no such index.
        """
        with self._lock:
            found = self._in(namespace) if index is None else list(self._bucket(index))
        if namespace and index is not None:
            found = [obj for obj in found if obj.header.namespace == namespace]
        if matches is not None:
            found = [obj for obj in found if matches(obj.header)]
        return sorted(found, key=lambda obj: (obj.header.namespace, obj.header.name))

    def count(self, namespace: str) -> int:
        """Return how many objects a namespace has, or all ("") have, in constant time."""
        with self._lock:
            return len(self._namespaces.get(namespace, ())) if namespace else self._count

    def index_label(self, key: str) -> None:
        """Let `labelled` look `key=value` up instead of searching for it. Raises like `add_index`."""
        self.add_index(f"label {key}", lambda header: (header.labels[key],) if key in header.labels else ())

    def labelled(
        self, namespace: str, label_selector: str, index: tuple[str, str] | None = None
    ) -> list[StoredObject]:
        """`select` by a label selector, among the fewest objects that the namespace or an indexed label leaves."""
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

    def snapshot(self) -> list[StoredObject]:
        """Return all objects, in no particular order."""
        with self._lock:
            return self._in("")

    def has_index(self, name: str) -> bool:
        """Say whether there is an index of this name."""
        return name in self._indexes

    def index_values(self, name: str) -> set[str]:
        """Return the values of an index that hold at least one object. Raises KeyError without the index."""
        with self._lock:
            return set(self._indexes[name].buckets)

    def wait_for(self, predicate: Callable[[Store], bool], timeout: float) -> bool:
        """Block until `predicate` holds; it is called under the lock after changes. False at the timeout."""
        deadline = self._clock.monotonic() + timeout
        with self._lock:
            while not predicate(self):
                left = deadline - self._clock.monotonic()
                if left <= 0:
                    return False
                self._clock.wait_condition(self._changed, left)
            return True

    def _bucket(self, index: tuple[str, str]) -> Collection[StoredObject]:
        return self._indexes[index[0]].buckets.get(index[1], ())

    # Under the lock ---------------------------------------------------------------------------------

    def _in(self, namespace: str) -> list[StoredObject]:
        if namespace:
            return list(self._namespaces.get(namespace, {}).values())
        return [obj for names in self._namespaces.values() for obj in names.values()]

    def _account(
        self, old: StoredObject | None, new: StoredObject | None, last: StoredObject | None = None
    ) -> Change:
        """Bring the count and the indexes up to date with a change."""
        self._count += (old is None) - (new is None)
        for name, index in self._indexes.items():
            if old is not None:
                index.remove(old)
            if new is not None:
                try:
                    index.add(new)
                except BaseException as error:  # noqa: BLE001 - a foreign function must not stop the cache
                    self._on_index_failure(name, new.header, error)
        return Change(old, new, last)

    def _seen(self, version: str) -> None:
        if version:
            self._version = version
        self._changed.notify_all()


def unchanged(old: Header, new: Header) -> bool:
    """Say whether two headers are known to be of the same state of the same object."""
    return old.uid == new.uid and old.resource_version == new.resource_version and old.resource_version != ""


def _newer(new: Header, old: Header) -> bool:
    """Say whether a reported object is to take the place of the stored one.

    A watch that was opened again may repeat events; an older state must not come back. What cannot be
    compared counts as newer.
    """
    order = compare_resource_versions(new.resource_version, old.resource_version)
    return not unchanged(old, new) if order is None else order > 0
