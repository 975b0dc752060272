"""Half the memory for objects that say the same things: the keys and values that they share take two bytes each.

zlib would save as much, but gives the interpreter away for every object that is stored or read.
"""

from __future__ import annotations

import re

#: Without two digits in a row, which times, hashes and uids have.
_WORD = re.compile(rb"(?!.*\d\d).{4,200}")


class Shorthand:
    """The words of one informer; a word keeps its sign for ever. One thread shortens, any may expand."""

    def __init__(self) -> None:
        # No JSON holds such a first byte, and no second one is a quote.
        self._unused = (bytes((first, second)) for first in range(14, 32) for second in range(35, 256))
        self._signs: dict[bytes, bytes] = {}
        self._words: dict[bytes, bytes] = {}
        self._last: set[bytes] = set()

    def shorten(self, data: bytes) -> bytes:
        """Shorten valid JSON, and learn the words that it shares with the one before, while there are signs."""
        parts = data.split(b'"')
        unknown = set(parts).difference(self._signs)
        for word, sign in zip(filter(_WORD.fullmatch, unknown & self._last), self._unused, strict=False):
            self._signs[word], self._words[sign] = sign, word
        self._last = unknown
        return b'"'.join(map(self._signs.get, parts, parts))

    def expand(self, data: bytes) -> bytes:
        """The JSON as it was."""
        parts = data.split(b'"')
        return b'"'.join(map(self._words.get, parts, parts))
