"""The encoding of a state in Secrets: one gzip stream that is split into chunks. The manager uses it too."""

from __future__ import annotations

import gzip
import zlib
from collections.abc import Sequence
from typing import Literal, NamedTuple

#: The most data that one Secret holds, and the size at which Terraform splits the compressed state.
CHUNK_BYTES = 1 << 20

_GZIP = 16 + zlib.MAX_WBITS


class Unpacked(NamedTuple):
    """The decompressed data, which is incomplete if there is a `problem`, and the number of chunks that were read."""

    content: bytes
    chunks: int
    problem: Literal["damaged", "too large", "truncated"] | None = None


def pack(content: bytes) -> list[bytes]:
    """Compress a state and split it into chunks. The result is deterministic."""
    packed = gzip.compress(content, compresslevel=6, mtime=0)
    return [packed[start : start + CHUNK_BYTES] for start in range(0, len(packed), CHUNK_BYTES)]


def unpack(chunks: Sequence[bytes], limit: int) -> Unpacked:
    """Decompress the first gzip member, up to `limit` bytes. Data after it is left over from a larger state."""
    stream = zlib.decompressobj(_GZIP)
    pieces: list[bytes] = []
    room = limit
    for count, chunk in enumerate(chunks, 1):
        try:
            pieces.append(stream.decompress(chunk, room + 1))
        except zlib.error:
            return Unpacked(b"", count, "damaged")
        room -= len(pieces[-1])
        if room < 0:
            return Unpacked(next(filter(None, pieces)), count, "too large")
        if stream.eof:
            return Unpacked(b"".join(pieces), count)
    return Unpacked(b"", len(chunks), "truncated")
