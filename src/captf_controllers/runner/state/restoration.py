"""Decodes a Terraform state or state backup, which is stored compressed and split into chunks across Secrets."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from captf_controllers.json_paths import json_object
from captf_controllers.runner.errors import PrepareError
from captf_controllers.runner.state.chunks import unpack

MAX_CHUNKS = 32
#: The limit for a state or backup. It exceeds the manager's limit, because a run can grow the state beyond that.
MAX_STORED_BYTES = 128 << 20
#: Bounds the memory of a parsed state. Values are estimated by counting commas and brackets.
MAX_STORED_VALUES = 10_000_000


def read_chunks(config: Path, chunks: int) -> list[bytes]:
    """Read the parts (chunks) of a state backup from the Secrets that are mounted into a Job, in order.

    Raise `PrepareError` if one cannot be read.
    """
    if not 1 <= chunks <= MAX_CHUNKS:
        raise PrepareError(f"restore_chunks is {chunks}, but must be between 1 and {MAX_CHUNKS}")
    found: list[bytes] = []
    for index in range(chunks):
        try:
            found.append((config / "restore" / str(index)).read_bytes())
        except OSError as error:
            raise PrepareError(f"chunk {index} of the backup cannot be read: {error.strerror}") from None
    return found


def _has_too_many_values(content: bytes) -> bool:
    return sum(map(content.count, (b",", b"[", b"{"))) > MAX_STORED_VALUES


def parse_state(content: bytes) -> dict[str, Any] | None:
    """Parse a state. Return None unless it is an unencrypted state of version 4 with at most `MAX_STORED_VALUES`."""
    if _has_too_many_values(content):
        return None
    document = json_object(content) or {}
    return document if document.get("version") == 4 and "encryption_version" not in document else None


def assemble(chunks: Sequence[bytes], limit: int = MAX_STORED_BYTES) -> bytes:
    """Return the JSON in the chunks of a backup. Raise `PrepareError`, which quotes no content, if there is none."""
    state, count, problem = unpack(chunks, limit)
    match problem:
        case "damaged":
            raise PrepareError(f"chunk {count - 1} of the backup is not valid gzip data")
        case "too large":
            raise PrepareError(f"the backup holds more than {limit} bytes when decompressed")
        case "truncated":
            raise PrepareError(f"the backup ends in the middle of its gzip data after {count} chunks")
    if _has_too_many_values(state):
        raise PrepareError(f"the backup holds more than {MAX_STORED_VALUES} values")
    try:
        json.loads(state)
    except (ValueError, RecursionError):
        raise PrepareError("the backup does not hold valid JSON") from None
    return state
