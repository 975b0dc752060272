"""Reads JSON of unknown structure, such as a Kubernetes object, a state or a plan.

The runner includes this module, so it imports only the standard library.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any


def json_object(
    text: str | bytes, parse_float: Callable[[str], object] | None = None
) -> dict[str, Any] | None:
    """Parse a JSON object. Return None if the text is anything else. `parse_float` is passed to `json.loads`."""
    try:
        parsed = json.loads(text, parse_float=parse_float)
    except (ValueError, RecursionError):
        return None
    return parsed if isinstance(parsed, dict) else None


def at(value: object, *path: str) -> Any:
    """Return the value at a path of object keys, or None if the path does not exist."""
    for name in path:
        value = value.get(name) if isinstance(value, (dict, Mapping)) else None
    return value


def members(value: object) -> dict[Any, Any]:
    """Return the members of a JSON object or list by key or index. Any other value has none."""
    return value if isinstance(value, dict) else dict(enumerate(list_at(value)))


def text_at(value: object, *path: str) -> str:
    """Return the string at a path of object keys, or "" if there is none."""
    return found if isinstance(found := at(value, *path), str) else ""


def optional_text_at(value: object, *path: str) -> str | None:
    """Return the string at a path of object keys, or None if there is none or it is empty."""
    return text_at(value, *path) or None


def integer_at(value: object, *path: str) -> int | None:
    """Return the integer at a path of object keys, or None if there is none."""
    found = at(value, *path)
    return found if isinstance(found, int) and not isinstance(found, bool) else None


def list_at(value: object, *path: str) -> list[Any]:
    """Return the list at a path of object keys, or an empty list if there is none."""
    return found if isinstance(found := at(value, *path), list) else []


def strings_at(value: object, *path: str) -> list[str]:
    """Return the strings of the list at a path of object keys, or an empty list if there is no such list."""
    return [item for item in list_at(value, *path) if isinstance(item, str)]


def mapping_at(value: object, *path: str) -> Mapping[str, Any]:
    """Return the mapping at a path of object keys, or an empty mapping if the path does not exist."""
    return at(value, *path) or {}
