"""Removes a Secret's data from the message with which the API server rejects it."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from captf_runtime.client.errors import Cause

SECRET_PATH: Final = re.compile(r"/api/v1(/namespaces/[^/]+)?/secrets(/.*)?")
#: Server-side apply reports a schema violation only in its message. The rejected value follows the match.
SCHEMA_VIOLATION: Final = re.compile(
    r"(?:\): |\n  )\.([\w./-]+): (field not declared in schema|expected (?:string|map|list|boolean|numeric))"
)
#: With these status codes, the API server quotes the values that it cannot decode or that are invalid.
_CONTENT_REJECTED: Final = (400, 422, 500)
#: These messages come from admission control or from the storage, and explain what to do.
_NOT_ABOUT_VALUES: Final = re.compile(
    r'admission webhook "|secrets "[^"]*" is forbidden: |Internal error occurred: failed calling webhook'
    r"|etcdserver: |rpc error: "
)
#: The start of an object, in JSON or in Go's syntax.
_STRUCTURE: Final = re.compile(r"\{|map\[")
#: The decoder's error ends the message. It names a field and types, but no value.
_DECODING_ERROR: Final = re.compile(
    r"(cannot unmarshal \w+ into Go [\w. ]+ of type [\w.\[\]]+|illegal base64 data at input byte \d+)$"
)
#: The API server quotes no value in the field errors of these types.
_WITHOUT_VALUE: Final = ("FieldValueRequired", "FieldValueForbidden", "FieldValueTooLong")


def reason_without_data(message: str, code: int, causes: Sequence[Cause]) -> str:
    """Return why a request for a Secret failed, without the parts of `message` that may quote the Secret's data.

    The text of an admission webhook or policy is kept up to the first object that it quotes.
    """
    if code not in _CONTENT_REJECTED or _NOT_ABOUT_VALUES.match(message):
        return _before_structure(message)
    if decoding := _DECODING_ERROR.search(message):
        return decoding[0]
    problems = [_describe(cause) for cause in causes]
    problems += [f"{field}: {problem}" for field, problem in SCHEMA_VIOLATION.findall(message)]
    return ", ".join(problems) or _before_structure(message.partition(": ")[0])


def _describe(cause: Cause) -> str:
    is_safe = cause.reason in _WITHOUT_VALUE or cause.field.startswith("metadata.")
    return f"{cause.field}: {_before_structure(cause.message) if is_safe else cause.reason}"


def _before_structure(text: str) -> str:
    structure = _STRUCTURE.search(text)
    return f"{text[: structure.start()]}[omitted]" if structure else text
