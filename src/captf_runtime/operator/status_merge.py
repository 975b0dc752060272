"""Combine two concurrent changes of a status. No I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable
from dataclasses import dataclass, field
from typing import Any

import msgspec

from captf_runtime.resources.encoding import FieldPath


@dataclass(slots=True)
class Merge:
    """A three-way merge of JSON values, which records the fields that both sides changed.

    Attributes:
        contested: Whether both sides changed a list or a value in different ways.
        overwritten: The values of the other side that could not be kept.
        atomic: The top-level fields in which our list replaces theirs, because the combined list is invalid.
    """

    contested: bool = False
    overwritten: set[FieldPath] = field(default_factory=set)
    atomic: frozenset[str] = frozenset()

    def of(self, base: Any, ours: Any, theirs: Any, path: FieldPath = ()) -> Any:
        """Return `base` with the changes of both sides. None is an absent value.

        Maps are merged by key, and lists by entry. If both sides changed any other value, ours is kept.
        """
        if ours in (base, theirs):
            return theirs
        if theirs == base:
            return ours
        if isinstance(ours, dict) and isinstance(theirs, dict):
            merged = self._entries(base if isinstance(base, dict) else {}, ours, theirs, path)
            return {key: value for key, value in merged.items() if value is not None}
        if all(isinstance(each, list | None) for each in (base, ours, theirs)):
            return self._list(base or [], ours or [], theirs or [], path)
        self.overwrite(path)
        return ours

    def overwrite(self, path: FieldPath) -> None:
        """Record that our value replaces a value that the other side changed."""
        self.contested = True
        self.overwritten.add(path)

    def _entries(
        self, base: dict[Any, Any], ours: dict[Any, Any], theirs: dict[Any, Any], path: FieldPath
    ) -> dict[Any, Any]:
        return {
            key: self.of(base.get(key), ours.get(key), theirs.get(key), (*path, str(key)))
            for key in ours | theirs
        }

    def _list(self, base: list[Any], ours: list[Any], theirs: list[Any], path: FieldPath) -> list[Any]:
        """Return our entries without those that the other side removed, followed by those that it added."""
        if path == ("conditions",):
            by_type = [{entry.get("type"): entry for entry in each} for each in (base, ours, theirs)]
            old, own, other = by_type
            # A condition is one value: its reason and its message belong to its status.
            merged = {key: (other if own.get(key) == old.get(key) else own).get(key) for key in other | own}
        elif path and path[0] in self.atomic:
            self.overwrite(path)
            return ours
        else:
            self.contested = True
            names = Counter(map(_name_of, base))
            unique = {name for name, count in names.items() if name is not None and count == 1}
            old, own, other = (_by_identity(each, unique) for each in (base, ours, theirs))
            merged = {key: self.of(old.get(key), own.get(key), other.get(key), path) for key in own | other}
        return [entry for entry in merged.values() if entry is not None]


def _name_of(entry: Any) -> bytes | None:
    return msgspec.json.encode(entry["name"]) if isinstance(entry, dict) and "name" in entry else None


def _by_identity(entries: list[Any], names: set[bytes]) -> dict[Hashable, Any]:
    """Identify each entry by its `name` if that is in `names`, and otherwise by its content. Repeats are numbered."""
    seen: Counter[Hashable] = Counter()
    found: dict[Hashable, Any] = {}
    for entry in entries:
        name = _name_of(entry)
        identity = ("name", name) if name in names else msgspec.json.encode(entry, order="sorted")
        seen[identity] += 1
        found[identity, seen[identity]] = entry
    return found
