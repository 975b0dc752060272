"""Finds the state, backup and inputs Secrets of an object. Only their metadata is read."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from captf_controllers.api.owner import Owner
from captf_controllers.observe.evidence import record_names
from captf_controllers.state.backups import backup_chunks
from captf_controllers.state.reader import list_state
from captf_runtime.client.errors import NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import SECRET, Object


@dataclass(frozen=True, slots=True)
class KeptSecrets:
    """The metadata of an object's state, backup and inputs Secrets, which `deletionPolicy: Retain` keeps."""

    states: Sequence[Object] = ()
    backups: Sequence[Object] = ()
    inputs: Sequence[Object] = ()

    def __str__(self) -> str:
        return f"{len(self.states)} state, {len(self.backups)} backup and {len(self.inputs)} inputs Secrets"


def state_chunks(client: Verbs, owner: Owner) -> list[Object]:
    """Return the metadata of every Secret that holds a chunk of the object's state, ordered by name."""
    return list_state(client, owner.namespace, owner.suffix)


def find_kept(client: Verbs, owner: Owner) -> KeptSecrets:
    """Return the Secrets that Retain keeps and that a later object can adopt."""
    states, backups, inputs = state_chunks(client, owner), backup_chunks(client, owner), []
    for name in record_names(owner):
        with suppress(NotFound):
            inputs.append(client.get(SECRET, name, owner.namespace, metadata_only=True))
    return KeptSecrets(states, backups, inputs)
