"""Reads the facts that releases up to v0.10.0 reported only in the text of a message.

The patterns quote those releases and must never change. Newer runners and managers pass each fact as a value, so
their messages can be reworded.
"""

from __future__ import annotations

import re
from typing import Final

_ADDRESS: Final = r"[a-z0-9][a-z0-9.:-]*/[a-z0-9_-]+/[a-z0-9_-]+"
_MOVED_PROVIDER: Final = re.compile(rf"({_ADDRESS}) \(the image has ({_ADDRESS})\)")
_AFTER_REJECTION: Final = (
    ". The controller retries. To fix this, change the quota, policy, admission webhook or permission that rejects "
    "the request"
)


def reports_another_name(message: str) -> bool:
    """Return whether a Job stopped because a resource has another name."""
    return "under its stored name" in message


def moved_providers(message: str) -> list[tuple[str, str]]:
    """Return the address in the state and the address in the image of each provider that a failed `init` names."""
    return _MOVED_PROVIDER.findall(message)


def quoted_rejection(message: str) -> str:
    """Return the API server's text in a message of the condition `RequestRejected`."""
    return message.partition(" was rejected: ")[2].removesuffix(_AFTER_REJECTION)
