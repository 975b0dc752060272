"""Writes the notes of the resources that a Job or an abandon leaves behind, and collects the record of a deletion."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import NamedTuple

import msgspec

from captf_controllers.api import labels, storage_keys
from captf_controllers.api.workspace import Operation
from captf_controllers.deletion.decision import Cleanup
from captf_controllers.deletion.record import (
    DeletionRecord,
    Listing,
    listing_of,
    next_listing,
    stored_listing,
)
from captf_controllers.ledger import transitions
from captf_controllers.observe.evidence import Evidence, retained_by
from captf_controllers.reconcile.outcome_recorder import PERMANENT_ERRORS
from captf_controllers.reconcile.scope import Scope
from captf_controllers.runner.plan.resource_types import without_keys
from captf_controllers.runner.redaction import REPLACEMENT
from captf_controllers.state.backups import fetch_backup, list_backups
from captf_controllers.state.descriptions import Description, Resources, left_behind, managed_resources
from captf_controllers.state.not_found_notes import (
    Note,
    NoteReason,
    list_notes,
    read_note,
    stored_resources,
    withdraw_notes,
    write_notes,
)
from captf_controllers.state.parsing import StateUnreadable
from captf_controllers.status.conditions import legible
from captf_controllers.status.rejections import safe_message
from captf_runtime.client.errors import ApiError, NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import labels_of

_ADDRESS_BYTES = 1024

#: The `outcome` of a deletion's record, and the `reason` label of the decision metric, for each mode of the cleanup.
OUTCOMES = {
    "destroyed": "Destroyed",
    "no-state": "NoState",
    "abandoned": "Abandoned",
    "retained": "Retained",
    "released": "RetainedElsewhere",
}


class Noted(NamedTuple):
    """Whether a Job that is about to start has a note, and the value of its annotation `captf.io/resources`."""

    has_note: bool = False
    listing: str = ""


def note_before_job(scope: Scope, op: Operation, job: str) -> Noted:
    """Note the resources that a Job's edit removes, and those that its provider would leave behind.

    Raises:
        StateUnreadable: the state or its edited copy has become unreadable.
    """
    request = scope.restore.start
    edited = request.backup if request and request.edit and op in ("restore", "destroy") else None
    may_delete = op in ("apply", "destroy")
    if scope.state is None or not scope.state.managed_resources or not (edited or may_delete):
        return Noted()
    stored = stored_resources(scope.client, scope.owner)
    remaining = stored
    if edited:
        remaining = managed_resources(edited.name, fetch_backup(scope.client, scope.namespace, edited))
    removed = {address: one for address, one in stored.items() if address not in remaining}
    noted: dict[NoteReason, Resources] = {
        "Removed": removed,
        "KeptByArgument": left_behind(remaining) if may_delete else {},
    }
    for reason, resources in noted.items():
        write_notes(scope.client, scope.owner, scope.cluster_name, resources, job, scope.now, reason)
    has_note = any(noted.values())
    if op != "destroy":
        return Noted(has_note)
    listing = next_listing(stored_listing(scope.jobs.views), remaining, removed)
    return Noted(has_note, msgspec.json.encode(listing).decode())


def note_after_jobs(scope: Scope) -> None:
    """Correct the notes of each newly finished Job."""
    for job in scope.jobs.finished:
        if not job.is_new:
            continue
        if job.job.marked(storage_keys.HAS_NOTE):
            found_all = job.succeeded and job.verification is not None and job.verification.has_found_all
            withdraw_notes(
                scope.client, scope.owner, job.name, found_all=found_all, may_run=job.result is None
            )


def forgotten_addresses(evidence: Evidence) -> list[str]:
    """Return the addresses or blocks of the forgotten resources that may have no note yet.

    A runner lists them on the durable inputs Secret before they leave the state. Its result repeats them, which matters
    if that Secret was lost, or if the Job is from a release up to 0.12.0.
    """
    durable = evidence.ledger.durable
    listed = durable.forgotten if durable and not retained_by([durable.secret]) else ()
    results = [job.result for job in evidence.jobs.finished if job.is_new and job.result]
    reported = [address for result in results for address in result.forgotten]
    return sorted({legible(address, _ADDRESS_BYTES) for address in (*listed, *reported)})


def note_forgotten(scope: Scope) -> None:
    """Note the resources that a Job has forgotten. Until that Job ends, the runner's list is their record.

    Call this before a new backup, which may describe their successors.
    """
    if scope.jobs.active is None and (addresses := forgotten_addresses(scope)):
        resources = _without_tracked(scope.client, scope, _described(scope.client, scope, addresses))
        # Without a Job's name, no withdrawal changes the note.
        _try_to_note(scope, resources, "Forgotten", PERMANENT_ERRORS)
        scope.record(transitions.forgotten_noted(scope.ledger))


def _without_tracked(client: Verbs, evidence: Evidence, resources: Resources) -> Resources:
    """Omit the resources that a failed Job has left in the state. A user might delete them because of a note.

    Without a result, the Job's pod may still be running. A successor differs only by its visible ID.
    """
    job = evidence.jobs.newest("apply", "destroy")
    if job is None or job.succeeded or job.result is None or job.result.unsaved_state:
        return resources
    tracked: set[tuple[str, str]] = set()
    with suppress(StateUnreadable):
        stored = stored_resources(client, evidence.owner)
        tracked = {(address, one.id) for address, one in stored.items() if one.id not in ("", REPLACEMENT)}
    return {address: one for address, one in resources.items() if (address, one.id) not in tracked}


def _described(client: Verbs, evidence: Evidence, addresses: Collection[str]) -> Resources:
    """Describe resources from the newest copy of the state that has them. Any other one has only its address."""
    wanted = set(addresses)
    found: dict[str, Description] = {}
    for resources in _earlier_resources(client, evidence):
        matches = {name: one for name, one in resources.items() if {name, without_keys(name)} & wanted}
        found = matches | found
        wanted -= {*matches, *map(without_keys, matches)}
        if not wanted:
            break
    return dict(sorted((found | dict.fromkeys(wanted, Description())).items()))


def _earlier_resources(client: Verbs, evidence: Evidence) -> Iterator[Resources]:
    listing = stored_listing(evidence.jobs.views)
    yield {one.address: Description(one.name, one.id) for one in listing.resources}
    yield from _resources_in_backups(client, evidence)


def _resources_in_backups(client: Verbs, evidence: Evidence) -> Iterator[Resources]:
    """Yield the resources of each readable backup, newest first."""
    for backup in list_backups(client, evidence.namespace, evidence.owner.suffix):
        with suppress(NotFound, StateUnreadable):
            yield managed_resources(backup.name, fetch_backup(client, evidence.namespace, backup))


def record_deletion(scope: Scope, step: Cleanup) -> DeletionRecord:
    """Return the record of a deletion, and write the note of an abandon. Call this before the state is deleted."""
    outcome = OUTCOMES[step.mode]
    if step.mode == "released":
        return DeletionRecord(outcome, Listing())
    if step.mode == "retained":
        return DeletionRecord(outcome, listing_of(_known_resources(scope.client, scope)))
    notes, inherited = _notes(scope.client, scope)
    if step.mode == "abandoned":
        resources = _known_resources(scope.client, scope)
        # An interrupted cleanup has written the note, and may have deleted the state since.
        is_noted = any(note.reason == "Abandoned" for note in notes)
        if not (is_noted or scope.namespace_terminating or scope.leases.live()):
            _try_to_note(scope, resources, "Abandoned")
        earlier = [note for note in notes if note.reason != "Abandoned"]
        return DeletionRecord(outcome, listing_of(resources), earlier, step.detail).with_inherited(inherited)
    return DeletionRecord(outcome, stored_listing(scope.jobs.views), notes).with_inherited(inherited)


def _known_resources(client: Verbs, evidence: Evidence) -> Resources:
    """Return the resources in the state. If that is lost, outdated or unreadable, add those in the newest backup."""
    stored: Resources = {}
    with suppress(StateUnreadable):
        stored = stored_resources(client, evidence.owner)
    if evidence.state_hold is None:
        return stored
    return {**next(_resources_in_backups(client, evidence), {}), **stored}


def _notes(client: Verbs, evidence: Evidence) -> tuple[list[Note], list[Note]]:
    """Return the notes that have the object's UID, and those that have an earlier one."""
    own: list[Note] = []
    inherited: list[Note] = []
    for secret in list_notes(client, evidence.owner):
        if note := read_note(secret):
            is_own = labels_of(secret).get(labels.NOT_FOUND) == evidence.uid
            (own if is_own else inherited).append(note)
    return own, inherited


def _try_to_note(
    scope: Scope, resources: Resources, reason: NoteReason, ignored: tuple[type[ApiError], ...] = (ApiError,)
) -> None:
    """Write a note that must not hold the object. After an `ignored` error, the log names the resources instead."""
    try:
        write_notes(scope.client, scope.owner, scope.cluster_name, resources, "", scope.now, reason)
    except ignored as error:
        scope.ctx.logger.warning(
            "failed to write the note of resources that keep running",
            reason=reason,
            resources={address: one.id for address, one in resources.items()},
            why=safe_message(error),
        )
