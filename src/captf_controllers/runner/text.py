"""Truncates untrusted text to the size limits of results and events, and reads JSON and HCL of unknown structure."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any

#: The pattern of a comment in HCL. A block comment that is not closed ends with the text.
HCL_COMMENT = r"(?:#|//)[^\n]*|/\*(?s:.*?)(?:\*/|\Z)"

# Go's JSON encoder escapes these five characters to make its output safe in HTML.
_HTML = {ord(character): f"\\u{ord(character):04x}" for character in "<>&\u2028\u2029"}


def encoded(text: str) -> bytes:
    """Encode text as UTF-8. A lone surrogate, which UTF-8 cannot represent, becomes U+FFFD."""
    return text.encode("utf-16", "surrogatepass").decode("utf-16", "replace").encode()


def truncate(text: str, limit: int) -> str:
    """Return the longest prefix of `text` that fits into `limit` bytes of UTF-8 without splitting a character."""
    return encoded(text)[: max(limit, 0)].decode("utf-8", "ignore")


def printable(text: str, *, keep: str = "\n\t", replacement: str = "\ufffd") -> str:
    """Replace control characters, except those in `keep`, so that the text is safe to print on a terminal."""
    if text.isprintable():
        return text
    return text.translate(
        {ord(char): replacement for char in set(text) - set(keep) if not char.isprintable()}
    )


def first_line(text: str) -> str:
    """Return the first non-empty line, without surrounding whitespace."""
    return text.strip().split("\n", 1)[0].strip()


def elide_middle(text: str, limit: int) -> str:
    """Shorten `text` to `limit` bytes by removing its middle. Errors start with the subject and end with the cause."""
    data = encoded(text)
    if len(data) <= limit:
        return text
    half = max((limit - len(encoded("…"))) // 2, 0)
    return f"{truncate(text, half)}…{data[len(data) - half :].decode(errors='ignore')}"


def join_first(entries: Sequence[str], count: int) -> str:
    """Join the first `count` entries, followed by the number of omitted entries."""
    text = ", ".join(entries[:count])
    return f"{text} and {len(entries) - count} more" if len(entries) > count else text


def join_limited(entries: Sequence[str], limit: int) -> str:
    """Join as many entries as fit into `limit` bytes, followed by the number of omitted entries."""
    text = ""
    for shown, entry in enumerate(entries):
        longer = f"{text}, {entry}" if shown else entry
        rest = len(entries) - shown - 1
        if len(encoded(f"{longer} and {rest} more" if rest else longer)) > limit:
            return f"{text} and {rest + 1} more" if shown else f"{rest + 1} with long addresses"
        text = longer
    return text


def quoted(text: str) -> str:
    """Encode a JSON string with the same escapes as Terraform and OpenTofu."""
    return json.dumps(text, ensure_ascii=False).translate(_HTML)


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


def list_at(value: object, *path: str) -> list[Any]:
    """Return the list at a path of object keys, or an empty list if there is none."""
    return found if isinstance(found := at(value, *path), list) else []
