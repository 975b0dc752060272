"""Takes ownership of a state after a successful Job, and records which inputs produced it."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import NamedTuple

from captf_controllers.api import storage_keys
from captf_controllers.api.owner import Owner
from captf_controllers.state.ownership import metadata_changes, patch_metadata
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import Object


class Writer(NamedTuple):
    """A successful apply or restore Job that wrote the state, with its sort key and its inputs hash."""

    order: tuple[datetime, datetime]
    applied: bool
    inputs_hash: str | None


def hash_to_record(writers: Iterable[Writer], present: str) -> str:
    """Return the inputs hash to record on the state: the hash of the newest Job. An apply wins a tie with a restore.

    Restoring a backup that has no hash clears the hash. Otherwise the older, restored state would appear to be the
    result of the newer apply.
    """
    last = max(writers, default=None)
    if last is None or last.inputs_hash is None or (last.applied and not last.inputs_hash):
        return present
    return last.inputs_hash


def adopt(client: Verbs, owner: Owner, chunks: Sequence[Object], inputs_hash: str) -> None:
    """Add the owner reference and finalizer to each state Secret, and record the inputs hash. No Job may be running.

    The hash is written last, on the first Secret. An interrupted call is therefore repeated by the next reconcile.
    """
    for chunk in reversed(chunks):
        changes = metadata_changes(chunk, owner)
        if chunk is chunks[0]:
            changes["annotations"] = changes.get("annotations", {}) | {
                storage_keys.INPUTS_HASH: inputs_hash or None
            }
        if changes:
            patch_metadata(client, chunk, changes)
