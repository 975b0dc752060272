"""Turns rejections from the API server into text that is safe to show in conditions and events.

Every user who can read an object can read its conditions and events, and an admission webhook may quote the
request in its response. For a Secret, the text is therefore reduced to the name of the webhook or policy that
denied it, or to the paths of the invalid fields.
"""

from __future__ import annotations

import re
from typing import Final

from captf_controllers.api.kinds import GROUP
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

REJECTION_ADVICE: Final = "change the quota, policy, admission webhook or permission that rejects the request"
"""The recovery option for every rejection, as a clause to append to a message."""

_NEXT_STEPS: Final = f"The controller retries. To fix this, {REJECTION_ADVICE}"
_REJECTIONS: Final = (BadRequest, Forbidden, InternalError, Invalid, RequestTooLarge)
#: A webhook or a policy can choose any status code for its denial.
_DENIAL: Final = re.compile(r"denied (?:the )?request")
#: The text after this comes from a webhook, a policy, or another service that the API server calls.
_FOREIGN_TEXT: Final = re.compile(rf"{_DENIAL.pattern}|failed to call webhook|Internal error occurred")
#: A structure in a field's error, as JSON or in Go's syntax. A pod template is so long that it hides the cause.
_QUOTED_STRUCTURE: Final = re.compile(r"(?<=^Invalid value: )[\w.&\[\]]*\{.*\}\]?: ")
_OWN_WEBHOOK_FAILED: Final = re.compile(
    rf'failed calling webhook "validation\.terraform\w+\.{re.escape(GROUP)}"'
)


def is_rejection(error: Exception) -> bool:
    """Return whether the request will keep failing until a permission, a policy or a webhook is changed.

    The API server reports an unreachable webhook as an internal error, so internal errors count as rejections.
    A timeout of the API server itself does not.
    """
    if not isinstance(error, ApiError) or isinstance(error, ServerTimeout) or is_uid_mismatch(error):
        return False
    return isinstance(error, _REJECTIONS) or _DENIAL.search(error.message) is not None


def is_uid_mismatch(error: ApiError) -> bool:
    """Return whether a patch with a UID failed because another object now has the name."""
    return isinstance(error, Invalid) and any(cause.field == "metadata.uid" for cause in error.causes)


def rejection_message(error: ApiError) -> str:
    """Return the message of the condition `RequestRejected`."""
    target = re.sub(r"^/(api|apis/[^/]+)/[^/]+/(namespaces/[^/]+/)?", "", error.path)
    return f"The request {error.method} {target} was rejected: {safe_message(error)}. {_NEXT_STEPS}"


def is_same_rejection(before: str, after: str) -> bool:
    """Return whether two messages differ at most in the times, ports or IDs that they quote from a webhook or policy.

    These can change with each attempt. Cluster API copies the message of `Ready` to the owner, and the watch on that
    owner would then start the next attempt at once, without any backoff.
    """
    return before == after or _stable_parts(before) == _stable_parts(after)


def _stable_parts(message: str) -> list[str]:
    own, *quoted = _FOREIGN_TEXT.split(message)
    return [own, *(word for text in quoted for word in text.split() if not any(map(str.isdigit, word)))]


def quotes_own_webhook_failure(message: str) -> bool:
    """Return whether a message reports that the API server could not call CAPTF's webhook."""
    return _OWN_WEBHOOK_FAILED.search(message) is not None


def safe_message(error: ApiError, limit: int = MAX_NOTE_BYTES) -> str:
    """Return the API server's message without sensitive parts and without a trailing period.

    Args:
        error: The error that the API server returned.
        limit: The maximum size of the result in UTF-8 bytes.
    """
    text = error.message
    for cause in error.causes:
        if structure := _QUOTED_STRUCTURE.search(cause.message):
            text = text.replace(structure.group(), "")
    if isinstance(error, NamespaceTerminating):
        text = error.plain_message
    elif "/secrets" in error.path:
        text = _without_secret_data(error)
    return legible(text, limit).rstrip(". \n")


def hide_secret_data(error: ApiError) -> None:
    """Remove the text that may quote a Secret from the error of a write, so that any caller can log the error."""
    error.message = _without_secret_data(error)
    error.args = (error.message,)


def _without_secret_data(error: ApiError) -> str:
    fields = (cause.field for cause in error.causes)
    return without_secret_data(error.message, fields, invalid=isinstance(error, Invalid))
