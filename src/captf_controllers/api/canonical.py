"""Parses JSON without changing its number literals, and serializes it for hashing and rendering.

A number keeps its source text: `1.50` stays `1.50`, and a 40-digit integer stays exact. Every other value becomes
the plain Python value. Invalid JSON raises `JsonError`, both when parsing and when serializing.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from json.encoder import encode_basestring
from typing import Any, NoReturn, TypeAlias, Union

MAX_DEPTH = 200
"""The maximum nesting depth. Deeper values are rejected, to bound the recursion."""

MAX_INPUT_DEPTH = MAX_DEPTH - 2
"""The maximum nesting depth of a variable or of the exports. The inputs hash wraps them in two more levels."""

MAX_INDENTED_BYTES = 2_000_000
"""The maximum size of a JSON text plus the indentation that rendering adds. It is twice what one Secret holds.

The indentation counts because it bounds the number of values, and because deep nesting multiplies the rendered size.
"""


@dataclass(frozen=True, slots=True)
class Number:
    """A JSON number, stored as its source text."""

    literal: str


Json: TypeAlias = Union[bool, int, float, str, Number, Sequence["Json"], Mapping[str, "Json"], None]  # noqa: UP007


class JsonError(ValueError):
    """A value is not valid JSON, or does not have the required form. The message never quotes the value."""


_TOKENS = re.compile(r'"(?:[^"\\]++|\\.)*+"?|(\[\]|\{\}|[\[{\]},])', re.DOTALL)
_DEEPER = {"[": 1, "{": 1, "]": -1, "}": -1, ",": 0}
_SURROGATE = re.compile("[\ud800-\udfff]")


def parse(text: str | bytes, max_depth: int = MAX_DEPTH) -> Json:
    """Parse one JSON value, after `measure` has checked its limits.

    The last of duplicate keys wins. NaN and Infinity are rejected.
    """
    try:
        text = text.decode() if isinstance(text, bytes) else text
        measure(text, max_depth)
        value: Json = json.loads(text, parse_int=Number, parse_float=Number, parse_constant=_no_constant)
    except UnicodeDecodeError:
        raise JsonError("not valid UTF-8") from None
    except json.JSONDecodeError as error:
        raise JsonError(f"not valid JSON (at character {error.pos})") from None
    except RecursionError:
        raise JsonError(f"nested deeper than {MAX_DEPTH} levels") from None
    return value


def _no_constant(name: str) -> NoReturn:
    raise JsonError(f"not valid JSON: {name} is not a number")


def measure(text: str, max_depth: int = MAX_DEPTH) -> int:
    """Return the length of a JSON text plus the line breaks and indentation of its rendered form, without parsing it.

    Raises:
        JsonError: The result exceeds `MAX_INDENTED_BYTES`, or the text is nested deeper than `max_depth`.
    """
    size, depth = len(text), 0
    for match in _TOKENS.finditer(text):
        token = match[1]
        if token in _DEEPER:
            depth += _DEEPER[token]
            size += 1 + 2 * max(depth, 0)
        if depth + (token in ("[]", "{}")) > max_depth:
            raise JsonError(f"nested deeper than {max_depth} levels")
        if size > MAX_INDENTED_BYTES:
            break
    if size > MAX_INDENTED_BYTES:
        raise JsonError(f"larger than {MAX_INDENTED_BYTES} bytes as indented JSON")
    return size


def without_nulls(value: Any) -> Any:
    """Return a copy of the value without object members that are null, at any depth.

    A JSON merge patch cannot store a null, because null removes the member.
    """
    if isinstance(value, Mapping):
        return {key: without_nulls(item) for key, item in value.items() if item is not None}
    if isinstance(value, list):
        return [without_nulls(item) for item in value]
    return value


def canonical(value: Json) -> str:
    """Return the canonical form: no whitespace, keys sorted by their bytes, number literals unchanged.

    `1.5` and `1.50` have different canonical forms, because numbers are never converted to floats before hashing.
    """
    return _write(value, sort=True)


def compact(value: Json) -> str:
    """Return the value without whitespace, keys in their order and number literals unchanged."""
    return _write(value)


def indented(value: Json) -> str:
    """Return the value in two-space indentation with a final newline, keys in their order."""
    return _write(value, indent="  ") + "\n"


def _write(value: Json, sort: bool = False, indent: str = "", depth: int = 0) -> str:
    if depth > MAX_DEPTH:
        raise JsonError(f"nested deeper than {MAX_DEPTH} levels")
    if isinstance(value, str):
        return _string(value)
    if isinstance(value, Number):
        return value.literal
    if isinstance(value, float) and not math.isfinite(value):
        raise JsonError("a number that is not finite is not JSON")
    if value is None or isinstance(value, int | float):
        return json.dumps(value)
    if isinstance(value, Mapping):
        keys, colon = sorted(value, key=_text) if sort else value, ": " if indent else ":"
        ends, parts = (
            "{}",
            [_string(key) + colon + _write(value[key], sort, indent, depth + 1) for key in keys],
        )
    elif isinstance(value, list | tuple):
        ends, parts = "[]", [_write(item, sort, indent, depth + 1) for item in value]
    else:
        raise JsonError(f"a {type(value).__name__} is not JSON")
    if not parts:
        return ends
    line = "\n" + indent * depth if indent else ""
    return ends[0] + line + indent + f",{line}{indent}".join(parts) + line + ends[1]


def _string(value: object) -> str:
    if isinstance(value, str) and value.isascii():
        return encode_basestring(value)
    return encode_basestring(_text(value)).replace("\u2028", "\\u2028").replace("\u2029", "\\u2029")


def _text(value: object) -> str:
    """Replace lone surrogates with U+FFFD, so that strings sort in the order of their UTF-8 bytes."""
    if not isinstance(value, str):
        raise JsonError("a key is not a string")
    return value if value.isascii() else _SURROGATE.sub("\ufffd", value)
