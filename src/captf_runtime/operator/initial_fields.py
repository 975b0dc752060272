"""The fields that an operator sets when it creates a child, and then leaves to other writers. No I/O.

A later apply cannot simply omit such a field: server-side apply would remove it, unless another manager has changed it
since. The apply repeats the stored value instead. It is conditional on the version that had this value, so it never
reverts a newer one.
"""

from __future__ import annotations

from collections.abc import Iterator

from captf_runtime.objects import Object
from captf_runtime.resources.encoding import FieldPath


def leaf_paths(fields: Object) -> Iterator[FieldPath]:
    """Yield the path of each value that is not a dict. A list is one value."""
    for key, value in fields.items():
        if isinstance(value, dict):
            yield from ((key, *path) for path in leaf_paths(value))
        else:
            yield (key,)


def stored_values(fields: Object, stored: Object) -> Object:
    """Return the same fields with the values that an object has. A field that it lacks is left out."""
    found = {}
    for key, value in fields.items():
        current = stored.get(key)
        if isinstance(value, dict):
            current = (isinstance(current, dict) and stored_values(value, current)) or None
        if current is not None:
            found[key] = current
    return found


def combined(content: Object, fields: Object, parent: str = "") -> Object:
    """Return the content of a child with further fields.

    Raises:
        ValueError: Both have the same field.
    """
    result = dict(content)
    for key, value in fields.items():
        if key not in content:
            result[key] = value
        elif isinstance(value, dict) and isinstance(content[key], dict):
            result[key] = combined(content[key], value, f"{parent}{key}.")
        else:
            raise ValueError(f"{parent}{key} is in both the content and initial: remove it from one of them")
    return result
