"""Removes the data of a Secret from the API server's reason for rejecting a request."""

from __future__ import annotations

import re
from collections.abc import Iterable

#: These phrases follow the name of an admission webhook or policy, and precede its denial or its error page.
_BEFORE_OWN_TEXT = re.compile(r"\bdenied (?:the )?request\b|failed to call webhook: an error on the server")


def without_secret_data(message: str, fields: Iterable[str], *, invalid: bool) -> str:
    """Reduce a message that may quote the Secret to the name of the webhook or policy, or to the invalid `fields`.

    Other messages, such as those of a quota or of RBAC, are returned unchanged.
    """
    if phrase := _BEFORE_OWN_TEXT.search(message):
        return message[: phrase.end()]
    if not invalid:
        return message
    paths = ", ".join(dict.fromkeys(filter(None, fields)))
    return "the Secret is invalid" + (f" in {paths}" if paths else "")
