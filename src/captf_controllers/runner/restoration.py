"""Reading a state from its pieces: a backup to put together, what a state is, and what a list of it holds."""

from __future__ import annotations

import json
import re
import zlib
from collections.abc import Sequence
from pathlib import Path

from captf_controllers.runner.workspace import PrepareError

MOST_CHUNKS = 32
MOST_BYTES = 16 << 20

_GZIP = 16 + zlib.MAX_WBITS
# The `module.<name>` steps of an address; a key may hold dots, brackets and escaped quotes in quotes.
_MODULES = re.compile(r'^(?:module\.[^.\[\]]+(?:\[(?:"(?:[^"\\]|\\.)*"|[^\]"]*)\])?\.)*')


def pieces(config: Path, chunks: int) -> list[bytes]:
    """The compressed pieces of a backup, in order. Raises `PrepareError` unless all can be read."""
    if not 1 <= chunks <= MOST_CHUNKS:
        raise PrepareError(f"--restore-chunks is {chunks}, want 1 to {MOST_CHUNKS}")
    found: list[bytes] = []
    for index in range(chunks):
        try:
            found.append((config / "restore" / str(index)).read_bytes())
        except OSError as error:
            raise PrepareError(f"piece {index} of the backup cannot be read: {error.strerror}") from None
    return found


def lineage_of(compressed: Sequence[bytes]) -> str | None:
    """The lineage of the state that compressed pieces hold, in this order.

    None when they hold no state that a runtime without encryption can read.
    """
    try:
        _, document = assemble(compressed)
    except PrepareError:
        return None
    if not isinstance(document, dict) or document.get("version") != 4 or "encryption_version" in document:
        return None
    return str(document.get("lineage", ""))


def assemble(compressed: Sequence[bytes]) -> tuple[bytes, object]:
    """The JSON of the first gzip member, as text and parsed. Raises `PrepareError`, which quotes nothing of it."""
    decompressor = zlib.decompressobj(_GZIP)
    state = bytearray()
    for index, piece in enumerate(compressed):
        if decompressor.eof:
            break
        try:
            state += decompressor.decompress(piece, MOST_BYTES + 1 - len(state))
        except zlib.error:
            raise PrepareError(f"piece {index} of the backup is no valid gzip data") from None
        if len(state) > MOST_BYTES:
            raise PrepareError(f"the backup holds more than {MOST_BYTES} bytes when decompressed")
    if not decompressor.eof:
        raise PrepareError(f"the backup ends in the middle of its gzip data after {len(compressed)} pieces")
    try:
        return bytes(state), json.loads(state)
    except (ValueError, RecursionError):
        raise PrepareError("the backup does not hold valid JSON") from None


def managed_count(listing: str) -> int:
    """How many addresses of managed resources the output of `state list` holds."""
    return sum(
        not _MODULES.sub("", line.strip()).startswith("data.")
        for line in listing.splitlines()
        if line.strip()
    )
