"""Consumers for a command's output that use a bounded amount of memory."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

OMITTED_LINE = "(a line that is too long was left out)"
#: The limit for a line of the `-json` output. An error is one line, and may quote a whole response.
MAX_MESSAGE_BYTES = 16 << 20


@dataclass(eq=False, repr=False)
class LineSplitter:
    """Splits a byte stream into lines and passes each one, without its line ending, to `on_line`.

    A line of more than `limit` bytes is replaced by a placeholder, so a stream without newlines cannot fill the memory.
    """

    on_line: Callable[[str], None]
    limit: int = 1 << 20
    _pending: bytearray = field(default_factory=bytearray)

    def feed(self, data: bytes) -> None:
        *ends, rest = data.split(b"\n")
        for end in ends:
            line = self._pending + end
            self._pending.clear()
            self.on_line(
                OMITTED_LINE if len(line) > self.limit else line.decode(errors="replace").removesuffix("\r")
            )
        self._pending += rest[: self.limit + 1 - len(self._pending)]

    def close(self) -> None:
        """Deliver the text after the last newline. Call this when the stream has ended."""
        if self._pending:
            self.feed(b"\n")


@dataclass(eq=False, repr=False)
class Tail:
    """Keeps the last `limit` bytes of a stream."""

    limit: int = 64 << 10
    _kept: bytes = b"\n"

    def feed(self, data: bytes) -> None:
        self._kept = (self._kept + data)[-self.limit - 1 :]

    def text(self) -> str:
        """Return the kept lines. A truncated first line is dropped, because part of a secret could not be redacted."""
        return self._kept.partition(b"\n")[2].decode(errors="replace")


class Capture:
    """Collects a whole stream up to a limit. `overflowed` is True if the stream was longer."""

    def __init__(self, limit: int = 16 << 20) -> None:
        self._limit = limit
        self._kept = bytearray()
        self.overflowed = False

    def feed(self, data: bytes) -> None:
        """Append data. Once the limit is exceeded, all data is discarded."""
        self._kept += data
        if self.overflowed or len(self._kept) > self._limit:
            self.overflowed = True
            self._kept.clear()

    def take(self) -> bytes:
        """Return the collected data and clear the buffer, so that a large document is in memory only once."""
        kept = bytes(self._kept)
        self._kept.clear()
        return kept
