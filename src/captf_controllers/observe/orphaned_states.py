"""Finds the states that list resources but have no object, and that no deletion has retained. Nothing is written.

For example, Velero skips an object that was terminating, but restores its state. The Secrets get no label, so an
object that arrives later uses its state as after any other restore.

A move or a restore can create a state before its object. A state therefore does not count as orphaned while its Cluster
is paused, or its Secret is less than ten minutes old. The manager checks once per `--sync-period`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime

from captf_controllers.api import labels, names
from captf_controllers.api.annotations import DESTROYS_RETAINED
from captf_controllers.api.kinds import CLUSTER, OWNER_KINDS, workload_kind
from captf_controllers.capi.owners import is_cluster_paused
from captf_controllers.state.addresses import managed_addresses
from captf_controllers.state.parsing import MAX_SECRETS, StateUnreadable
from captf_controllers.state.protection import RESTORE_GRACE, is_restored_copy
from captf_controllers.state.retained import RetainedKey
from captf_runtime.client import NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import (
    SECRET,
    Object,
    annotations_of,
    creation_timestamp_of,
    is_deleting,
    labels_of,
    name_of,
    namespace_of,
    owner_references,
)


@dataclass(frozen=True, slots=True)
class OrphanedState:
    """A state without an object. `key` has no UID, and `secret` is the metadata of the state's first Secret."""

    key: RetainedKey
    secret: Object


def find_orphaned_states(client: Verbs, namespace: str, selector: str = "") -> list[OrphanedState]:
    """Return the orphaned states of a namespace, or of all if it is "". An unreadable state may list resources.

    The Secrets and each kind are listed once, as metadata. Only a state without an object is read.

    Args:
        selector: further labels that the state's Secrets must have.
    """
    return list(iter_orphaned_states(client, namespace, selector))


def iter_orphaned_states(client: Verbs, namespace: str, selector: str = "") -> Iterator[OrphanedState]:
    """Like `find_orphaned_states`, but the call only lists. The iterator reads the states one by one."""
    not_retained = f"!{labels.RETAINED_FROM_UID}"
    selector = ",".join(filter(None, (labels.TFSTATE, labels.OWNER_KIND, not_retained, selector)))
    # Keep only the names. The metadata of a large fleet's Secrets would use much of the manager's memory.
    states: defaultdict[tuple[RetainedKey, str], set[str]] = defaultdict(set)
    for page in client.pages(SECRET, namespace, label_selector=selector, metadata_only=True):
        for secret in page:
            found = labels_of(secret)
            name = found.get(labels.OWNER_NAME, "")
            key = RetainedKey(namespace_of(secret), found[labels.OWNER_KIND], name, uid="")
            states[key, found.get(labels.TFSTATE_SECRET_SUFFIX, "")].add(name_of(secret))
    if not states:
        return iter(())
    objects = dict(_objects(client, namespace))
    suffixes = set(objects.values())
    without_object = (
        _read_if_orphaned(client, key, suffix, sorted(chunks))
        for (key, suffix), chunks in sorted(states.items())
        if key.kind in OWNER_KINDS and key not in objects and suffix not in suffixes
    )
    return filter(None, without_object)


def why_object_may_arrive(client: Verbs, state: OrphanedState, now: datetime) -> str:
    """Return the sign that a move or a restore may still create the state's object, or "" if there is none."""
    cluster = labels_of(state.secret).get(labels.CLUSTER_NAME, "")
    with suppress(NotFound):
        if names.is_valid_object_name(cluster) and is_cluster_paused(
            client.get(CLUSTER, cluster, state.key.namespace)
        ):
            return f"Cluster {cluster} is paused"
    if now < (creation_timestamp_of(state.secret) or now) + RESTORE_GRACE:
        return f"the state's Secret is less than {RESTORE_GRACE.seconds // 60} minutes old"
    return ""


def _objects(client: Verbs, namespace: str) -> Iterator[tuple[RetainedKey, str]]:
    """Yield the key and the state suffix of each cluster, machine and pool."""
    for kind in OWNER_KINDS:
        with suppress(NotFound):  # The CRD was deleted.
            for page in client.pages(workload_kind(kind), namespace, metadata_only=True):
                for obj in page:
                    if not is_unfinished_destroy(obj):
                        home, name = namespace_of(obj), name_of(obj)
                        key = RetainedKey(home, kind, names.label_value(name), uid="")
                        yield key, names.state_suffix(home, kind, name)


def is_unfinished_destroy(obj: Object) -> bool:
    """Return whether an interrupted `captf state destroy` has created the object, which then manages nothing."""
    return DESTROYS_RETAINED in annotations_of(obj) and not (is_deleting(obj) or owner_references(obj))


def _is_released(state: Object) -> bool:
    """Return whether the state was deleted with its object. `release_if_orphaned` then removes its finalizer."""
    return is_deleting(state) and not is_restored_copy(state)


def _read_if_orphaned(
    client: Verbs, key: RetainedKey, suffix: str, chunks: Sequence[str]
) -> OrphanedState | None:
    """Read a state without an object. A deletion may have removed or retained it since the Secrets were listed."""
    try:
        secrets = [client.get(SECRET, name, key.namespace) for name in chunks[: MAX_SECRETS + 1]]
    except NotFound:
        return None
    first = secrets[0]
    if _is_released(first) or labels.RETAINED_FROM_UID in labels_of(first):
        return None
    with suppress(StateUnreadable):
        if not managed_addresses(names.state_secret(suffix), secrets):
            return None
    return OrphanedState(key, {"metadata": first["metadata"]})
