"""Repairs the owner references, finalizers and labels of the Secrets that CAPTF keeps for an object.

The backend creates state Secrets without an owner. After a move, or after an object is recreated with the same name,
the references have an outdated UID. A Secret without the right reference is not garbage-collected with its object.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import takewhile
from typing import Any

from captf_controllers.api import labels, names
from captf_controllers.api.owner import Owner
from captf_controllers.api.storage_keys import PROTECTED_UID
from captf_controllers.state.backups import backup_chunks
from captf_controllers.state.parsing import MAX_SECRETS
from captf_controllers.state.protection import protection
from captf_runtime.client.errors import ApiError, NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.log import get_logger
from captf_runtime.objects import (
    SECRET,
    Object,
    annotations_of,
    labels_of,
    name_of,
    namespace_of,
    owner_references,
    parse_label_selector,
    resource_version_of,
    uid_of,
)
from captf_runtime.resources.owners import references_with

_log = get_logger(__name__)


def misowned(secret: Mapping[str, Any], owner: Owner) -> bool:
    """Return whether a Secret has no owner reference to the object, or one with an outdated UID."""
    return [each.uid for each in owner_references(secret) if owner.is_named_by(each)] != [owner.uid]


def metadata_changes(
    secret: Object, owner: Owner, wanted: Mapping[str, str] | None = None, *, protect: bool = True
) -> Object:
    """Return the metadata changes that a Secret of the object needs: owner, `wanted` labels and finalizer.

    The first state Secret also records its own UID, which the `protection` module uses to recognize a restored copy.
    """
    changes = protection(secret) if protect else {}
    is_state = name_of(secret) == names.state_secret(owner.suffix)
    if is_state and annotations_of(secret).get(PROTECTED_UID, "") != uid_of(secret):
        changes["annotations"] = {PROTECTED_UID: uid_of(secret)}
    if misowned(secret, owner):
        changes["ownerReferences"] = references_with(secret, owner.reference())
    if wanted and not wanted.items() <= labels_of(secret).items():
        changes["labels"] = dict(wanted)
    return changes


def chunk_repairs(chunks: Sequence[Object], owner: Owner, cluster: str | None) -> list[tuple[Object, Object]]:
    """Return each state Secret whose owner, finalizer or labels need a repair, with its metadata changes.

    `cluster` is the name of the Cluster for the labels. With None, only the backend's own labels are repaired.

    A stray Secret, or a chunk after a missing one, gets an owner but no finalizer. Users must be able to delete it to
    repair the state.
    """
    present = {name_of(chunk) for chunk in chunks}
    proper = set(takewhile(present.__contains__, _chunk_names(owner.suffix)))
    wanted = names.backend_labels(owner.suffix)
    if cluster is not None:
        wanted |= names.state_labels(owner.kind, owner.name, cluster)
    found = [
        (
            chunk,
            metadata_changes(chunk, owner, wanted)
            if name_of(chunk) in proper
            else metadata_changes(chunk, owner, protect=False),
        )
        for chunk in chunks
    ]
    return [(chunk, changes) for chunk, changes in found if changes]


def relabel(client: Verbs, namespace: str, suffix: str) -> bool:
    """Find the state Secrets by name and restore their backend labels. Return whether any label was missing."""
    wanted, changed = names.backend_labels(suffix), False
    selector = parse_label_selector(names.state_selector(suffix))
    with suppress(NotFound):
        for name in _chunk_names(suffix):
            if not selector.matches(labels_of(client.get(SECRET, name, namespace, metadata_only=True))):
                client.patch(SECRET, name, {"metadata": {"labels": wanted}}, namespace)
                changed = True
    return changed


def _chunk_names(suffix: str) -> Iterator[str]:
    return (names.state_chunk(suffix, index) for index in range(MAX_SECRETS))


def patch_metadata(client: Verbs, secret: Object, changes: Object) -> None:
    """Patch a Secret's metadata. The request fails with a conflict if the Secret has changed since it was read."""
    patch = {"metadata": {"resourceVersion": resource_version_of(secret), **changes}}
    client.patch(SECRET, name_of(secret), patch, namespace_of(secret))


def repair_owners(
    client: Verbs,
    owner: Owner,
    *,
    states: Sequence[Object],
    inputs: Sequence[Object] = (),
    backups: Sequence[Object] = (),
    skip_states: bool = False,
    cluster: str | None = None,
) -> str:
    """Give each Secret of the object the right owner reference and finalizer, and give the state Secrets their labels.

    The caller must ensure that no Job is running, that the state was not retained by an earlier object, and that this
    object is not being deleted with `deletionPolicy: Retain`. A failed request is logged, and the next reconcile
    retries it.

    To save requests, the backups and the plan key are read only if a state or inputs Secret needs a repair. A move or a
    restore affects all of them together.

    Args:
        backups: Backups that the caller has already listed. Those without an owner are repaired. Those with an outdated
            owner UID are not, because the garbage collector is about to delete them.
        skip_states: Do not patch the state Secrets. Use them only to decide whether other Secrets need a check.
        cluster: The name of the Cluster. With None, only the backend's own labels are repaired.

    Returns:
        A summary of the Secrets that got a new owner, for an event: `2 state Secrets, 1 inputs Secret`.
    """

    def needing_repair(secrets: Iterable[Object], *, protect: bool = True) -> list[tuple[Object, Object]]:
        return [
            (one, changes) for one in secrets if (changes := metadata_changes(one, owner, protect=protect))
        ]

    repairs = {
        "state": chunk_repairs(states, owner, cluster),
        "backup": needing_repair(
            one for one in backups if not any(map(owner.is_named_by, owner_references(one)))
        ),
        "inputs": needing_repair(inputs),
    }
    if repairs["state"] or repairs["inputs"]:
        with _log_api_error(), suppress(NotFound):
            repairs["backup"] = needing_repair(backup_chunks(client, owner))
            key = client.get(SECRET, names.plan_key_secret(owner.kind, owner.name), owner.namespace)
            repairs["plan"] = needing_repair([key], protect=False)
    if skip_states:
        del repairs["state"]
    owned: Counter[str] = Counter()
    for what, found in repairs.items():
        for secret, changes in found:
            # A retained Secret must stay without an owner until it is adopted, even if the caller missed the label.
            if labels.RETAINED_FROM_UID not in labels_of(secret):
                with _log_api_error():
                    patch_metadata(client, secret, changes)
                    owned[what] += "ownerReferences" in changes
    return ", ".join(f"{n} {what} Secret{'s' if n > 1 else ''}" for what, n in owned.items() if n)


@contextmanager
def _log_api_error() -> Iterator[None]:
    try:
        yield
    except ApiError as error:
        _log.warning("failed to repair the metadata of a Secret; the next reconcile will retry", err=error)
