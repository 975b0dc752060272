"""Stores the access that a cluster has accepted: the credentials with which one of its objects found its resources.

The list is an annotation of a Secret, so that it is cached and its salts stay secret. The Secret is separate from the
cluster's inputs, because an externally managed cluster has none. If it is lost, the next checks write it again.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import msgspec
from tenacity import RetryError, Retrying, retry_if_exception_type, stop_after_attempt

from captf_controllers.api import labels, ledger_keys, names
from captf_controllers.api.owner import Owner
from captf_controllers.ledger.storage import owned_secret
from captf_controllers.ledger.stored_inputs import TestedAccess
from captf_controllers.state.ownership import metadata_changes, misowned, patch_metadata
from captf_runtime.client import Reader
from captf_runtime.client.errors import AlreadyExists, Conflict, NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import SECRET, Object, annotations_of, owner_references, resource_version_of

_ATTEMPTS: Final = 3
_MAX_ENTRIES: Final = 32


def read_accepted_access(reader: Reader, cluster: Owner, source: str = "") -> tuple[TestedAccess, ...]:
    """Return the cluster's entries, newest first. `source` selects those of one identity and Job environment."""
    return tuple(entry for entry in _entries(_read(reader, cluster), cluster) if source in ("", entry.source))


def accept_access(client: Verbs, cluster: Owner, entry: TestedAccess) -> None:
    """Add an entry, unless the write keeps conflicting. The other writers then most likely add the same access."""
    retrying = Retrying(
        retry=retry_if_exception_type((AlreadyExists, Conflict, NotFound)), stop=stop_after_attempt(_ATTEMPTS)
    )
    with suppress(RetryError):
        retrying(_add_entry, client, cluster, entry)


def _add_entry(client: Verbs, cluster: Owner, entry: TestedAccess) -> None:
    name = names.accepted_access_secret(cluster.name)
    stored = _read(client, cluster)
    entries = _with_entry(_entries(stored, cluster), entry)
    secret = owned_secret(cluster, name, {})
    # The owner labels would make this one of the Secrets that a deletion retains or waits for.
    secret["metadata"]["labels"] = {labels.MANAGED: labels.TRUE}
    secret["metadata"]["annotations"] = {ledger_keys.ACCEPTED_ACCESS: msgspec.json.encode(entries).decode()}
    if stored:
        metadata = secret["metadata"] | {"resourceVersion": resource_version_of(stored)}
        client.patch(SECRET, name, {"metadata": metadata}, cluster.namespace)
    else:
        client.create(SECRET, secret, cluster.namespace)


def readopt_accepted_access(client: Verbs, cache: Reader, cluster: Owner, *, restored: bool) -> bool:
    """Give the Secret its owner reference back, and return whether it was missing.

    The entries stay only if the Secret was `restored` together with the cluster's inputs. Otherwise an earlier cluster
    of this name, which may have used another account, can have left it.
    """
    stored = _read(cache, cluster)
    if not stored or not misowned(stored, cluster):
        return False
    changes = metadata_changes(stored, cluster, protect=False)
    if not restored:
        changes["annotations"] = {ledger_keys.ACCEPTED_ACCESS: None}
    patch_metadata(client, stored, changes)
    return True


def _with_entry(entries: list[TestedAccess], new: TestedAccess) -> list[TestedAccess]:
    """Keep one older entry of the same scope, because Jobs with an old and a new key can finish in any order."""
    scope = new.source, new.group, new.providers
    older = [one for one in entries if one != new]
    outdated = [one for one in older if (one.source, one.group, one.providers) == scope][1:]
    return [new, *(one for one in older if one not in outdated)][:_MAX_ENTRIES]


def _read(reader: Reader, cluster: Owner) -> Object:
    try:
        return reader.get(SECRET, names.accepted_access_secret(cluster.name), cluster.namespace)
    except NotFound:
        return {}


def _entries(secret: Object, cluster: Owner) -> list[TestedAccess]:
    """Parse the Secret. One that is malformed, or that belongs to an earlier cluster of this name, has no entries."""
    if any(reference.uid == cluster.uid for reference in owner_references(secret)):
        with suppress(msgspec.DecodeError, UnicodeError, RecursionError):
            text = annotations_of(secret).get(ledger_keys.ACCEPTED_ACCESS, "")
            return msgspec.json.decode(text, type=list[TestedAccess])[:_MAX_ENTRIES]
    return []
