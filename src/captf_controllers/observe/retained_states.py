"""Finds the states that have no object: those that a deletion has retained, and the orphaned ones."""

from __future__ import annotations

from captf_controllers.api import labels
from captf_controllers.observe.orphaned_states import find_orphaned_states
from captf_controllers.state.retained import RetainedKey, retained_key
from captf_runtime.client import Client
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import SECRET, Object, labels_of, namespace_of


def retained_keys(client: Client, namespace: str, selector: str = "") -> list[RetainedKey]:
    """Return the objects of the retained and the orphaned states whose Secrets match a label selector."""
    orphaned = find_orphaned_states(client, namespace, selector)
    return sorted([*retained_secrets(client, namespace, selector), *(state.key for state in orphaned)])


def retained_secrets(client: Verbs, namespace: str, selector: str) -> dict[RetainedKey, list[Object]]:
    """Return the metadata of the retained Secrets of each deleted object."""
    selector = ",".join(filter(None, (labels.RETAINED_FROM_UID, selector)))
    groups: dict[RetainedKey, list[Object]] = {}
    for secret in client.list(SECRET, namespace, label_selector=selector, metadata_only=True):
        if key := retained_key(namespace_of(secret), labels_of(secret)):
            groups.setdefault(key, []).append(secret)
    return groups
