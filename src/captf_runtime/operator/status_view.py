"""The status as one call of a handler has seen it, and the concurrent changes that the call may replace. No I/O."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from captf_runtime.objects import Object
from captf_runtime.operator.status_merge import Merge, Paths, fields_of, includes_entries
from captf_runtime.resources.encoding import FieldPath, changed_paths, value_at, with_paths


class Author(NamedTuple):
    """The origin of a status write.

    Attributes:
        target: The `Target` whose handler writes. With `run.client`, that can be the handler of another object.
        is_conditional: Whether the handler has sent the request itself, with a precondition.
    """

    target: object
    handler: str
    is_daemon: bool
    is_reconcile: bool
    is_conditional: bool = False

    def is_same(self, other: Author) -> bool:
        """Return whether both are the same handler of the same object."""
        return self.target is other.target and self.handler == other.handler

    def replaces(self, other: Author) -> bool:
        """Return whether this handler's values replace the other write's values. Otherwise the two are merged."""
        if self.is_same(other):
            return True
        if other.is_conditional:
            return False
        if self.target is other.target:
            return not (self.is_daemon and other.is_daemon)
        # Only a reconcile handler runs again at once, and can correct a merged list.
        return not self.is_reconcile


class View:
    """The versions of a status that decide what the write of one handler stores.

    Attributes:
        seen: The status that the handler was given, or has passed last. Its next status is a change relative to this.
        known: The status that the handler was given or has read, with its own writes.
        expected: `known` with all writes that the handler replaces. Any other difference from the current status is
            the change of another writer.
        fetched: The status that a daemon has read since its last write, if any.
    """

    def __init__(self, author: Author, status: Object) -> None:
        self.author = author
        self.seen = self.known = self.expected = status
        self.fetched: Object | None = None
        self._shared: frozenset[str] = frozenset()
        self._locked: frozenset[FieldPath] = frozenset()

    def record(self, author: Author, before: Object, after: Object) -> None:
        """Take note of a write by a handler of the operator."""
        if self.author.is_same(author):
            self.known = Merge().of(before, after, self.known)
            self.fetched = None
        if self.author.replaces(author):
            self.expected = Merge().of(before, after, self.expected)
            return
        paths = {*changed_paths(fields_of(before), fields_of(after))}
        self._shared |= {path[0] for path in paths}
        if author.is_conditional:
            self._locked |= paths

    def forget_settled_locks(self, stored: Object) -> None:
        """Stop protecting the conditional writes of others in the fields that have the handler's value again."""
        self._locked = frozenset(
            path for path in self._locked if value_at(self.expected, path) != value_at(stored, path)
        )

    def accept_fetched(self, current: Object) -> None:
        """Let a daemon replace the changes of other handlers that it has read."""
        fetched = self.fetched
        if fetched is None:
            return
        self.fetched = None
        self.known = fetched
        self.expected = with_paths(self.expected, fetched, [(name,) for name in self._shared])
        self._shared = frozenset(name for name in self._shared if fetched.get(name) != current.get(name))
        self._locked = frozenset(path for path in self._locked if path[0] in self._shared)

    def merge(self, atomic: frozenset[str]) -> Merge:
        """Return a merge for the handler's write. A daemon's new value wins, because the daemon does not run again."""
        if self.author.is_daemon:
            return Merge(atomic=atomic, locked=self._locked, by_name=self._shared)
        return Merge(atomic=atomic, locked=self._locked, yields=True)

    def unseen_drops(self, current: Object, result: Object) -> Paths:
        """Return the lists and maps from which `result` removes an entry that the handler has never seen."""
        if current == self.known:
            return set()
        return {*_unseen_drops(fields_of(current), [self.seen, self.known, result], ())}


def _unseen_drops(current: Any, others: list[Any], path: FieldPath) -> Iterator[FieldPath]:
    if current in others:
        return
    if isinstance(current, dict):
        for key, value in current.items():
            yield from _unseen_drops(value, [value_at(each, (key,)) for each in others], (*path, key))
    elif isinstance(current, list):
        entries = [entry for each in others if isinstance(each, list) for entry in each]
        if not includes_entries(entries, current, by_name=True):
            yield path
    elif len(path) > 1 and all(each is None for each in others):
        yield path[:-1]
