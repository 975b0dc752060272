"""Reads an object's state from the API server, and caches the parsed result.

Every machine of a cluster reads the cluster's state. For a cached state, only the metadata of its Secrets is listed.
The cached result is used if every Secret still has the same resourceVersion, so it is never stale.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from cachetools import LRUCache
from msgspec import json, to_builtins

from captf_controllers.api import names
from captf_controllers.state.addresses import managed_addresses
from captf_controllers.state.parsing import (
    MAX_SECRETS,
    NO_STATE,
    StateProblem,
    StateReading,
    StateUnreadable,
    assemble,
    classify,
    too_many,
)
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import SECRET, Object, resource_version_of, uid_of

#: The approximate memory that a cached output needs in addition to its JSON.
_OUTPUT_OVERHEAD_BYTES = 200


class _Parse(NamedTuple):
    versions: frozenset[tuple[str, str]]
    reading: StateReading


def _versions(secrets: Sequence[Object]) -> frozenset[tuple[str, str]]:
    return frozenset((uid_of(secret), resource_version_of(secret)) for secret in secrets)


def _size(parse: _Parse) -> int:
    """Return the size of a cache entry in bytes. The minimum of 128 KiB limits the number of entries."""
    size = 0
    if state := parse.reading.state:
        size += sum(map(sys.getsizeof, (state.lineage, state.terraform_version, *state.outputs)))
        size += sum(len(one.value) + len(one.type) + _OUTPUT_OVERHEAD_BYTES for one in state.outputs.values())
        size += len(json.encode(state.secrets))
    return max(2**17, size)


class StateCache:
    """An LRU cache of parsed states, limited by their total size.

    It decodes at most two at a time, because a state of `MAX_SECRETS` full chunks needs about 130 MiB meanwhile.
    """

    def __init__(self, max_bytes: int = 64 * 2**20) -> None:
        self.lock, self.decoding = threading.Lock(), threading.BoundedSemaphore(2)
        self.parses: LRUCache[tuple[str, str], _Parse] = LRUCache(max_bytes, _size)

    def clear(self) -> None:
        """Remove all parsed states."""
        with self.lock:
            self.parses.clear()


def read_state(client: Verbs, namespace: str, suffix: str, cache: StateCache | None = None) -> StateReading:
    """Read an object's state. A failed request raises ApiError and is never reported as an unreadable state."""
    cache = cache or StateCache()
    with cache.lock:
        parse = cache.parses.get((namespace, suffix))
    listed = list_state(client, namespace, suffix) if parse else []
    if not parse or (parse.versions != _versions(listed) and len(listed) <= MAX_SECRETS):
        with cache.decoding:
            if not (secrets := fetch_state(client, namespace, suffix)):
                return NO_STATE
            parse = _Parse(_versions(secrets), classify(suffix, secrets))
        with cache.lock, suppress(ValueError):  # too large to keep
            cache.parses[namespace, suffix] = parse
    if len(listed) > MAX_SECRETS:
        return StateReading(
            problem=StateProblem.CORRUPT, message=too_many(len(listed)).message, too_large=True
        )
    state = parse.reading.state  # Callers modify the Secrets' metadata, so they get a deep copy of it.
    return replace(parse.reading, state=state and replace(state, secrets=to_builtins(state.secrets)))


def list_state(client: Verbs, namespace: str, suffix: str) -> list[Object]:
    """Return the metadata of the state Secrets, sorted by name."""
    return client.list(
        SECRET, namespace, label_selector=names.state_selector(suffix), metadata_only=True
    ).items


def fetch_state(client: Verbs, namespace: str, suffix: str) -> list[Object]:
    """Return the state Secrets with their data. Listing stops once there are more than `MAX_SECRETS`.

    Raises:
        ApiError: A request failed.
    """
    found: list[Object] = []
    for page in client.pages(
        SECRET, namespace, label_selector=names.state_selector(suffix), limit=MAX_SECRETS + 1
    ):
        found = list(page.items) if page.restarted else [*found, *page.items]
        if len(found) > MAX_SECRETS:
            break
    return found


def read_digest(client: Verbs, namespace: str, suffix: str) -> str:
    """Return the SHA-256 of a state's data, or "" if its Secrets are missing or inconsistent.

    Raises:
        ApiError: A request failed.
    """
    try:
        return assemble(names.state_secret(suffix), fetch_state(client, namespace, suffix)).digest
    except StateUnreadable:
        return ""


def read_addresses(client: Verbs, namespace: str, suffix: str) -> tuple[str, ...]:
    """Return the addresses of the managed resources in a state, or an empty tuple if the state is unreadable.

    Raises:
        ApiError: A request failed.
    """
    secrets = fetch_state(client, namespace, suffix)
    try:
        return managed_addresses(names.state_secret(suffix), secrets)
    except StateUnreadable:
        return ()
