"""Describes reads and their results by resourceVersion, and records the reads of one reconcile."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple, Protocol

from captf_runtime.cache import Header
from captf_runtime.client import NotFound
from captf_runtime.objects import Kind, Object, ObjectKey, name_of, resource_version_of

Versions = frozenset[tuple[str, str]]
"""The name and resourceVersion of each object in a response."""


class Read(NamedTuple):
    """A get by `name` or a list by label `selector`, from the API server if `live` and otherwise from an informer."""

    live: bool
    kind: Kind
    namespace: str
    name: str = ""
    selector: str = ""


VersionLookup = Callable[[Read], Versions | None]
"""Returns the versions that a read would find now, without a request. Returns None if no informer covers the read."""


def versions_of(objects: Iterable[Object]) -> Versions:
    """Return the name and resourceVersion of each object."""
    return frozenset((name_of(obj), resource_version_of(obj)) for obj in objects)


class ReadSet:
    """The reads of one reconcile and their results."""

    def __init__(self) -> None:
        self.results: dict[Read, Versions] = {}
        #: The number of requests that `results` does not describe: writes, failures and reads with changing results.
        self.untracked = 0

    def add(self, read: Read, versions: Versions) -> None:
        """Record the resourceVersions that a read returned.

        If the same read returns two different results, it counts as untracked, so the next reconcile cannot be skipped.
        """
        self.untracked += self.results.setdefault(read, versions) != versions


class CacheReader(Protocol):
    """Reads from informers. No method sends a request."""

    def get(self, kind: Kind, name: str, namespace: str = "") -> Object: ...

    def list(self, kind: Kind, namespace: str = "", *, label_selector: str = "") -> list[Object]: ...

    def headers(
        self,
        kind: Kind,
        namespace: str = "",
        *,
        label_selector: str = "",
        index: tuple[str, str] | None = None,
    ) -> Sequence[Header]: ...

    def wait_for(self, kind: Kind, key: ObjectKey, resource_version: str, timeout: float) -> bool: ...

    def wait_for_deleted(self, kind: Kind, key: ObjectKey, uid: str, timeout: float) -> bool: ...


def iterate_cached(cache: CacheReader, namespace: str, kind: Kind) -> Iterator[Object]:
    """Yield the cached objects of a kind. Unlike a list, this decodes only the objects that the caller takes."""
    for header in cache.headers(kind, namespace):
        with suppress(NotFound):
            yield cache.get(kind, header.name, namespace)


class RecordingCache:
    """A `CacheReader` that adds each read to the `ReadSet` of a reconcile."""

    def __init__(self, cache: CacheReader, reads: ReadSet) -> None:
        self._cache = cache
        self._reads = reads
        self.wait_for = cache.wait_for
        self.wait_for_deleted = cache.wait_for_deleted

    def get(self, kind: Kind, name: str, namespace: str = "") -> Object:
        read = Read(False, kind, namespace, name)
        try:
            found = self._cache.get(kind, name, namespace)
        except NotFound:
            self._reads.add(read, frozenset())
            raise
        self._reads.add(read, versions_of((found,)))
        return found

    def list(self, kind: Kind, namespace: str = "", *, label_selector: str = "") -> list[Object]:
        found = self._cache.list(kind, namespace, label_selector=label_selector)
        self._reads.add(Read(False, kind, namespace, selector=label_selector), versions_of(found))
        return found

    def headers(
        self,
        kind: Kind,
        namespace: str = "",
        *,
        label_selector: str = "",
        index: tuple[str, str] | None = None,
    ) -> Sequence[Header]:
        found = self._cache.headers(kind, namespace, label_selector=label_selector, index=index)
        if index is not None:
            self._reads.untracked += 1  # A `Read` cannot describe an index.
            return found
        versions = frozenset((one.name, one.resource_version) for one in found)
        self._reads.add(Read(False, kind, namespace, selector=label_selector), versions)
        return found
