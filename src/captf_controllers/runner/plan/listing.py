"""Identifies the resources that the approval of a pool's plan covers. All functions are pure.

The hash of a whole plan covers every new value, so each bootstrap token would change it. A pool's approval instead
covers a *listing*: the resources that its plan ends, and those that it treats as deleted.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Collection

from captf_controllers.json_paths import at
from captf_controllers.runner.plan.apply_guard import Review
from captf_controllers.runner.plan.summary import canonical
from captf_controllers.text import encoded

_LINE_CHARACTERS = 24


def listing_of(review: Review, key: bytes) -> set[str]:
    """Return a keyed digest of the address, the action and the ID of each listed resource."""
    entries = [[*one.key, list(one.actions), at(one.details, "before", "id")] for one in review.ended]
    entries += [[one.name, *one.actions] for one in review.plan.doubts]
    return {
        hmac.digest(key, encoded(canonical(entry)), "sha256").hex()[:_LINE_CHARACTERS] for entry in entries
    }


def encode_listing(lines: Collection[str]) -> str:
    return "\n".join(sorted(lines))


def listing_hash(lines: Collection[str]) -> str:
    """Return the plan hash of a listing."""
    return "p2:" + hashlib.sha256(encoded(f"listing\n{encode_listing(lines)}")).hexdigest()


def is_approved(lines: set[str], approved_hash: str, saved: str) -> bool:
    """Return whether an approval covers every line. The retry of a failed apply has only some of the approved ones.

    Args:
        saved: the encoded listing of the object's previous plan. It counts only if it has the approved hash.
    """
    return any(listing_hash(one) == approved_hash and lines <= one for one in (lines, set(saved.split())))
