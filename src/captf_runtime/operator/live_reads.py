"""Read an object from the API server with the permissions of every released role."""

from __future__ import annotations

import re

from captf_runtime.client import ContextClient, Forbidden, NotFound
from captf_runtime.objects import Kind, Object


def read_live(client: ContextClient, kind: Kind, name: str, namespace: str) -> Object:
    """Return the stored object. Raises NotFound."""
    try:
        return client.get(kind, name, namespace)
    except Forbidden:
        # The role that version 0.2.0 generated allows only list and watch on the reconciled kind.
        escaped = re.sub(r"[\\,=]", r"\\\g<0>", name)
        for obj in client.list(kind, namespace, field_selector=f"metadata.name={escaped}"):
            return obj
    raise NotFound(f'{kind.resource} "{name}" not found', code=404, reason="NotFound")
