"""Finds the sensitive attributes of a state that its outputs quote in text which the object's status shows. No I/O.

Only these values are kept with a parsed state. Most states have none.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

import msgspec

from captf_controllers.json_paths import at
from captf_controllers.runner.redaction import MIN_SECRET_BYTES, is_small_number
from captf_controllers.runner.search import Needles
from captf_controllers.runner.state.sensitive_attributes import marked_texts, sensitive_texts

#: The size of the largest output, and of the largest resource with all its instances, that is searched.
MAX_SEARCHED_BYTES: Final = 1 << 20

_HAS_MARKS: Final = re.compile(rb'"sensitive_attributes":\s*\[\s*\[')


def find_quoted_secrets(exports: bytes, health: bytes, resources: Iterable[msgspec.Raw]) -> frozenset[str]:
    """Return the sensitive values that occur in the exports, or in the message or the reasons of the health.

    Args:
        exports, health: the JSON of these outputs, or b"" if the state has no such output.
        resources: the JSON list of each resource's instances.
    """
    reported = _decode(health)
    shown = [_decode(exports), at(reported, "message"), at(reported, "reasons")]
    text = "\n".join(marked_texts(shown, paths=[[]]))
    if not text:
        return frozenset()
    secrets = (
        secret
        for secret in _secrets_of(resources)
        if MIN_SECRET_BYTES <= len(secret) <= len(text) and not is_small_number(secret)
    )
    return frozenset(text[start:end] for start, end in Needles(secrets).find(text))


def _secrets_of(resources: Iterable[msgspec.Raw]) -> Iterator[str]:
    for instances in map(bytes, resources):
        if _HAS_MARKS.search(instances):
            yield from sensitive_texts({"resources": [{"instances": _decode(instances)}]})


def _decode(content: bytes) -> object:
    with suppress(msgspec.DecodeError, UnicodeError, RecursionError):
        if len(content) <= MAX_SEARCHED_BYTES:
            return msgspec.json.decode(content)
    return None
