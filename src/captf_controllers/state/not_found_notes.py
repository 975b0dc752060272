"""Stores notes of the resources that leave a state without being destroyed, and so may still exist.

A note is written before the Job that may drop its resources, and corrected after that Job. For example, an apply or a
destroy drops a missing resource only if an earlier Job has missed it too, or has failed to read it. Only the plan shows
a forgotten resource, so its note is written from the list that the runner stores first. See `runner.report.forgotten`.

A note is a Secret with addresses, names and IDs, and has no other part of the state. Nothing is ever destroyed from
it, because an ID may belong to someone else by then.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Final, Literal

import msgspec

from captf_controllers.api import labels, names, storage_keys
from captf_controllers.api.kinds import kind_short
from captf_controllers.api.owner import Owner
from captf_controllers.runner.missing.entries import MissingList
from captf_controllers.state.descriptions import Resources, managed_resources
from captf_controllers.state.leftovers import keeps_only_a_disk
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
_DEPOSED: Final = " (deposed"
#: With these limits, a note fits into a Secret even if JSON escapes every character. A longer list takes several notes.
_MAX_RESOURCES: Final = 250
_MAX_ADDRESS_BYTES: Final = 1024


#: Why resources have left the state: no Job found them, a user's edit removed them, the module has `destroy = false`,
#: a user abandoned their object, or they have an argument such as `skip_destroy`.
NoteReason = Literal["NotFound", "Removed", "Forgotten", "Abandoned", "KeptByArgument"]


class NotedResource(msgspec.Struct, frozen=True, omit_defaults=True, rename="camel"):
    """A resource with the fields of its `state.descriptions.Description`."""

    address: str
    name: str
    id: str
    left_by: str = ""


class Note(msgspec.Struct, frozen=True, omit_defaults=True):
    """The content of a note: the kind and the name of an object, and its resources that may still exist.

    Only the note of an abandon can have no resources. The object then had no readable state or backup.
    """

    kind: str
    name: str
    resources: tuple[NotedResource, ...]
    reason: NoteReason = "NotFound"


def resources_to_note(client: Verbs, owner: Owner, listed: MissingList) -> Resources:
    """Return the resources of the stored state that are listed as missing or unread, including the deposed objects.

    A Job lists the addresses that follow from the module's `moved` blocks, which the state may not have yet. An entry
    is then matched by its ID. An unread address has no ID, so it may mean any resource.

    Raises:
        StateUnreadable: the state has become unreadable.
    """
    resources = stored_resources(client, owner)
    by_id = listed.applied_to({address: one.id for address, one in resources.items()})
    addresses = (*(entry.address for entry in listed.entries), *by_id, *listed.unread)
    wanted = {address.partition(_DEPOSED)[0] for address in addresses}
    if any(address not in resources and _DEPOSED not in address for address in listed.unread):
        return resources
    return {address: one for address, one in resources.items() if address.partition(_DEPOSED)[0] in wanted}


def write_notes(
    client: Verbs,
    owner: Owner,
    cluster: str,
    resources: Resources,
    job: str,
    now: datetime,
    reason: NoteReason = "NotFound",
) -> None:
    """Store the notes for a Job that is about to start. A retry renews the notes of the previous attempt.

    If `job` is "", the notes are final. A terminating namespace gets none.
    """
    annotations = {storage_keys.NOTED_FOR_JOB: job, storage_keys.EXPIRES_AT: format_time(now + KEPT_FOR)}
    note_labels = {
        labels.NOT_FOUND: owner.uid,
        labels.NOT_FOUND_SUFFIX: owner.suffix,
        labels.CLUSTER_NAME: cluster,
        labels.MANAGED: labels.TRUE,
        labels.MOVE: "",
    }
    noted = tuple(entries_of(resources))
    parts = [noted[start : start + _MAX_RESOURCES] for start in range(0, len(noted), _MAX_RESOURCES)]
    if not parts and reason == "Abandoned":
        parts = [()]
    for part in parts:
        note = Note(owner.kind, owner.name, part, reason)
        suffix = names.digest(owner.uid + msgspec.json.encode(note).decode())[:8]
        name = names.bounded("captf-not-found-", kind_short(owner.kind), f"{owner.name}-{suffix}")
        metadata = {"name": name, "labels": note_labels, "annotations": annotations}
        try:
            client.create(
                SECRET, {"metadata": metadata, "type": "Opaque", "data": _data(note)}, owner.namespace
            )
        except AlreadyExists:
            renewed = {"metadata": {"annotations": annotations}, "data": _data(note)}
            client.patch(SECRET, name, renewed, owner.namespace)
        except NamespaceTerminating:
            return  # The namespace rejects the Job too, which is reported with the next steps.


def withdraw_notes(client: Verbs, owner: Owner, job: str, *, found_all: bool, may_run: bool) -> None:
    """Remove from the notes of a finished Job the resources that it has left in the state, and delete empty notes.

    Args:
        found_all: the Job has found all resources, so none of them is missing.
        may_run: the Job has no result, so its pod may still drop resources. Only the notes of arguments are then
            corrected, because they name resources that an apply usually keeps.
    """
    selector = f"{labels.NOT_FOUND}={owner.uid}"
    listed = client.list(SECRET, owner.namespace, label_selector=selector)
    secrets = [one for one in listed if annotations_of(one).get(storage_keys.NOTED_FOR_JOB) == job]
    tracked: set[tuple[str, str, str]] = set()
    if secrets:
        with suppress(StateUnreadable):
            tracked = {(one.address, one.name, one.id) for one in entries_of(stored_resources(client, owner))}
    for secret in secrets:
        note = read_note(secret)
        if note is None or (may_run and note.reason != "KeptByArgument"):
            continue
        gone = tuple(one for one in note.resources if (one.address, one.name, one.id) not in tracked)
        if not gone or (found_all and note.reason == "NotFound"):
            _delete(client, secret)
        elif gone != note.resources and note.reason != "NotFound":
            with suppress(NotFound):
                data = _data(msgspec.structs.replace(note, resources=gone))
                client.patch(SECRET, name_of(secret), {"data": data}, owner.namespace)


def list_notes(client: Verbs, owner: Owner) -> list[Object]:
    """Return the notes of an object, including those that have another UID.

    Those are from before a restore, a move or an adoption, or from a deleted object with the same name.
    """
    selector = f"{labels.NOT_FOUND_SUFFIX}={owner.suffix}"
    return client.list(SECRET, owner.namespace, label_selector=selector).items


def notes_with_addresses(client: Verbs, owner: Owner) -> list[Object]:
    """Return an object's notes whose resources may still have its IP addresses.

    That includes the notes from before a restore, a move or an adoption, but none that names only a destroyed VM's
    disks. A full pool releases the oldest address that a note keeps, which a running VM may have.
    """
    return [secret for secret in list_notes(client, owner) if not _names_only_disks(read_note(secret))]


def _names_only_disks(note: Note | None) -> bool:
    if note is None or note.reason != "KeptByArgument":
        return False
    return all(keeps_only_a_disk(one.left_by) for one in note.resources)


def read_note(secret: Object) -> Note | None:
    """Return the content of a note, or None if it is malformed."""
    with suppress(msgspec.DecodeError, UnicodeError, RecursionError):
        return msgspec.json.decode(data_of(secret, _DATA_KEY), type=Note)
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


def stored_resources(client: Verbs, owner: Owner) -> Resources:
    """Return the resources of an object's state. Raise `StateUnreadable` if that is unreadable."""
    chunks = fetch_state(client, owner.namespace, owner.suffix)
    return managed_resources(names.state_secret(owner.suffix), chunks)


def entries_of(resources: Resources) -> Iterator[NotedResource]:
    """Yield the resources as a note stores them."""
    for address, one in resources.items():
        yield NotedResource(elide_middle(address, _MAX_ADDRESS_BYTES), one.name, one.id, one.left_by)


def _data(note: Note) -> dict[str, str]:
    return {_DATA_KEY: b64encode(msgspec.json.encode(note)).decode()}


def _delete(client: Verbs, secret: Object) -> None:
    with suppress(NotFound, Conflict):  # A note that has changed was renewed for another Job.
        client.delete(
            SECRET,
            name_of(secret),
            namespace_of(secret),
            propagation_policy="Background",
            resource_version=resource_version_of(secret),
        )
