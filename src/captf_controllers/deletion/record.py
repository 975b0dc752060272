"""The record of a finished deletion, for the manager's log and the last events. All functions are pure.

A destroy empties the state, and a failed one has already removed a part of it. Each destroy Job therefore has an
annotation with the resources of the state and those of the previous destroy Job. The annotation costs no request,
and is deleted with the object.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Final

import msgspec

from captf_controllers.api import storage_keys
from captf_controllers.api.stored_json import try_decode
from captf_controllers.jobs.views import JobView
from captf_controllers.state.descriptions import Resources
from captf_controllers.state.not_found_notes import Note, NotedResource, entries_of
from captf_controllers.text import join_limited
from captf_runtime.objects import format_time

#: Half of what Kubernetes allows for all annotations of an object. That is enough for about 1,000 resources.
MAX_LISTING_BYTES: Final = 128 << 10
#: The room in an event for the resources that may remain.
_REMAINING_BYTES: Final = 400


class Listing(msgspec.Struct, frozen=True, omit_defaults=True):
    """The resources of an object. `omitted` counts those that exceed `MAX_LISTING_BYTES`."""

    resources: tuple[NotedResource, ...] = ()
    omitted: int = 0


def listing_of(resources: Resources) -> Listing:
    """Return the resources that fit into a listing."""
    return _limited(list(entries_of(resources)))


def stored_listing(jobs: Iterable[JobView]) -> Listing:
    """Return the listing of the newest destroy Job. It is empty if no Job has a valid one."""
    destroys = (job for job in jobs if storage_keys.RESOURCES in job.annotations)
    newest = max(destroys, key=lambda job: (job.created, job.attempt or 0), default=None)
    return (newest and try_decode(newest.annotations[storage_keys.RESOURCES], Listing)) or Listing()


def next_listing(earlier: Listing, stored: Resources, removed: Collection[str]) -> Listing:
    """Return the listing for a new destroy Job, without the addresses that a user has `removed` from the state."""
    merged = {one.address: one for one in (*earlier.resources, *entries_of(stored))}
    listing = _limited([one for address, one in merged.items() if address not in removed])
    return Listing(listing.resources, max(listing.omitted, earlier.omitted))


def _limited(resources: Sequence[NotedResource]) -> Listing:
    room = MAX_LISTING_BYTES
    for count, one in enumerate(resources):
        room -= len(msgspec.json.encode(one)) + len(",")
        if room < 0:
            return Listing(tuple(resources[:count]), len(resources) - count)
    return Listing(tuple(resources))


@dataclass(frozen=True, slots=True)
class DeletionRecord:
    """The outcome of a deletion for each resource of an object.

    Attributes:
        outcome: `Destroyed`, `NoState`, `Abandoned`, `Retained` or `RetainedElsewhere`.
        listing: the resources that the deletion has handled.
        notes: the object's notes, whose resources may still exist.
        cause: why an abandon applied.
    """

    outcome: str
    listing: Listing
    notes: Sequence[Note] = ()
    cause: str = ""

    @property
    def resources(self) -> list[NotedResource]:
        """The resources that have the deletion's outcome, because no note names them."""
        noted = {(one.address, one.id) for note in self.notes for one in note.resources}
        return [one for one in self.listing.resources if (one.address, one.id) not in noted]

    def with_inherited(self, notes: Iterable[Note]) -> DeletionRecord:
        """Add the notes of an earlier UID, without the resources that this deletion has handled.

        A restore can bring a noted resource back into the state, and a new object's disk can have the same path.
        """
        handled = {(one.address, one.id) for one in self.listing.resources}
        combined = list(self.notes)
        for note in notes:
            remaining = tuple(one for one in note.resources if (one.address, one.id) not in handled)
            combined.append(msgspec.structs.replace(note, resources=remaining))
        return replace(self, notes=combined)

    def log_fields(self, requested: datetime | None, finished: datetime) -> dict[str, object]:
        """Return the fields of the log line."""
        fields: dict[str, object] = {
            "outcome": self.outcome,
            "requested": requested and format_time(requested),
            "finished": format_time(finished),
            "resources": [_fields(one) for one in self.resources],
            "mayRemain": [
                _fields(one) | {"reason": note.reason} for note in self.notes for one in note.resources
            ],
        }
        optional = {"omittedResources": self.listing.omitted, "cause": self.cause}
        return fields | {name: value for name, value in optional.items() if value}

    def remaining_sentences(self, namespace: str) -> str:
        """Return the sentences to append to an event if resources may remain, or else ""."""
        remaining = list(dict.fromkeys(_with_id(one) for note in self.notes for one in note.resources))
        if not remaining:
            return ""
        listed = join_limited(remaining, _REMAINING_BYTES)
        return f". These resources may remain: {listed}. Details: captf state notes -n {namespace}"

    def destroyed_sentence(self, limit: int) -> str:
        """Return the sentence to append to an event that names as many resources as fit into `limit` bytes, or ""."""
        entries = [*map(_with_id, self.resources)]
        if self.listing.omitted:
            entries.append(f"{self.listing.omitted} unlisted resources")
        head = ". Destroyed: "
        return head + join_limited(entries, limit - len(head)) if entries else ""


def _fields(resource: NotedResource) -> dict[str, str]:
    return {"address": resource.address, "name": resource.name, "id": resource.id}


def _with_id(resource: NotedResource) -> str:
    return f"{resource.address} (ID {resource.id})" if resource.id else resource.address
