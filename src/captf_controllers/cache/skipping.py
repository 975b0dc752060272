"""Skips the reconcile of an object when nothing that it depends on has changed.

A reconcile that found its object up to date and wrote nothing would reach the same result again, until its next check
is due or something that it read changes. Only a hash of the versions is stored for each object, so this scales to any
fleet.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from datetime import datetime, timedelta
from functools import lru_cache
from typing import NamedTuple

from captf_controllers.cache.reads import Read, ReadSet, VersionLookup, Versions
from captf_runtime.controller import Request


class _Entry(NamedTuple):
    reads: tuple[Read, ...]
    #: The hash of the results as they were last seen, and of the results without their irrelevant changes.
    exact_hash: int
    normalized_hash: int
    #: When the next check is due. None if only a change ends the skipping.
    expires: datetime | None
    job_runs: bool

    def is_due(self, now: datetime) -> bool:
        return self.expires is not None and now >= self.expires


@lru_cache(4096)
def _interned(read: Read) -> Read:
    """Return one shared instance of a `Read` that many objects of a namespace make, to save memory."""
    return read._replace(namespace=sys.intern(read.namespace))


class SkipCache:
    """Remembers the objects of one kind whose reconcile can be skipped because nothing that they read changed.

    It needs no lock, because reconciles of one object never overlap.

    Args:
        normalize_versions: maps versions whose differences do not matter to the same value.
    """

    def __init__(
        self, lookup: VersionLookup, normalize_versions: Callable[[Versions | None], object]
    ) -> None:
        self._lookup, self._normalize_versions = lookup, normalize_versions
        self._entries: dict[Request, _Entry] = {}

    def add(
        self, request: Request, reads: ReadSet, now: datetime, seconds: float, *, job_runs: bool = False
    ) -> None:
        """Skip the object's reconciles for `seconds` (0 for no limit) while the results of `reads` stay the same.

        `reads` are the reads of the last reconcile. Nothing is skipped if that reconcile made any other request.
        """
        if not reads.untracked:
            expires = now + timedelta(seconds=seconds) if seconds else None
            results = tuple(reads.results.values())
            self._entries[request] = _Entry(
                tuple(map(_interned, reads.results)),
                hash(results),
                self._normalized_hash(results),
                expires,
                job_runs,
            )

    def remaining(self, request: Request, now: datetime) -> float | None:
        """Return the seconds for which the object can be skipped (0 for no limit), or None if it needs a reconcile."""
        entry = self._entries.pop(request, None)
        if entry is None or entry.is_due(now):
            return None
        results = tuple(map(self._lookup, entry.reads))
        if hash(results) != entry.exact_hash:
            if self._normalized_hash(results) != entry.normalized_hash:
                return None
            entry = entry._replace(exact_hash=hash(results))
        self._entries[request] = entry
        return (entry.expires - now).total_seconds() if entry.expires else 0.0

    def is_unchanged(self, request: Request, now: datetime) -> bool:
        """Return True if the object is being skipped, no check is due, and none of its reads has a new result.

        This changes nothing, so any thread may call it. It returns False while the object is being reconciled.
        """
        entry = self._entries.get(request)
        if entry is None or entry.job_runs or entry.is_due(now):
            return False
        return hash(tuple(map(self._lookup, entry.reads))) == entry.exact_hash

    def job_runs(self, request: Request) -> bool:
        """Return whether the object is skipped while its check runs, and not because it is up to date."""
        entry = self._entries.get(request)
        return entry is not None and entry.job_runs

    def _normalized_hash(self, results: Iterable[Versions | None]) -> int:
        return hash(tuple(map(self._normalize_versions, results)))
