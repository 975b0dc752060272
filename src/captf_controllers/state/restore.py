"""Decides whether a request to restore a state starts a Job.

A request is the annotation `captf.io/restore-state` with the serial of a complete backup. It starts exactly one Job.
The consumed serial is recorded in `status.lastRestoredSerial`, which is read from the API server before a Job starts,
and copied to the annotation `captf.io/consumed-restore`, which survives a move or a restore of the object.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass

import msgspec

from captf_controllers.api import annotations as keys
from captf_controllers.api import names
from captf_controllers.api.kinds import workload_kind
from captf_controllers.api.owner import Owner
from captf_controllers.api.workspace import StateBackup
from captf_controllers.state.addresses import managed_addresses
from captf_controllers.state.backups import (
    BackupSet,
    fetch_backup,
    list_backups,
    status_backups,
    verify_backup,
)
from captf_controllers.state.parsing import StateUnreadable
from captf_controllers.state.reader import fetch_state, read_digest
from captf_runtime.client.errors import NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import Object, annotations_of, uid_of

_MAX_INT64 = 2**63 - 1
_MAX_EDIT_LENGTH = 4096
_STALE_EDIT = (
    "{what} changed after the edit with serial {serial}, so no further Job stores the edit. Check captf state list, "
    f"then repeat the edit or remove the annotation {keys.STATE_EDIT}"
)


class StateEdit(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The value of `captf.io/state-edit` on an object, and on the Job that stores the edit.

    Unlike an older backup, an edit keeps the ledger. No restore Job may run on a terminating object with a readable
    state, so its destroy Job stores the edit before it plans.

    Attributes:
        serial: The serial of the backup that has the edited state.
        base: The digest of the state that was edited. The edit replaces no other state.
        untracked: The resources that the edit removes, for the event.
    """

    serial: int
    base: str
    untracked: str = ""


def parse_edit(text: str | None) -> StateEdit | None:
    """Parse the annotation. Return None if it is absent, too long or malformed."""
    try:
        return msgspec.json.decode(text, type=StateEdit) if text and len(text) <= _MAX_EDIT_LENGTH else None
    except ValueError:
        return None


@dataclass(frozen=True, slots=True)
class RestoreFacts:
    """The facts that decide whether a user's request to restore a state backup is considered.

    Args:
        annotation: The value of `captf.io/restore-state`, or the serial of `edit`.
        last_restored_serial: The value of `status.lastRestoredSerial`, or 0.
        deleting: Whether the object is terminating.
        held: Whether the state is lost or unreadable.
        retain: Whether the effective deletion policy is Retain.
        edit: Set if the request is an edit.
    """

    annotation: str | None
    last_restored_serial: int = 0
    deleting: bool = False
    held: bool = False
    retain: bool = False
    edit: StateEdit | None = None

    @property
    def runs_once(self) -> bool:
        """Whether the request starts one restore Job. Otherwise it is an edit that every destroy Job stores first.

        A destroy without the edit would delete a resource that the user wants to keep.
        """
        return self.held or not self.deleting


@dataclass(frozen=True, slots=True)
class RestoreRequest:
    """A restore that can start: the requested serial and its backup."""

    serial: int
    backup: BackupSet
    edit: StateEdit | None = None


@dataclass(frozen=True, slots=True)
class RestoreEvaluation:
    """The result of evaluating a restore request.

    Args:
        start: The restore to start, or None.
        not_found: The message for `RestoreJobSucceeded=False/RestoreBackupNotFound`, or "".
        backups: The new value of `status.stateBackups`, or None to leave it unchanged.
        forget: Whether no request exists. The caller then removes a `RestoreBackupNotFound` condition and resets
            `status.lastRestoredSerial`.
        consumed: Whether a Job has already run for this request, successfully or not.
        blocks_destroy: Whether an edit cannot be stored, and a destroy could delete a resource that the edit removes.
    """

    start: RestoreRequest | None = None
    not_found: str = ""
    backups: tuple[StateBackup, ...] | None = None
    forget: bool = False
    consumed: bool = False
    blocks_destroy: bool = False


def requested_serial(text: str) -> int | None:
    """Parse the annotation's value as a serial. Return None if it is not a positive 64-bit integer."""
    trimmed = text.strip()
    digits = trimmed[1:] if trimmed[:1] in ("+", "-") else trimmed
    if not (digits.isascii() and digits.isdigit()) or len(digits) > 40:
        return None
    serial = int(trimmed)
    return serial if 1 <= serial <= _MAX_INT64 else None


def not_found_message(value: str) -> str:
    """Return the message for a request that names no complete backup."""
    shown = value.strip()
    quoted = f'"{shown[:64]}…"' if len(shown) > 64 else f'"{shown}"'
    return (
        f"{keys.RESTORE_STATE} names {quoted}, and there is no complete and undamaged backup of that serial: "
        "set another serial that status.stateBackups lists, or remove the annotation"
    )


def _lists_more_than(client: Verbs, owner: Owner, edited: BackupSet) -> bool:
    """Return whether the state may have a resource that the edited state lacks."""
    try:
        wanted = managed_addresses(edited.name, fetch_backup(client, owner.namespace, edited))
        stored = fetch_state(client, owner.namespace, owner.suffix)
        return not set(wanted).issuperset(managed_addresses(names.state_secret(owner.suffix), stored))
    except (NotFound, StateUnreadable):
        return True


def evaluate_restore(
    client: Verbs, owner: Owner, facts: RestoreFacts, has_run: Callable[[Object, int], bool]
) -> RestoreEvaluation:
    """Decide whether a user's request to restore a state backup starts a restore Job.

    Call it once per reconcile, after the state is read, with no Job active.

    Args:
        has_run: returns whether the current object shows that a Job has run for the restore of a serial.

    Raises:
        ApiError: A request failed.
    """
    if not facts.annotation:
        return RestoreEvaluation(forget=True)
    if facts.deleting and facts.retain:
        return RestoreEvaluation()  # No Job runs for an object that is retained.
    if facts.deleting and not facts.held and not facts.edit:
        return RestoreEvaluation()  # The state is readable, so the destroy uses it.
    serial = requested_serial(facts.annotation)
    if serial is None:
        return RestoreEvaluation(not_found=not_found_message(facts.annotation))
    if facts.runs_once and serial == facts.last_restored_serial:
        return RestoreEvaluation(consumed=True)

    sets = list_backups(client, owner.namespace, owner.suffix)
    backup = _undamaged_backup(client, owner, sets, serial)
    if facts.edit:
        if backup is None or facts.edit.base != read_digest(client, owner.namespace, owner.suffix):
            return _evaluate_stale_edit(client, owner, facts, serial, backup)
        # The edited state is stored as a backup, and may still be withdrawn. Do not update `status.stateBackups`
        # with it, because users restore the first entry of that list.
        listed = None
    else:
        listed = status_backups(sets)
        if backup is None:
            return RestoreEvaluation(not_found=not_found_message(facts.annotation), backups=listed)

    live = _object_with_request(client, owner, facts)
    if live is None:
        return RestoreEvaluation(backups=listed)
    if facts.runs_once and has_run(live, serial):
        return RestoreEvaluation(backups=listed)  # The cache did not show that Job yet.
    return RestoreEvaluation(RestoreRequest(serial, backup, facts.edit), backups=listed)


def _undamaged_backup(
    client: Verbs, owner: Owner, sets: Iterable[BackupSet], serial: int
) -> BackupSet | None:
    for backup in sets:
        if backup.complete and backup.serial == serial and verify_backup(client, owner.namespace, backup):
            return backup
    return None


def _evaluate_stale_edit(
    client: Verbs, owner: Owner, facts: RestoreFacts, serial: int, edited: BackupSet | None
) -> RestoreEvaluation:
    """Evaluate an edit that no Job may store, because the state has changed or the edited state (`edited`) is gone."""
    assert facts.edit is not None
    untracked = facts.edit.untracked
    blocks_destroy = False
    if facts.deleting and untracked:
        # The user wants to keep the resources that the edit removes. A destroy deletes those that are in the state.
        blocks_destroy = edited is None or _lists_more_than(client, owner, edited)
    if serial == facts.last_restored_serial and not blocks_destroy:
        return RestoreEvaluation()  # A destroy has stored the edit, and its result was lost.

    text = _STALE_EDIT.format(what="The state" if edited else "The list of backups", serial=serial)
    if untracked:
        text += f". The edit removes {untracked}"
    return RestoreEvaluation(not_found=text, blocks_destroy=blocks_destroy)


def _object_with_request(client: Verbs, owner: Owner, facts: RestoreFacts) -> Object | None:
    """Read the object from the API server. Return None if it no longer exists, or no longer has this request."""
    try:
        live = client.get(workload_kind(owner.kind), owner.name, owner.namespace)
    except NotFound:
        return None
    if uid_of(live) != owner.uid:
        return None
    if facts.edit:
        has_request = parse_edit(annotations_of(live).get(keys.STATE_EDIT)) == facts.edit
    else:
        has_request = annotations_of(live).get(keys.RESTORE_STATE) == facts.annotation
    return live if has_request else None
