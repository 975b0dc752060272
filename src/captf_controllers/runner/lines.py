"""Cutting a stream of bytes into lines of bounded length."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

LEFT_OUT = "(a line of more than 1 MiB was left out)"


@dataclass(slots=True)
class LineSplitter:
    """Feeds the lines of a byte stream, without their ends, to a function.

    One of more than `limit` bytes becomes `LEFT_OUT`, so a stream without newlines cannot fill the memory.
    """

    on_line: Callable[[str], None]
    limit: int = 1 << 20
    _pending: bytes = b""

    def feed(self, data: bytes) -> None:
        *lines, rest = (self._pending + data).split(b"\n")
        self._pending = rest[: self.limit + 1]
        for line in lines:
            self.on_line(
                LEFT_OUT if len(line) > self.limit else line.decode(errors="replace").removesuffix("\r")
            )

    def close(self) -> None:
        """The stream has ended: delivers what came after the last newline."""
        if self._pending:
            self.feed(b"\n")


@dataclass(slots=True)
class Tail:
    """The last bytes of a stream, as whole lines."""

    limit: int = 64 << 10
    _kept: bytes = b"\n"

    def feed(self, data: bytes) -> None:
        self._kept = (self._kept + data)[-self.limit - 1 :]

    def text(self) -> str:
        """What was kept. A first line that lost its beginning is left out: it may hold half a secret."""
        return self._kept.partition(b"\n")[2].decode(errors="replace")


class Capture:
    """The whole of a stream up to a limit; `overflowed` tells that it was longer."""

    def __init__(self, limit: int = 16 << 20) -> None:
        self._limit = limit
        self._kept = bytearray()
        self.overflowed = False

    def feed(self, data: bytes) -> None:
        """Takes the next bytes of the stream; drops everything once the limit is passed."""
        self._kept += data
        if self.overflowed or len(self._kept) > self._limit:
            self.overflowed = True
            self._kept.clear()

    def take(self) -> bytes:
        """What was captured; the buffer is given up, so that a large document is held only once."""
        kept = bytes(self._kept)
        self._kept.clear()
        return kept
