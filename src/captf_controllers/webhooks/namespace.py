"""Denies the deletion of a namespace that has the only record of infrastructure without an object.

A finalizer keeps the state of a live object. A retained or orphaned state has nothing that could remove one.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import chain, groupby, islice
from typing import Final

from captf_controllers.api import labels, names
from captf_controllers.api.annotations import ALLOW_DELETION, TRUE
from captf_controllers.observe.orphaned_states import iter_orphaned_states
from captf_controllers.observe.retained_states import retained_secrets
from captf_controllers.state.addresses import managed_addresses
from captf_controllers.state.parsing import MAX_SECRETS, StateUnreadable
from captf_controllers.state.retained import RetainedKey, retained_key
from captf_controllers.webhooks.deletion import is_overridden
from captf_runtime.client.errors import ApiError
from captf_runtime.client.verbs import Verbs
from captf_runtime.controller import ReconcileTimeout
from captf_runtime.objects import SECRET, Object, is_deleting, labels_of, name_of

#: The search ends when it has found more states than this, so that it finishes within the time of an admission request.
_MAX_NAMED: Final = 3


def check_namespace_deletion(client: Verbs, namespace: Object) -> str:
    """Return why a namespace must stay if its retained or orphaned states may list resources, or "".

    Raises:
        ApiError: It is unknown whether the namespace has such states, because a list has failed.
        ReconcileTimeout: The same, for a timeout.
    """
    if is_overridden(namespace) or is_deleting(namespace):
        return ""
    name = name_of(namespace)
    retained = retained_secrets(client, name, "")
    states = _describe(_retained_with_resources(client, name, retained)) if retained else ""
    states = states or _describe(state.key for state in iter_orphaned_states(client, name))
    if not states:
        return ""
    return (
        f"this namespace has {states}, whose resources may still run. Its deletion would erase "
        f"their only record. To list them, run: captf state retained -n {name}. To destroy the resources, run for "
        f"each: captf state destroy KIND NAME -n {name}. To save the states, run: captf backup FOLDER. To discard "
        f"them, first run: kubectl annotate namespace {name} {ALLOW_DELETION}={TRUE}"
    )


def _describe(with_resources: Iterator[RetainedKey]) -> str:
    """Name the first of these states, or return "" if there is none.

    The iterator reads states that are known to exist. If a request fails or times out, they may list resources.
    """
    try:
        found = sorted(islice(with_resources, _MAX_NAMED + 1))
    except (ApiError, ReconcileTimeout):
        return "retained or orphaned states that could not all be read in time"
    if not found:
        return ""
    named = ", ".join(f"{key.kind} {key.name_label}" for key in found[:_MAX_NAMED])
    more = " and others" if len(found) > _MAX_NAMED else ""
    return f"the states of {named}{more}"


def _retained_with_resources(
    client: Verbs, namespace: str, retained: Mapping[RetainedKey, list[Object]]
) -> Iterator[RetainedKey]:
    """Yield each retained state that lists resources, cannot be read, or is lost and has a backup.

    One paged list reads all states. It is sorted by name, so the Secrets of a state follow each other.
    """
    unread = dict(retained)
    selector = f"{labels.TFSTATE},{labels.RETAINED_FROM_UID}"
    pages = client.pages(SECRET, namespace, label_selector=selector, limit=MAX_SECRETS + 1)
    for key, chunks in groupby(
        chain.from_iterable(pages), lambda one: retained_key(namespace, labels_of(one))
    ):
        if key is None or key not in unread:
            continue
        del unread[key]
        if _may_list_resources(list(islice(chunks, MAX_SECRETS + 1))):
            yield key
    for key, secrets in unread.items():
        if any(labels.STATE_BACKUP in labels_of(one) for one in secrets):
            yield key


def _may_list_resources(chunks: list[Object]) -> bool:
    suffix = labels_of(chunks[0]).get(labels.TFSTATE_SECRET_SUFFIX, "")
    try:
        return bool(managed_addresses(names.state_secret(suffix), chunks))
    except StateUnreadable:
        return True
