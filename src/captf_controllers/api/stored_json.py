"""Decodes JSON that is stored in annotations and Secrets, where a user may have edited it."""

from __future__ import annotations

from typing import TypeVar

import msgspec

T = TypeVar("T")


def try_decode(text: str | bytes | None, shape: type[T]) -> T | None:
    """Decode JSON text as the given type. Return None if the text is empty, malformed or of another type."""
    try:
        return msgspec.json.decode(text, type=shape) if text else None
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        return None
