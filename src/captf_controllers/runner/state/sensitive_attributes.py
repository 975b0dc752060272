"""Finds the values that a Terraform state marks as sensitive. All functions are pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from captf_controllers.json_paths import at, list_at, members


def sensitive_texts(state: Mapping[str, Any]) -> Iterator[str]:
    """Yield the sensitive strings and integers of all resources and data sources."""
    for resource in list_at(state, "resources"):
        for instance in list_at(resource, "instances"):
            yield from marked_texts(at(instance, "attributes"), list_at(instance, "sensitive_attributes"))


def marked_texts(attributes: object, paths: Iterable[object]) -> Iterator[str]:
    """Yield the strings and integers at or below the sensitive paths of an instance.

    Each path is a list of steps such as `{"type": "get_attr", "value": "password"}`.
    """
    pending = [_follow(attributes, path) for path in paths]
    seen: set[int] = set()
    while pending:
        value = pending.pop()
        if id(value) not in seen:
            seen.add(id(value))
            if type(value) in (str, int):
                yield str(value)
            pending += members(value).values()


def _follow(value: Any, path: object) -> object:
    """Return the value at a path. If a step cannot be followed, as in a set, return the whole collection instead."""
    for step in members(path).values():
        key = at(step, "value", "value") if at(step, "type") == "index" else at(step, "value")
        # The state wraps the value of an attribute that may have any type, but the path has no step for that.
        if _is_wrapper(value):
            if key in ("value", "type"):
                return value  # It is unclear whether this is a wrapper.
            value = value["value"]
        if not _has_member(value, key):
            break
        value = value[key]
    # The names of types, such as "string", are no secrets.
    return value["value"] if _is_wrapper(value) and _is_type(value["type"]) else value


def _is_wrapper(value: object) -> bool:
    return isinstance(value, dict) and value.keys() == {"value", "type"}


def _is_type(value: object) -> bool:
    if isinstance(value, list):
        return value[:1] in (["list"], ["set"], ["map"], ["tuple"], ["object"])
    return value in ("string", "number", "bool", "dynamic")


def _has_member(value: object, key: object) -> bool:
    if isinstance(value, list):
        return isinstance(key, int) and 0 <= key < len(value)
    return isinstance(value, dict) and isinstance(key, str) and key in value
