"""Indexes that search a text for many strings at once. A lookup is logarithmic in the number of strings."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence

_PREFIX_LENGTH = 4


class Needles:
    """A set of non-empty strings to find in texts."""

    def __init__(self, needles: Iterable[str]) -> None:
        self._sorted = sorted(set(needles))
        self._width = min([_PREFIX_LENGTH, *map(len, self._sorted)])
        #: For the first `_width` characters of each needle, the length of the longest needle that starts with them.
        self._longest: dict[str, int] = {}
        #: For each needle, the index of the longest other needle that it starts with, or -1.
        self._parents: list[int] = []
        for index, needle in enumerate(self._sorted):
            prefix = needle[: self._width]
            self._longest[prefix] = max(len(needle), self._longest.get(prefix, 0))
            self._parents.append(self._longest_prefix(needle, index - 1))

    def find(self, text: str) -> Iterator[tuple[int, int]]:
        """Yield the start and end of the longest needle at each position of the text, in order. Spans may overlap."""
        width, longest = self._width, self._longest
        for start in range(len(text) - width + 1) if longest else ():
            if (prefix := text[start : start + width]) in longest:
                window = text[start : start + longest[prefix]]
                index = self._longest_prefix(window, bisect_right(self._sorted, window) - 1)
                if index >= 0:
                    yield start, start + len(self._sorted[index])

    def _longest_prefix(self, text: str, index: int) -> int:
        """Return the index of the longest needle that the text starts with, or -1.

        `index` is the last needle that sorts before the text. That needle starts with every needle that the text
        starts with, so only its parents need to be checked.
        """
        while index >= 0 and not text.startswith(self._sorted[index]):
            index = self._parents[index]
        return index


class Phrases:
    """A set of single-line strings of several words, to compare with the parts that line wrapping cuts them into."""

    def __init__(self, phrases: Iterable[str]) -> None:
        self._sorted = sorted(phrases)
        self._reversed = sorted(phrase[::-1] for phrase in self._sorted)
        self._by_word: dict[str, list[str]] = {}
        for phrase in self._sorted:
            for word in set(phrase.split(" ")):
                self._by_word.setdefault(word, []).append(phrase)

    def any_starts_with(self, words: str) -> bool:
        """Return whether a phrase starts with these words, followed by a space."""
        return _any_starts_with(self._sorted, f"{words} ")

    def any_ends_with(self, words: str) -> bool:
        """Return whether a phrase ends with a space, followed by these words."""
        return _any_starts_with(self._reversed, f"{words[::-1]} ")

    def any_contains(self, words: str) -> bool:
        """Return whether a phrase has these words between two spaces. Only phrases with the rarest word are read."""
        candidates = min((self._by_word.get(word, []) for word in words.split(" ")), key=len)
        return any(f" {words} " in phrase for phrase in candidates)


def _any_starts_with(ordered: Sequence[str], prefix: str) -> bool:
    index = bisect_left(ordered, prefix)
    return index < len(ordered) and ordered[index].startswith(prefix)
