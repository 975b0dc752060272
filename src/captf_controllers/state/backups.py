"""Creates, lists and prunes state backups. A backup is taken whenever the state's serial changes.

A backup is a set of Secrets with an exact copy of each state chunk. It must not have any `tfstate*` label, because the
backend would then read it as part of the state.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from hashlib import sha256
from typing import Any, Final

from captf_controllers.api import labels, names, storage_keys
from captf_controllers.api.finalizers import STATE_PROTECTION
from captf_controllers.api.owner import Owner
from captf_controllers.api.workspace import StateBackup
from captf_controllers.state.parsing import (
    DATA_KEY,
    MAX_SECRETS,
    Payload,
    State,
    StateUnreadable,
    assemble,
    data_of,
    metadata_of,
    parse_payload,
)
from captf_controllers.state.protection import discard
from captf_controllers.state.reader import fetch_state
from captf_runtime.client.errors import AlreadyExists, ApiError, NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.log import get_logger
from captf_runtime.objects import (
    SECRET,
    Object,
    annotations_of,
    creation_timestamp_of,
    format_time,
    labels_of,
    name_of,
    parse_time,
    uid_of,
)

_log = get_logger(__name__)

MAX_LISTED: Final = 16
"""The maximum number of backups in `status.stateBackups`."""

_MAX_RESOURCES: Final = 999_999_999
"""The largest resource count that the runner accepts for a backup."""

_PAGE: Final = 8
"""The page size for listing backups with their data. Each Secret can hold 1 MiB."""


@dataclass(frozen=True, slots=True)
class BackupSet:
    """The Secrets of one backup of a Terraform state.

    Args:
        name: The name of the backup, which is the name of its first Secret.
        serial: The state's serial, or 0 if it is unknown.
        lineage: The state's lineage.
        taken_at: The time at which the backup was taken.
        digest: The SHA-256 of the concatenated compressed chunks, or "" if it is unknown.
        resources: The number of managed resources in the state.
        inputs_hash: The inputs hash that was recorded on the state, or "".
        source_job: The object's newest Job at the time of the backup, or "" if it is unknown.
        chunks: The names of the valid Secrets, in chunk order.
        bytes: The compressed size of all chunks.
        complete: Whether every chunk exists and the set has no other Secret.
        secrets: The metadata of all Secrets in the set, including those that are not valid chunks.
    """

    name: str
    serial: int
    lineage: str
    taken_at: datetime
    digest: str
    resources: int
    inputs_hash: str
    source_job: str
    chunks: tuple[str, ...]
    bytes: int
    complete: bool
    secrets: tuple[Object, ...] = field(repr=False)

    @property
    def retained(self) -> bool:
        """Whether any Secret of this backup was retained from a deleted object."""
        return any(labels.RETAINED_FROM_UID in labels_of(secret) for secret in self.secrets)


# Listing -------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class _Member:
    secret: Object
    index: int | None
    size: int


def backup_chunks(client: Verbs, owner: Owner) -> list[Object]:
    """Return the metadata of all backup Secrets of an object, including those of incomplete backups."""
    selector = names.backup_selector(owner.suffix)
    return client.list(SECRET, owner.namespace, label_selector=selector, metadata_only=True).items


def list_backups(client: Verbs, namespace: str, suffix: str) -> tuple[BackupSet, ...]:
    """Return the backups of a state, newest first, including incomplete ones.

    Raises:
        ApiError: The list request failed.
    """
    members: list[tuple[Object, int]] = []
    for page in client.pages(SECRET, namespace, label_selector=names.backup_selector(suffix), limit=_PAGE):
        if page.restarted:
            members = []
        members.extend((metadata_of(secret), payload_size(secret)) for secret in page)
    return _group(members)


def group_backups(secrets: Sequence[Object]) -> tuple[BackupSet, ...]:
    """Group backup Secrets into sets, newest first. The sizes are 0 unless the Secrets include their data."""
    return _group([(metadata_of(secret), payload_size(secret)) for secret in secrets])


def payload_size(secret: Mapping[str, Any]) -> int:
    """Return the size of a chunk's payload without decoding it."""
    encoded: str = (secret.get("data") or {}).get(DATA_KEY) or ""
    return len(encoded) // 4 * 3 - encoded[-2:].count("=")


def _group(members: Sequence[tuple[Object, int]]) -> tuple[BackupSet, ...]:
    groups: dict[str, list[_Member]] = {}
    for secret, size in members:
        set_name = annotations_of(secret).get(storage_keys.STATE_BACKUP_SET) or name_of(secret)
        index = _decimal(annotations_of(secret).get(storage_keys.STATE_BACKUP_CHUNK, ""))
        if index is not None and (
            index >= MAX_SECRETS or name_of(secret) != names.chunk_name(set_name, index)
        ):
            index = None
        groups.setdefault(set_name, []).append(_Member(secret, index, size))
    by_name = [_set(name, groups[name]) for name in sorted(groups)]
    return tuple(sorted(by_name, key=lambda item: (item.taken_at, item.serial), reverse=True))


def _set(name: str, members: Sequence[_Member]) -> BackupSet:
    chunks = {member.index: member for member in members if member.index is not None}
    described = chunks.get(0, members[0])
    annotated = annotations_of(described.secret)
    count = _decimal(annotated.get(storage_keys.STATE_BACKUP_CHUNKS, "")) or 0
    serial = _decimal(annotated.get(storage_keys.STATE_BACKUP_SERIAL, "")) or 0
    return BackupSet(
        name=name,
        serial=serial,
        lineage=annotated.get(storage_keys.STATE_BACKUP_LINEAGE, ""),
        taken_at=_taken_at(described.secret),
        digest=annotated.get(storage_keys.STATE_BACKUP_DIGEST, ""),
        resources=_decimal(annotated.get(storage_keys.STATE_BACKUP_RESOURCES, ""), _MAX_RESOURCES) or 0,
        inputs_hash=annotated.get(storage_keys.INPUTS_HASH, ""),
        source_job=annotated.get(storage_keys.STATE_BACKUP_SOURCE_JOB, ""),
        chunks=tuple(name_of(chunks[index].secret) for index in sorted(chunks)),
        bytes=sum(member.size for member in chunks.values()),
        complete=(
            1 <= count <= MAX_SECRETS
            and len(members) == count
            and set(chunks) == set(range(count))
            and serial >= 1
        ),
        secrets=tuple(member.secret for member in members),
    )


_EPOCH = parse_time("1970-01-01T00:00:00Z")


def _taken_at(secret: Object) -> datetime:
    try:
        return parse_time(annotations_of(secret).get(storage_keys.STATE_BACKUP_TAKEN_AT, ""))
    except ValueError:
        return creation_timestamp_of(secret) or _EPOCH


def _decimal(text: str, most: int = 2**63 - 1) -> int | None:
    if not (text.isascii() and text.isdigit()) or len(text) > 19:
        return None
    return number if (number := int(text)) <= most else None


def status_backups(sets: Sequence[BackupSet]) -> tuple[StateBackup, ...]:
    """Return the value of `status.stateBackups`: the newest complete backups. `sets` must be sorted newest first."""
    return tuple(
        StateBackup(serial=item.serial, taken_at=item.taken_at.replace(microsecond=0), bytes=item.bytes)
        for item in sets
        if item.complete and item.bytes > 0
    )[:MAX_LISTED]


def fetch_backup(client: Verbs, namespace: str, backup: BackupSet) -> list[Object]:
    """Return the Secrets of a backup with their data. Raise `NotFound` if one was deleted."""
    return [client.get(SECRET, chunk, namespace) for chunk in backup.chunks]


def verify_backup(client: Verbs, namespace: str, backup: BackupSet) -> bool:
    """Return whether a backup's data still matches its recorded digest. A backup without a digest is accepted.

    Raises:
        ApiError: A request failed for a reason other than a missing Secret.
    """
    if not backup.digest:
        return True
    digest = sha256()
    for chunk in backup.chunks:
        try:
            secret = client.get(SECRET, chunk, namespace)
        except NotFound:
            return False
        digest.update(data_of(secret, DATA_KEY))
    return digest.hexdigest() == backup.digest


# Pruning -------------------------------------------------------------------------------------------


def sets_to_prune(
    sets: Sequence[BackupSet], keep: int, spared_serial: int | None = None
) -> tuple[BackupSet, ...]:
    """Return the backups to delete: complete ones beyond `keep`, and incomplete ones except the newest.

    Backups that were retained from an earlier object are never pruned.

    Args:
        sets: All backups, newest first.
        keep: The number of complete backups to keep. With 0 or less, nothing is deleted.
        spared_serial: The serial of a pending restore. Its backups are kept and do not count toward `keep`.
    """
    if keep <= 0:
        return ()
    candidates = [
        item for item in sets if not item.retained and (spared_serial is None or item.serial != spared_serial)
    ]
    surplus: list[BackupSet] = []
    complete = 0
    for position, item in enumerate(candidates):
        if item.complete:
            complete += 1
            if complete > keep:
                surplus.append(item)
        elif position > 0:
            # Only the newest incomplete backup can still be in the process of being written.
            surplus.append(item)
    return tuple(surplus)


# Taking --------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class BackupOutcome:
    """The result of an attempt to back up a state.

    Args:
        taken: The new backup, or None if none was needed or the attempt failed.
        skipped: The reason why a needed backup was not taken, or "".
        retry: Whether the caller must leave `status.observedStateSerial` unchanged, so that the next reconcile retries.
        pruned: The number of old backups that were deleted.
        backups: The new value of `status.stateBackups`, or None to leave it unchanged.
    """

    taken: BackupSet | None = None
    skipped: str = ""
    retry: bool = False
    pruned: int = 0
    backups: tuple[StateBackup, ...] | None = None


class BackupNameConflictError(Exception):
    """A Secret with the backup's name already exists and has different content."""


def take_backup(
    client: Verbs,
    owner: Owner,
    *,
    keep: int,
    cluster_name: str,
    source_job: str,
    pending_restore: int | None,
    now: datetime,
) -> BackupOutcome:
    """Back up the current state, delete surplus backups, and list the remaining ones.

    The caller must ensure that the serial is new, the object is not terminating, and no Job is running. A failed
    request is reported in the result instead of being raised, because a backup must not fail the reconcile.

    Args:
        keep: The number of complete backups to keep (`--state-backups`). With 0 or less, the function does nothing.
        cluster_name: The name of the Cluster, for the labels.
        source_job: The object's newest Job, or "".
        pending_restore: The serial in `captf.io/restore-state`, or None.
        now: The timestamp of the backup.
    """
    if keep <= 0:
        return BackupOutcome()
    try:
        secrets = fetch_state(client, owner.namespace, owner.suffix)
        if not secrets:
            return BackupOutcome()
        payload = assemble(names.state_secret(owner.suffix), secrets)
        state = parse_payload(payload)
        if state.serial < 1:
            return _skip(
                owner, f"the state has serial {state.serial}, but a backup needs a serial of at least 1"
            )
        copy = BackupWriter(owner, cluster_name, payload, state, now, source_job)
        taken = copy.store(client, list_backups(client, owner.namespace, owner.suffix))
    except (StateUnreadable, BackupNameConflictError) as error:
        return _skip(owner, str(error))
    except ApiError as error:
        _log.warning(
            "failed to back up the state; the next reconcile will retry", owner=owner.name, err=error
        )
        return BackupOutcome(skipped="an API request failed", retry=True)
    pruned, backups = _prune(client, owner, keep, pending_restore)
    return BackupOutcome(taken=taken, pruned=pruned, backups=backups)


def _skip(owner: Owner, why: str) -> BackupOutcome:
    _log.warning("skipped the state backup", owner=owner.name, cause=why)
    return BackupOutcome(skipped=why)


@dataclass(frozen=True)
class BackupWriter:
    """Writes one state as a backup."""

    owner: Owner
    cluster_name: str
    payload: Payload
    state: State
    now: datetime
    source_job: str = ""

    def store(self, client: Verbs, sets: Sequence[BackupSet]) -> BackupSet | None:
        """Create the backup and return it. Return None if `sets` already has a complete backup of this state.

        Raises:
            BackupNameConflictError: Other Secrets already use both possible names.
            ApiError: A request failed.
        """
        serial, digest = self.state.serial, self.payload.digest
        if any(item.complete and item.serial == serial and item.digest == digest for item in sets):
            return None
        plain = names.state_backup(self.owner.suffix, serial)
        if not any(item.name == plain and item.digest != digest for item in sets):
            with suppress(BackupNameConflictError):
                return self._store_as(client, plain, digest)
        return self._store_as(
            client, names.state_backup_with_digest(self.owner.suffix, serial, digest), digest
        )

    def _store_as(self, client: Verbs, base: str, digest: str) -> BackupSet:
        secrets = [self._chunk(base, digest, index) for index in range(len(self.payload.chunks))]
        for secret in secrets:
            _create_chunk(client, secret, digest)
        return group_backups(secrets)[0]

    def _chunk(self, base: str, digest: str, index: int) -> Object:
        owner, state = self.owner, self.state
        annotated = {
            storage_keys.STATE_BACKUP_SERIAL: str(state.serial),
            storage_keys.STATE_BACKUP_LINEAGE: state.lineage,
            storage_keys.STATE_BACKUP_TAKEN_AT: format_time(self.now),
            storage_keys.STATE_BACKUP_DIGEST: digest,
            storage_keys.STATE_BACKUP_RESOURCES: str(state.managed_resources),
            storage_keys.STATE_BACKUP_SET: base,
            storage_keys.STATE_BACKUP_CHUNK: str(index),
            storage_keys.STATE_BACKUP_CHUNKS: str(len(self.payload.chunks)),
        }
        if self.source_job:
            annotated[storage_keys.STATE_BACKUP_SOURCE_JOB] = self.source_job
        if index == 0 and state.inputs_hash:
            annotated[storage_keys.INPUTS_HASH] = state.inputs_hash
        metadata = {
            "name": names.chunk_name(base, index),
            "namespace": owner.namespace,
            "labels": {
                **names.state_labels(owner.kind, owner.name, self.cluster_name),
                labels.STATE_BACKUP: labels.TRUE,
                labels.STATE_BACKUP_SUFFIX: owner.suffix,
            },
            "annotations": annotated,
            "finalizers": [STATE_PROTECTION],
            "ownerReferences": [owner.reference().to_dict()],
        }
        data = self.payload.secrets[index]["data"]
        return {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": "Opaque", "data": data}


def _create_chunk(client: Verbs, secret: Object, digest: str) -> None:
    namespace = secret["metadata"]["namespace"]
    try:
        client.create(SECRET, secret, namespace)
    except AlreadyExists:
        found = client.get(SECRET, name_of(secret), namespace, metadata_only=True)
        if annotations_of(found).get(storage_keys.STATE_BACKUP_DIGEST) != digest:
            raise BackupNameConflictError(
                f"Secret {name_of(secret)} already exists and is not a backup of this state. Delete or rename it"
            ) from None


def _prune(
    client: Verbs, owner: Owner, keep: int, pending_restore: int | None
) -> tuple[int, tuple[StateBackup, ...] | None]:
    pruned = 0
    try:
        sets = list_backups(client, owner.namespace, owner.suffix)
        surplus = sets_to_prune(sets, keep, pending_restore)
        for item in surplus:
            for secret in item.secrets:
                discard(client, owner.namespace, name_of(secret), uid_of(secret) or None)
            pruned += 1
        gone = {item.name for item in surplus}
        return pruned, status_backups([item for item in sets if item.name not in gone])
    except ApiError as error:
        _log.warning("failed to delete surplus state backups", owner=owner.name, err=error)
        return pruned, None
