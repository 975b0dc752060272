"""Converts the annotations of a pool's member. Development builds after 0.11.0 had another key for `AWAITS_NODE`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from captf_controllers.api.storage_keys import AWAITS_NODE

_EARLIER_KEY: Final = "captf.io/recreated"


def converted_annotations(stored: Mapping[str, str]) -> dict[str, str]:
    """Return a copy of a member's annotations with the current keys."""
    return {AWAITS_NODE if key == _EARLIER_KEY else key: value for key, value in stored.items()}
