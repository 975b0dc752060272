"""Stores notes of the resources that a Job may remove from a state without having found them.

Such a resource may still exist, for example on another host. An apply or a destroy drops only what an earlier Job has
missed too, or has failed to read, so the note can be written before the Job starts.

A note is a Secret with addresses, names and IDs, and has no other part of the state. Nothing is ever destroyed from
it, because an ID may belong to someone else by then.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Collection, Iterator
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Final

import msgspec

from captf_controllers.api import labels, names, storage_keys
from captf_controllers.api.kinds import kind_short
from captf_controllers.api.owner import Owner
from captf_controllers.migrations.notes import EARLIER_DATA_KEY, converted_note
from captf_controllers.runner.plan.missing import resource_id
from captf_controllers.state.descriptions import Resources, managed_resources
from captf_controllers.state.missing import Missing
from captf_controllers.state.parsing import StateUnreadable, data_of
from captf_controllers.state.reader import fetch_state
from captf_controllers.text import elide_middle
from captf_runtime.client.errors import AlreadyExists, Conflict, NamespaceTerminating, NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import (
    SECRET,
    Object,
    annotations_of,
    creation_timestamp_of,
    format_time,
    name_of,
    namespace_of,
    parse_time,
    resource_version_of,
)

KEPT_FOR: Final = timedelta(days=30)

_DATA_KEY: Final = "note.json"
#: With these limits, a note fits into a Secret even if JSON escapes every character. A longer list takes several notes.
_MAX_RESOURCES: Final = 250
_MAX_ADDRESS_BYTES: Final = 1024


class NotedResource(msgspec.Struct, frozen=True):
    """A resource that was not found. See `state.descriptions` for its name and ID."""

    address: str
    name: str
    id: str


class Note(msgspec.Struct, frozen=True):
    """The content of a note: the kind and the name of an object, and its resources that were not found."""

    kind: str
    name: str
    resources: tuple[NotedResource, ...]


def resources_to_note(client: Verbs, owner: Owner, missing: Missing, missed: Collection[str]) -> Resources:
    """Return the resources of the stored state that a Job may drop.

    Args:
        missed: the `resource_id` of each resource that an earlier Job has not found.

    Raises:
        StateUnreadable: the state has become unreadable.
    """
    resources = _stored_resources(client, owner)
    if missing.to_note - missing.removed - resources.keys():
        # A plan has another address for a deposed object, or after a `moved` block. It may mean any resource.
        return resources
    return {address: one for address, one in resources.items() if resource_id(address) in missed}


def write_notes(
    client: Verbs, owner: Owner, cluster: str, resources: Resources, job: str, now: datetime
) -> None:
    """Store the notes for a Job that is about to start. A retry renews the notes of the previous attempt."""
    annotations = {storage_keys.NOTED_FOR_JOB: job, storage_keys.EXPIRES_AT: format_time(now + KEPT_FOR)}
    note_labels = {
        labels.NOT_FOUND: owner.uid,
        labels.NOT_FOUND_SUFFIX: owner.suffix,
        labels.CLUSTER_NAME: cluster,
        labels.MANAGED: labels.TRUE,
        labels.MOVE: "",
    }
    noted = list(_entries(resources))
    for start in range(0, len(noted), _MAX_RESOURCES):
        content = msgspec.json.encode(
            Note(owner.kind, owner.name, tuple(noted[start : start + _MAX_RESOURCES]))
        )
        suffix = names.digest(owner.uid + content.decode())[:8]
        name = names.bounded("captf-not-found-", kind_short(owner.kind), f"{owner.name}-{suffix}")
        metadata = {"name": name, "labels": note_labels, "annotations": annotations}
        secret = {"metadata": metadata, "type": "Opaque", "data": {_DATA_KEY: b64encode(content).decode()}}
        try:
            client.create(SECRET, secret, owner.namespace)
        except AlreadyExists:
            client.patch(SECRET, name, {"metadata": {"annotations": annotations}}, owner.namespace)
        except NamespaceTerminating:
            return  # The namespace rejects the Job too, which is reported with the next steps.


def withdraw_notes(client: Verbs, owner: Owner, job: str, *, found_all: bool) -> None:
    """Delete the notes of a finished Job, if it has found their resources or has left them in the state."""
    selector = f"{labels.NOT_FOUND}={owner.uid}"
    listed = client.list(SECRET, owner.namespace, label_selector=selector)
    secrets = [one for one in listed if annotations_of(one).get(storage_keys.NOTED_FOR_JOB) == job]
    tracked: set[NotedResource] = set()
    if secrets and not found_all:
        with suppress(StateUnreadable):
            tracked = set(_entries(_stored_resources(client, owner)))
    for secret in secrets:
        if found_all or ((note := read_note(secret)) and tracked.issuperset(note.resources)):
            _delete(client, secret)


def notes_of(client: Verbs, owner: Owner) -> list[Object]:
    """Return the metadata of an object's notes, including those from before a restore, a move or an adoption.

    The notes of an earlier manager lack the label with the suffix, so their content identifies the object.
    """
    selector = f"{labels.NOT_FOUND_SUFFIX}={owner.suffix}"
    found = client.list(SECRET, owner.namespace, label_selector=selector, metadata_only=True).items
    unlabelled = f"{labels.NOT_FOUND},!{labels.NOT_FOUND_SUFFIX}"
    for secret in client.list(SECRET, owner.namespace, label_selector=unlabelled):
        if (note := read_note(secret)) and (note.kind, note.name) == (owner.kind, owner.name):
            found.append(secret)
    return found


def read_note(secret: Object) -> Note | None:
    """Return the content of a note, or None if it is malformed."""
    with suppress(msgspec.DecodeError, UnicodeError, RecursionError):
        content = data_of(secret, _DATA_KEY) or converted_note(data_of(secret, EARLIER_DATA_KEY))
        return msgspec.json.decode(content, type=Note)
    return None


def expiry_of(secret: Object) -> datetime | None:
    """Return when a note is deleted. It stores that time, because a move or a restore resets its creation time."""
    with suppress(ValueError):
        return parse_time(annotations_of(secret).get(storage_keys.EXPIRES_AT, ""))
    created = creation_timestamp_of(secret)
    return created + KEPT_FOR if created else None


def delete_expired_notes(client: Verbs, namespace: str, now: datetime) -> None:
    """Delete the expired notes of a namespace, or of all. The garbage collector then releases their addresses."""
    for page in client.pages(SECRET, namespace, label_selector=labels.NOT_FOUND, metadata_only=True):
        for secret in page:
            if (expiry := expiry_of(secret)) and expiry <= now:
                _delete(client, secret)


def _stored_resources(client: Verbs, owner: Owner) -> Resources:
    chunks = fetch_state(client, owner.namespace, owner.suffix)
    return managed_resources(names.state_secret(owner.suffix), chunks)


def _entries(resources: Resources) -> Iterator[NotedResource]:
    for address, description in resources.items():
        yield NotedResource(elide_middle(address, _MAX_ADDRESS_BYTES), description.name, description.id)


def _delete(client: Verbs, secret: Object) -> None:
    with suppress(NotFound, Conflict):  # A note that has changed was renewed for another Job.
        client.delete(
            SECRET,
            name_of(secret),
            namespace_of(secret),
            propagation_policy="Background",
            resource_version=resource_version_of(secret),
        )
