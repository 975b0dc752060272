"""Converts a note of missing resources that a development build after 0.11.0 stored under the data key `resources`."""

from __future__ import annotations

from typing import Final

import msgspec

from captf_controllers.api.stored_json import try_decode

EARLIER_DATA_KEY: Final = "resources"


class _EarlierNote(msgspec.Struct):
    kind: str
    name: str
    #: The `name` and `id` of each resource, by its address.
    resources: dict[str, dict[str, str]]


def converted_note(stored: bytes) -> bytes:
    """Return the current JSON for the value of `EARLIER_DATA_KEY`, or b"" if that is missing or malformed."""
    if (note := try_decode(stored, _EarlierNote)) is None:
        return b""
    resources = [{"address": address, **one} for address, one in note.resources.items()]
    return msgspec.json.encode({"kind": note.kind, "name": note.name, "resources": resources})
