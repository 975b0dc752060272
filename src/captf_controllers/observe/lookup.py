"""Reads an object that may not exist."""

from __future__ import annotations

from contextlib import suppress

from captf_controllers.api import names
from captf_runtime.client.errors import NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import Kind, Object


def find(client: Verbs, kind: Kind, name: str, namespace: str = "") -> Object | None:
    """Return an object, or None if it does not exist. `name` may be any text."""
    if names.is_valid_object_name(name):
        with suppress(NotFound):
            return client.get(kind, name, namespace)
    return None
