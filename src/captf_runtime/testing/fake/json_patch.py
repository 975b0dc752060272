"""JSON patches (RFC 6902) in the fake API server, without the operations `move` and `copy`."""

from __future__ import annotations

from collections.abc import Sequence
from copy import deepcopy
from typing import Any

from captf_runtime.objects import Object
from captf_runtime.testing.front.status import ApiStatus


def apply_json_patch(obj: Object, operations: Sequence[Object]) -> Object:
    """Return a patched copy of the object. Raise a 422 `ApiStatus` if a path is missing or a test fails."""
    result = deepcopy(obj)
    try:
        for operation in operations:
            _apply(result, operation)
    except (LookupError, TypeError, ValueError) as problem:
        text = "the server rejected our request due to an error in our request"
        raise ApiStatus(422, text, "Invalid") from problem
    return result


def _apply(parent: Any, operation: Object) -> None:
    *above, last = (part.replace("~1", "/").replace("~0", "~") for part in operation["path"].split("/")[1:])
    for part in above:
        parent = parent[_key(parent, part)]
    key = _key(parent, last)
    match operation["op"]:
        case "test":
            if parent[key] != operation["value"]:
                raise ValueError("the test failed")
        case "remove":
            del parent[key]
        case "replace":
            del parent[key]
            _add(parent, key, operation["value"])
        case "add":
            _add(parent, key, operation["value"])
        case other:
            text = f"FakeApiServer does not serve the JSON patch operation {other}: test this with ApiServer"
            raise ApiStatus(400, text, "BadRequest")


def _key(parent: Any, part: str) -> Any:
    if not isinstance(parent, list):
        return part
    return len(parent) if part == "-" else int(part)


def _add(parent: Any, key: Any, value: Any) -> None:
    if not isinstance(parent, list):
        parent[key] = value
    elif key <= len(parent):
        parent.insert(key, value)
    else:
        raise IndexError(key)
