"""Converts the values of a JSON plan to trees from which every sensitive value has been removed.

Values are hidden before they are formatted, because a secret that was quoted, indented or shortened might no longer be
recognized. A value is hidden as a whole in each of these cases:

- The plan marks it as sensitive.
- It equals a marked value of the same resource. Providers copy arguments to computed attributes without the mark.
- It is a string or a number that contains a secret of the `Redactor`, as it is or after base64 decoding.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from itertools import zip_longest
from typing import Any

from captf_controllers.json_paths import at, list_at, members
from captf_controllers.runner.plan.summary import Number, canonical, normalise_marker
from captf_controllers.text import encoded


@dataclass(frozen=True, slots=True)
class Sensitive:
    """Replaces a hidden value. The digest only serves to detect a change, and is never printed."""

    digest: bytes


@dataclass(frozen=True, slots=True)
class Unknown:
    """Replaces a value that is known only after the apply."""


class JsonDocument(dict[str, Any]):
    """The members of a JSON object that an attribute holds as a string, such as an IAM policy."""


def masked_values(details: dict[str, Any], redact: Callable[[str], str]) -> tuple[Any, Any]:
    """Return the values before and after a change, with `Sensitive` and `Unknown` in place of such values.

    Objects have sorted keys and no null members. Keys are not redacted.

    Args:
        details: the `change` object of a resource or an output in the JSON plan.
    """
    get = details.get
    marked = {text for side in ("before", "after") for text in _marked(get(side), get(f"{side}_sensitive"))}

    def mask(value: Any, sensitive: Any = None, unknown: Any = None) -> Any:
        if value is None and unknown is not True:
            return None
        copied = marked and canonical(value) in marked
        if sensitive is True or copied or _contains_secret(value, redact):
            return Sensitive(sha256(encoded(canonical([value, normalise_marker(unknown)]))).digest())
        if unknown is True:
            return Unknown()
        if isinstance(value, list):
            items = zip_longest(value, list_at(sensitive), list_at(unknown))
            return [mask(*item) for item in items]
        if isinstance(value, dict):
            names = sorted({*value, *(unknown if isinstance(unknown, dict) else ())})
            masked = {name: mask(value.get(name), at(sensitive, name), at(unknown, name)) for name in names}
            return {name: member for name, member in masked.items() if member is not None}
        if isinstance(value, str) and value.startswith("{"):
            with suppress(ValueError):
                parsed = mask(json.loads(value, parse_float=Number, parse_int=Number, parse_constant=Number))
                return JsonDocument(parsed) if isinstance(parsed, dict) else parsed
        return value

    return (
        mask(get("before"), get("before_sensitive")),
        mask(get("after"), get("after_sensitive"), get("after_unknown")),
    )


def _marked(value: Any, marker: Any) -> Iterator[str]:
    """Yield the canonical form of each value that is marked as sensitive, and of its parts.

    Booleans, nulls and empty values are skipped, because unrelated attributes have the same values.
    """
    if marker is True and value and value is not True:
        yield canonical(value)
    parts = members(marker)
    for key, member in members(value).items() if marker else ():
        yield from _marked(member, marker is True or parts.get(key))


def _contains_secret(value: object, redact: Callable[[str], str]) -> bool:
    """Return whether a string or a number contains a known secret."""
    text = value.literal if isinstance(value, Number) else value
    if not isinstance(text, str):
        return False
    forms = [text]
    with suppress(ValueError):
        forms.append(base64.b64decode(text, validate=True).decode(errors="replace"))
    return any(redact(form) != form for form in forms)
