"""Reads the backend's state lock Lease and determines whether its holder is still running."""

from __future__ import annotations

import re
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Final

import msgspec

from captf_controllers.api import names, storage_keys
from captf_controllers.api.owner import Owner
from captf_controllers.text import printable
from captf_runtime.client.errors import NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import LEASE, POD, Object, annotations_of, resource_version_of

NO_LEASE: Final = "none"
"""The placeholder for the resourceVersion of a lock Lease that does not exist."""

_UNKNOWN: Final = "unknown"
_LOCK_ID: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._:-]{0,127}", re.ASCII)
"""The accepted lock IDs. The backends generate UUIDs. The ID is validated because it is passed to `force-unlock`."""

_FINISHED: Final = frozenset({"Succeeded", "Failed"})
_MAX_SHOWN: Final = 256


class LockKind(StrEnum):
    """The kind of holder that a state lock has. `Lock` describes each value."""

    FREE = "free"
    STALE = "stale"
    ALIVE = "alive"
    FOREIGN = "foreign"


class LockInfo(msgspec.Struct, frozen=True, rename="pascal"):
    """The backend's record of the lock holder. An unknown field is ""."""

    id: str = msgspec.field(default="", name="ID")
    who: str = ""
    operation: str = ""
    created: str = ""

    @property
    def host(self) -> str:
        """The holder's host name, or "" if it is unknown."""
        _, at, host = self.who.rpartition("@")
        return host if at else ""


@dataclass(frozen=True, slots=True)
class Lock:
    """The state lock at the time of the read.

    Args:
        kind: `FREE` if the state is not locked. `STALE` if the holder is a finished or deleted pod of this object; the
            next Job releases the lock. `ALIVE` if that pod is running. `FOREIGN` for any other holder; the controller
            never releases such a lock.
        id: The lock ID for `force-unlock`.
        info: The backend's record of the holder.
        lease: The name of the Lease.
        unlock_command: The command that releases a `FOREIGN` lock.
    """

    kind: LockKind
    id: str = ""
    info: LockInfo = field(default_factory=LockInfo)
    lease: str = ""
    unlock_command: str = field(default="", compare=False)

    @property
    def holder(self) -> str:
        """The holder's name for messages."""
        return self.info.who or _UNKNOWN

    @property
    def message(self) -> str:
        """The message of `StateReadable=False/StateLocked`."""
        return (
            f"The state is locked by {self.holder} for {self.info.operation or 'an unknown operation'} since "
            f"{self.info.created or 'an unknown time'}. The holder is not a Job of this object, so Jobs wait "
            f"for the lock. If the holder is no longer running, release the lock with: {self.unlock_command}"
        )


FREE: Final = Lock(LockKind.FREE)


def parse_lock_info(text: str | None) -> LockInfo:
    """Parse the lock Lease's annotation. A malformed annotation results in empty fields."""
    try:
        info = msgspec.json.decode(text or "", type=LockInfo)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return LockInfo()
    return LockInfo(_shown(info.id), _shown(info.who), _shown(info.operation), _shown(info.created))


def _shown(text: str) -> str:
    return printable(text[:_MAX_SHOWN], keep="", replacement="")


def holder_pod(lease: Object, owner: Owner) -> tuple[Lock, str]:
    """Return the lock according to the Lease, and the name of the holder's pod, or "" if no Job of the object holds it.

    If a pod is named, the lock is `ALIVE` until the caller has checked that pod. A lock with an invalid ID is always
    `FOREIGN`, and its ID is dropped. A Job could not start with such an ID, and a user might paste it into a shell.
    """
    spec = lease.get("spec")
    identity = spec.get("holderIdentity") if isinstance(spec, dict) else None
    if not isinstance(identity, str) or not identity:
        return FREE, ""
    info = parse_lock_info(annotations_of(lease).get(storage_keys.LOCK_INFO))
    lock_id = info.id or _shown(identity)
    if not _LOCK_ID.fullmatch(lock_id):
        lock_id, info = "", msgspec.structs.replace(info, id="")
    name = names.state_lock_lease(owner.suffix)
    if lock_id and info.host and names.job_of_pod(owner.kind, owner.name, info.host) is not None:
        return Lock(LockKind.ALIVE, lock_id, info, name), info.host
    command = f"captf unlock {owner.kind.lower()} {owner.name} -n {owner.namespace}"
    return Lock(LockKind.FOREIGN, lock_id, info, name, command), ""


def read_lock(client: Verbs, owner: Owner) -> Lock:
    """Read the lock of an object's state. No Job of the object may be active.

    Raises:
        ApiError: A request failed. A failed request never makes a lock count as stale.
    """
    try:
        lease = client.get(LEASE, names.state_lock_lease(owner.suffix), owner.namespace)
    except NotFound:
        return FREE
    lock, pod_name = holder_pod(lease, owner)
    stale = pod_name and is_pod_gone(client, owner.namespace, pod_name)
    return replace(lock, kind=LockKind.STALE) if stale else lock


def is_pod_gone(client: Verbs, namespace: str, name: str) -> bool:
    """Return whether a pod has finished or no longer exists. A terminating pod may still be running.

    Raises:
        ApiError: The request failed.
    """
    try:
        return (client.get(POD, name, namespace).get("status") or {}).get("phase") in _FINISHED
    except NotFound:
        return True


def lock_version(client: Verbs, namespace: str, suffix: str) -> str:
    """Return the resourceVersion of the lock Lease, or `NO_LEASE`. An apply Job records this value when it is created.

    Raises:
        ApiError: The request failed.
    """
    try:
        lease = client.get(LEASE, names.state_lock_lease(suffix), namespace, metadata_only=True)
    except NotFound:
        return NO_LEASE
    return resource_version_of(lease)


def lock_unchanged(recorded: str, current: str) -> bool:
    """Return whether the lock Lease still has the recorded resourceVersion, which proves that an apply changed nothing.

    Terraform and OpenTofu lock the state before they change anything, and locking and unlocking both update the Lease.
    Without a recorded version, the result is False.
    """
    return bool(recorded) and recorded == current
