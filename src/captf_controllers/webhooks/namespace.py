"""Denies the deletion of a namespace that has the only record of infrastructure without an object.

A finalizer keeps the state of a live object. A retained or orphaned state has nothing that could remove one.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, islice
from typing import Final

from captf_controllers.api import labels, names
from captf_controllers.api.annotations import ALLOW_DELETION, TRUE
from captf_controllers.observe.orphaned_states import iter_orphaned_states
from captf_controllers.observe.retained_states import retained_secrets
from captf_controllers.state.addresses import managed_addresses
from captf_controllers.state.parsing import StateUnreadable
from captf_controllers.state.reader import fetch_state
from captf_controllers.state.retained import RetainedKey
from captf_controllers.webhooks.deletion import is_overridden
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import Object, is_deleting, labels_of, name_of

#: The search ends after this many states, so that it finishes within the time of an admission request.
_MAX_NAMED: Final = 3


def check_namespace_deletion(client: Verbs, namespace: Object) -> str:
    """Return why a namespace must stay if its retained or orphaned states list resources, or ""."""
    if is_overridden(namespace) or is_deleting(namespace):
        return ""
    name = name_of(namespace)
    orphaned = (state.key for state in iter_orphaned_states(client, name))
    found = list(islice(chain(_retained_with_resources(client, name), orphaned), _MAX_NAMED + 1))
    if not found:
        return ""
    named = ", ".join(f"{key.kind} {key.name_label}" for key in found[:_MAX_NAMED])
    more = " and others" if len(found) > _MAX_NAMED else ""
    return (
        f"this namespace has the states of {named}{more}, whose resources may still run. Its deletion would erase "
        f"their only record. To list them, run: captf state retained -n {name}. To destroy the resources, run for "
        f"each: captf state destroy KIND NAME -n {name}. To save the states, run: captf backup FOLDER. To discard "
        f"them, first run: kubectl annotate namespace {name} {ALLOW_DELETION}={TRUE}"
    )


def _retained_with_resources(client: Verbs, namespace: str) -> Iterator[RetainedKey]:
    for key, secrets in sorted(retained_secrets(client, namespace, "").items()):
        if _may_list_resources(client, namespace, secrets):
            yield key


def _may_list_resources(client: Verbs, namespace: str, secrets: list[Object]) -> bool:
    """Return whether the retained state lists resources, cannot be read, or is lost and has a backup."""
    suffix = next(filter(None, (labels_of(one).get(labels.TFSTATE_SECRET_SUFFIX) for one in secrets)), "")
    if not (suffix and (chunks := fetch_state(client, namespace, suffix))):
        return any(labels.STATE_BACKUP in labels_of(one) for one in secrets)
    try:
        return bool(managed_addresses(names.state_secret(suffix), chunks))
    except StateUnreadable:
        return True
