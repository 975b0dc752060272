"""Shortens untrusted text to a size limit, and makes it safe to print.

The runner includes this module, so it imports only the standard library.
"""

from __future__ import annotations

from collections.abc import Sequence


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


def first_entries(entries: Sequence[str], count: int, entry_bytes: int) -> list[str]:
    """Return the first `count` entries, shortened, and one that counts the others. A second call changes nothing."""
    if len(entries) > count + 1:
        entries = [*entries[:count], f"{len(entries) - count} more"]
    return [elide_middle(entry, entry_bytes) for entry in entries]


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
