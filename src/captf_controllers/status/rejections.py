"""Turns rejections from the API server into text that is safe to show in conditions and events.

Every user who can read an object can read its conditions and events, and an admission webhook may quote the
request in its response. For a Secret, the text is therefore reduced to the name of the webhook or policy that
denied it, or to the paths of the invalid fields.
"""

from __future__ import annotations

from typing import Final

from captf_controllers.runner.rejections import without_secret_data
from captf_controllers.status.conditions import MAX_NOTE_BYTES, legible
from captf_runtime.client.errors import (
    ApiError,
    BadRequest,
    Forbidden,
    InternalError,
    Invalid,
    NamespaceTerminating,
    RequestTooLarge,
    ServerTimeout,
)

__all__ = ["REJECTION_ADVICE", "is_rejection", "safe_message"]

REJECTION_ADVICE: Final = "change the quota, policy, admission webhook or permission that rejects the request"
"""The recovery option for every rejection, as a clause to append to a message."""

_REJECTIONS: Final = (BadRequest, Forbidden, InternalError, Invalid, RequestTooLarge)


def is_rejection(error: Exception) -> bool:
    """Return whether the request will keep failing until a permission, a policy or a webhook is changed.

    The API server reports an unreachable webhook as an internal error, so internal errors count as rejections.
    A timeout of the API server itself does not.
    """
    return isinstance(error, _REJECTIONS) and not isinstance(error, ServerTimeout)


def safe_message(error: ApiError, limit: int = MAX_NOTE_BYTES) -> str:
    """Return the API server's message without sensitive parts and without a trailing period.

    Args:
        error: The error that the API server returned.
        limit: The maximum size of the result in UTF-8 bytes.
    """
    text = error.message
    if isinstance(error, NamespaceTerminating):
        text = error.plain_message
    elif "/secrets" in error.path:
        fields = (cause.field for cause in error.causes)
        text = without_secret_data(text, fields, invalid=isinstance(error, Invalid))
    return legible(text, limit).rstrip(". \n")
