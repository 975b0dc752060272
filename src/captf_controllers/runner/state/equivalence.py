"""Recognises a state that Terraform or OpenTofu has written again without a change.

Both write the results of checks and the paths of sensitive attributes in random order. They take another order for a
change, and give the state a new serial.
"""

from __future__ import annotations

import hashlib
import json
import re

from captf_controllers.json_paths import json_object, list_at

#: The first match is the serial of the state, which precedes all values of the module.
SERIAL = re.compile(rb'"serial":\s*\d+')


def is_equivalent(state: bytes, other: bytes) -> bool:
    """Return whether the JSON of two readable states differs only in the serial and in the order of unordered lists."""
    # Another order has the same length. This test saves parsing the states after nearly every real change.
    return _length(state) == _length(other) and _digest(state) == _digest(other)


def _length(content: bytes) -> int:
    serial = SERIAL.search(content)
    return len(content) - (len(serial[0]) if serial else 0)


def _digest(content: bytes) -> bytes:
    # Fractions stay text, because two numbers may round to the same float.
    state = json_object(content, str) or {}
    state.pop("serial", None)
    for resource in list_at(state, "resources"):
        for instance in list_at(resource, "instances"):
            _sort(instance, "sensitive_attributes")
    for result in list_at(state, "check_results"):
        _sort(result, "objects")
    _sort(state, "check_results")
    return hashlib.sha256(json.dumps(state).encode()).digest()


def _sort(parent: object, key: str) -> None:
    if isinstance(parent, dict) and isinstance(items := parent.get(key), list):
        items.sort(key=json.dumps)
