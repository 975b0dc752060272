"""Converts `spec.origin.moduleHash` of a pool's member. Up to 0.11.0 it had no prefix, and covered Secrets too."""

from __future__ import annotations

from hashlib import sha256
from typing import Final

import msgspec

#: The start of every current hash.
PREFIX: Final = "m2:"
#: The hash of a member that was outdated before the conversion. Its earlier hash may have covered a Secret.
OUTDATED: Final = f"{PREFIX}outdated"


def converted(stored: str, pool: str, image: str, variables: str) -> str | None:
    """Return None if an earlier hash matches the applied image and variables, and `OUTDATED` otherwise.

    Args:
        variables: the applied variables as canonical JSON. None of them may be from a Secret, because a rotation
            would then look like an edit.
    """
    applied = sha256(msgspec.json.encode((pool, image, variables))).hexdigest()[:12]
    return None if stored == applied else OUTDATED
