"""Encode typed values as JSON-compatible data, and merge typed changes into stored objects. No I/O."""

from __future__ import annotations

import dataclasses
from collections import defaultdict, deque
from collections.abc import Callable, Hashable, Iterable, Iterator
from typing import Any, Final

import msgspec

from captf_runtime.objects import Object

FieldPath = tuple[str, ...]
"""The keys that lead to a value in nested dicts."""

_SCALARS: Final = frozenset({str, int, float, bool})
"""Most values have one of these types. The recursive functions skip them without a call."""


def unstructured(value: object) -> Any:
    """Return a value as JSON-compatible data, without the fields that are None.

    The value may mix dicts, lists, msgspec structs, dataclasses and pydantic models at any depth. The models of the
    official `kubernetes` client are pydantic models.

    Raises:
        TypeError: A part of the value cannot be encoded as JSON.
    """
    return _without_none(
        msgspec.to_builtins(value, str_keys=True, order="deterministic", enc_hook=_dump_model)
    )


def _dump_model(value: object) -> Any:
    if dump := getattr(value, "model_dump", None):
        return dump(mode="json", by_alias=True)
    raise TypeError(f"a value of type {type(value).__name__} cannot be encoded as JSON")


def _without_none(value: Any) -> Any:
    if isinstance(value, dict):
        return {
            key: inner if type(inner) in _SCALARS else _without_none(inner)
            for key, inner in value.items()
            if inner is not None
        }
    return [*map(_without_none, value)] if isinstance(value, (list, tuple)) else value


def merge_typed(stored: Object, before: object, after: object) -> Object:
    """Apply the difference between two typed views of `stored` to `stored`, and return the result.

    Fields that the type does not declare are preserved at any depth, including inside list items. They are only
    dropped together with a parent that `after` removes.

    Args:
        stored: The data as the API server sent it.
        before: `stored`, converted to a type that may declare only some of its fields.
        after: The changed value of that type.
    """
    merged: Object = _merge(stored, all_fields(before), all_fields(after), unstructured(after))
    return merged


def all_fields(value: object) -> Any:
    """Like `unstructured`, but include the fields that have their default value."""
    return unstructured(_with_defaults(value))


def changed_paths(before: Object, after: Object, prefix: FieldPath = ()) -> Iterator[FieldPath]:
    """Yield the path of each value that was added, removed or changed. A list counts as one value."""
    for key in before.keys() | after.keys():
        old, new = before.get(key), after.get(key)
        if isinstance(old, dict) and isinstance(new, dict):
            yield from changed_paths(old, new, (*prefix, key))
        elif old != new:
            yield (*prefix, key)


def value_at(data: Any, path: FieldPath) -> Any:
    """Return the value at a path, or None if there is none."""
    for key in path:
        data = data.get(key) if isinstance(data, dict) else None
    return data


def with_paths(target: Object, source: Object, paths: Iterable[FieldPath]) -> Object:
    """Return a copy of `target` that has the values of `source` at these paths, or lacks them if `source` does.

    A parent that `target` lacks is copied entirely, because it may have required fields.
    """
    result: Object = msgspec.to_builtins(target)
    for path in paths:
        parent, depth = result, 0
        while depth < len(path) - 1 and isinstance(parent.get(path[depth]), dict):
            parent, depth = parent[path[depth]], depth + 1
        if (value := value_at(source, path[: depth + 1])) is None:
            parent.pop(path[depth], None)
        else:
            parent[path[depth]] = msgspec.to_builtins(value)
    return result


def _with_defaults(value: Any) -> Any:
    """Expand structs to dicts. `omit_defaults` would make a field with its default value look undeclared."""
    items: Iterable[tuple[Any, Any]]
    if isinstance(value, msgspec.Struct):
        items = zip(value.__struct_encode_fields__, msgspec.structs.astuple(value), strict=True)
    elif isinstance(value, dict):
        items = value.items()
    elif dataclasses.is_dataclass(value):
        items = ((field.name, getattr(value, field.name)) for field in dataclasses.fields(value))
    else:
        return [*map(_with_defaults, value)] if isinstance(value, (list, tuple)) else value
    return {
        key: inner if type(inner) in _SCALARS else _with_defaults(inner)
        for key, inner in items
        if inner is not msgspec.UNSET
    }


def _merge(stored: Any, before: Any, after: Any, encoded: Any) -> Any:
    """Apply the change of one typed value to its stored JSON, keeping the fields that the type does not declare.

    `before` and `after` contain every declared field. `encoded` is `after` as it is written.
    """
    if before == after and type(before) is type(after):
        return stored
    if all(isinstance(each, dict) for each in (stored, before, after, encoded)):
        merged = {key: value for key, value in stored.items() if key not in before and key not in after}
        for key, new in after.items():
            shared = key in stored and key in before
            if shared and (key in encoded or new == before[key] or _has_undeclared(stored[key], before[key])):
                written = encoded[key] if key in encoded else _changed_fields(before[key], new)
                merged[key] = _merge(stored[key], before[key], new, written)
            elif key in encoded:
                merged[key] = encoded[key]
        return merged
    if all(isinstance(each, list) for each in (stored, before, after, encoded)) and len(stored) == len(
        before
    ):
        origins = _match_items(before, after)
        return [
            _merge(stored[origins[at]], before[origins[at]], after[at], item) if at in origins else item
            for at, item in enumerate(encoded)
        ]
    return encoded


def _changed_fields(before: Any, after: Any) -> Any:
    """Return what to write for a struct that was reset to its default, but must stay for its undeclared fields."""
    if not (isinstance(before, dict) and isinstance(after, dict)):
        return after
    return {
        key: _changed_fields(before.get(key), new) for key, new in after.items() if new != before.get(key)
    }


def _has_undeclared(stored: Any, declared: Any) -> bool:
    if not (isinstance(stored, dict) and isinstance(declared, dict)):
        return False
    return any(key not in declared or _has_undeclared(value, declared[key]) for key, value in stored.items())


def _match_items(before: list[Any], after: list[Any]) -> dict[int, int]:
    """Find the old position of each item of a changed list: equal items first, then by `name`, then in order."""

    def name(item: Any) -> Hashable:
        return msgspec.json.encode(item["name"]) if isinstance(item, dict) and "name" in item else None

    origins: dict[int, int] = {}
    identities: tuple[Callable[[Any], Hashable], ...] = (msgspec.json.encode, name, lambda _: "any")
    for identity in identities:
        taken = set(origins.values())
        candidates: dict[Hashable, deque[int]] = defaultdict(deque)
        for at, item in enumerate(before):
            if at not in taken and (key := identity(item)) is not None:
                candidates[key].append(at)
        for at, item in enumerate(after):
            if at not in origins and (found := candidates.get(identity(item))):
                origins[at] = found.popleft()
    return origins
