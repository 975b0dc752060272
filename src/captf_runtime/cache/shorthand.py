"""Dictionary compression for cached JSON. Words that recur across objects are replaced by two-byte codes.

A word is the text between two commas, usually a key with its value. Splitting at quotes compresses about as well, but
takes three times as long.

This roughly halves the size of the stored JSON. zlib saves as much, but releases the GIL for every object that is
stored or read. In CAPTF's manager, it saves 5 kB for each machine.
"""

from __future__ import annotations

import re

#: A word that is worth a code. Two consecutive digits suggest a timestamp, hash or UID, which rarely recurs.
_WORD = re.compile(rb"(?!.*\d\d).{4,200}")


class Shorthand:
    """The compression dictionary of one informer. Codes are never reassigned.

    Only one thread may call `shorten`. Any thread may call `expand`.
    """

    def __init__(self) -> None:
        # The first byte is a control character, which JSON never contains. The second byte is never a comma.
        self._unused = (bytes((first, second)) for first in range(14, 32) for second in range(45, 256))
        self._codes: dict[bytes, bytes] = {}
        self._words: dict[bytes, bytes] = {}
        self._last: set[bytes] = set()

    def shorten(self, data: bytes) -> bytes:
        """Compress the JSON of a cached object by replacing known words with two-byte codes.

        A word that the previous object also had gets a new code, until all codes are used.
        """
        parts = data.split(b",")
        unknown = set(parts).difference(self._codes)
        for word, code in zip(filter(_WORD.fullmatch, unknown & self._last), self._unused, strict=False):
            self._codes[word], self._words[code] = code, word
        self._last = unknown
        return b",".join(map(self._codes.get, parts, parts))

    def expand(self, data: bytes) -> bytes:
        """Return the original JSON of a compressed document."""
        parts = data.split(b",")
        return b",".join(map(self._words.get, parts, parts))
