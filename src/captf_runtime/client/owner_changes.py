"""Computes the JSON patch between two lists of owner references. No I/O."""

from __future__ import annotations

from collections.abc import Sequence

from captf_runtime.client.protocols import JsonPatch
from captf_runtime.objects import Object

_PATH = "/metadata/ownerReferences"


def owner_changes(present: Sequence[Object], wanted: Sequence[Object]) -> tuple[JsonPatch, list[Object]]:
    """Return the operations that remove and append references by UID, and the list that results from them."""
    present_uids = {reference["uid"] for reference in present}
    wanted_uids = {reference["uid"] for reference in wanted}
    kept = [reference for reference in present if reference["uid"] in wanted_uids]
    added = [reference for reference in wanted if reference["uid"] not in present_uids]
    if not kept:
        return [{"op": "add", "path": _PATH, "value": added}], added
    removed = [index for index, reference in enumerate(present) if reference["uid"] not in wanted_uids]
    # A removal shifts the later entries, so the last one is removed first.
    operations: JsonPatch = [{"op": "remove", "path": f"{_PATH}/{index}"} for index in reversed(removed)]
    operations += [{"op": "add", "path": f"{_PATH}/-", "value": reference} for reference in added]
    return operations, [*kept, *added]
