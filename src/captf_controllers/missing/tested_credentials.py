"""Stores one salted hash of a cluster's tested credentials for each identity, Job environment and provider.

They are an annotation of a Secret, so that they are cached and their salts stay secret. The Secret is separate from the
cluster's inputs, because an externally managed cluster has none. If it is lost, the next checks write it again.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import msgspec
from tenacity import RetryError, Retrying, retry_if_exception_type, stop_after_attempt

from captf_controllers.api import labels, ledger_keys, names
from captf_controllers.api.owner import Owner
from captf_controllers.api.stored_json import try_decode
from captf_controllers.jobs.result import MAX_PROVIDERS
from captf_controllers.jobs.views import fingerprint
from captf_controllers.ledger.storage import owned_secret, verified_values
from captf_controllers.migrations.missing_resources import converted_access
from captf_controllers.state.ownership import metadata_changes, misowned, patch_metadata
from captf_runtime.client import Reader
from captf_runtime.client.errors import AlreadyExists, Conflict, NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import SECRET, Object, annotations_of, owner_references, resource_version_of

#: The salt and the hash of the tested credentials of one identity and Job environment, by provider.
Tested = dict[str, tuple[str, str]]

_ATTEMPTS: Final = 3
#: With this limit, the hashes fit into an annotation. The oldest ones are dropped, and then need another test.
MAX_SOURCES: Final = 32


def read_tested(reader: Reader, cluster: Owner | None, source: str) -> Tested:
    """Return the tested credentials of one `settings.source_of`."""
    return _parse(reader, _read(reader, cluster), cluster).get(source, {}) if cluster else {}


def tested_version(reader: Reader, cluster: Owner | None) -> str:
    """Return a hash that changes with each successful test of new credentials in the cluster."""
    secret = _read(reader, cluster) if cluster else {}
    return fingerprint(annotations_of(secret).get(ledger_keys.ACCEPTED_ACCESS))


def store_tested(
    client: Verbs, cluster: Owner, source: str, changes: Mapping[str, tuple[str, str] | None]
) -> None:
    """Set or remove some hashes, unless the write keeps conflicting. The other writers then most likely do the same."""
    retrying = Retrying(
        retry=retry_if_exception_type((AlreadyExists, Conflict, NotFound)), stop=stop_after_attempt(_ATTEMPTS)
    )
    with suppress(RetryError):
        retrying(_store, client, cluster, source, changes)


def _store(client: Verbs, cluster: Owner, source: str, changes: Mapping[str, tuple[str, str] | None]) -> None:
    name = names.accepted_access_secret(cluster.name)
    stored = _read(client, cluster)
    sources = _parse(client, stored, cluster)
    unchanged = [(key, one) for key, one in sources.pop(source, {}).items() if key not in changes]
    changed = [(key, one) for key, one in changes.items() if one is not None]
    sources[source] = dict([*unchanged, *changed][-(MAX_PROVIDERS + 1) :])
    text = msgspec.json.encode(dict([*sources.items()][-MAX_SOURCES:])).decode()

    secret = owned_secret(cluster, name, {})
    # The owner labels would make this one of the Secrets that a deletion retains or waits for.
    secret["metadata"]["labels"] = {labels.MANAGED: labels.TRUE}
    secret["metadata"]["annotations"] = {ledger_keys.ACCEPTED_ACCESS: text}
    if stored:
        metadata = secret["metadata"] | {"resourceVersion": resource_version_of(stored)}
        client.patch(SECRET, name, {"metadata": metadata}, cluster.namespace)
    else:
        client.create(SECRET, secret, cluster.namespace)


def readopt_tested(client: Verbs, cache: Reader, cluster: Owner, *, restored: bool) -> bool:
    """Give the Secret its owner reference back, and return whether it was missing.

    The hashes stay only if the Secret was `restored` together with the cluster's inputs. Otherwise an earlier cluster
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


def _read(reader: Reader, cluster: Owner) -> Object:
    try:
        return reader.get(SECRET, names.accepted_access_secret(cluster.name), cluster.namespace)
    except NotFound:
        return {}


def _parse(reader: Reader, secret: Object, cluster: Owner) -> dict[str, Tested]:
    """Parse the Secret. One that is malformed, or that belongs to an earlier cluster of this name, has no hashes."""
    if not any(reference.uid == cluster.uid for reference in owner_references(secret)):
        return {}
    text = annotations_of(secret).get(ledger_keys.ACCEPTED_ACCESS)
    if (sources := try_decode(text, dict[str, Tested])) is not None:
        return sources
    values = verified_values(reader, cluster)
    return converted_access(text, values.group if values else None)
