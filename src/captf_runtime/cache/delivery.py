"""The events of an informer, and what of them waits for its handlers.

Invariants:

* a handler sees the changes of one key in order; a change that it has not seen yet may be merged into a
  later one, but a deletion is never dropped;
* so per handler and key there are at most one addition or update and one deletion per uid waiting.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TypeAlias

from captf_runtime.cache.store import Change, Store
from captf_runtime.cache.stored import StoredObject
from captf_runtime.objects import ObjectKey

_BATCH = 256
"""Objects of a first list that are taken at once."""


@dataclass(frozen=True, slots=True)
class Added:
    """An object is in the store that was not there before. `initial`: it was in the handler's first list."""

    obj: StoredObject
    initial: bool = False


@dataclass(frozen=True, slots=True)
class Updated:
    """An object has changed. With `resync` it has not: old and new are the same."""

    old: StoredObject
    new: StoredObject
    resync: bool = False

    @property
    def obj(self) -> StoredObject:
        """The object now."""
        return self.new


@dataclass(frozen=True, slots=True)
class Deleted:
    """An object is gone. `final_unknown`: the deletion itself was missed, and `obj` may be an older state."""

    obj: StoredObject
    final_unknown: bool = False


Event: TypeAlias = Added | Updated | Deleted
Handler: TypeAlias = Callable[[Event], None]


@dataclass(slots=True)
class _Waiting:
    """What waits for one key of one handler."""

    deletions: list[Deleted] = field(default_factory=list)
    change: Added | Updated | None = None
    initial: bool = False


class HandlerRegistration:
    """A handler of an informer. Made by `Informer.add_handler`."""

    def __init__(self, handler: Handler, name: str, remove: Callable[[HandlerRegistration], None]) -> None:
        self.name = name
        self.handler = handler
        self.removed = False
        self._remove = remove
        # The first list, backwards; small, because it may be long. What changes meanwhile moves to `_Waiting`.
        self._initial: dict[StoredObject, None] = {}
        self._initial_left = -1
        self._resync: deque[ObjectKey] = deque()

    @property
    def has_synced(self) -> bool:
        """True once the handler has handled everything that was in the store when it first could."""
        return self._initial_left == 0

    def remove(self) -> None:
        """End the delivery; a call that is running is not waited for."""
        self.removed = True
        self._remove(self)


Batch: TypeAlias = tuple[HandlerRegistration, Sequence[Event], int]
"""Events for a handler, and how many objects of its first list they stand for."""


class Backlog:
    """What waits for the handlers of a store: first lists, then changes, then resyncs. Not thread-safe."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._registrations: list[HandlerRegistration] = []
        self._waiting: OrderedDict[tuple[HandlerRegistration, ObjectKey], _Waiting] = OrderedDict()

    def __len__(self) -> int:
        return len(self._waiting) + sum(len(one._initial) for one in self._registrations)

    def join(self, registration: HandlerRegistration) -> None:
        """Have a handler see what is stored now as additions, and every change from now on."""
        registration._initial = dict.fromkeys(reversed(self._store.snapshot()))
        registration._initial_left = len(registration._initial)
        self._registrations.append(registration)

    def leave(self, registration: HandlerRegistration) -> None:
        """Keep nothing more for a handler."""
        self._registrations = [one for one in self._registrations if one is not registration]
        registration._initial.clear()

    def publish(self, change: Change, *, missed: bool = False) -> None:
        """Merge a change into what waits. `missed`: it was found by a list, not seen when it happened."""
        for registration in self._registrations:
            old, new = change.old, change.new
            waiting = self._waiting.setdefault((registration, change.key), _Waiting())
            if old is not None and old in registration._initial:
                del registration._initial[old]
                waiting.change, waiting.initial = Added(old, initial=True), True
            if old is not None and (new is None or new.header.uid != old.header.uid):
                # Of one that was replaced under its name the end was not reported as such.
                waiting.deletions.append(Deleted(change.last or old, missed or new is not None))
                waiting.change = old = None
            if new is None:
                continue
            if old is None:
                waiting.change = Added(new)
            elif isinstance(waiting.change, Added):
                waiting.change = Added(new, waiting.change.initial)
            else:
                waiting.change = Updated(waiting.change.old if waiting.change else old, new)

    def resync(self) -> None:
        """Have each object seen as an update to itself, by the handlers that are through with the last resync."""
        if idle := [one for one in self._registrations if not one._resync]:
            keys = [obj.key for obj in self._store.snapshot()]
            for registration in idle:
                registration._resync.extend(keys)

    def take(self) -> Batch | None:
        """What is to be delivered next, None when nothing waits."""
        for registration in self._registrations:
            if first := registration._initial:
                count = min(len(first), _BATCH)
                added = [Added(first.popitem()[0], True) for _ in range(count)]
                registration._initial = first or {}  # an emptied dictionary keeps its size
                return registration, added, count
        if self._waiting:
            (registration, _), waiting = self._waiting.popitem(last=False)
            last = [waiting.change] if waiting.change else []
            return registration, [*waiting.deletions, *last], int(waiting.initial)
        for registration in self._registrations:
            while registration._resync:
                if now := self._store.get(*registration._resync.popleft()):
                    return registration, [Updated(now, now, resync=True)], 0
        return None
