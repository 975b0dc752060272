"""The Lease that the `kubernetes` backend uses as the state lock, for when the runner writes the state itself."""

from __future__ import annotations

import json
import socket
import uuid
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

from captf_controllers.runner.service_account import ApiError, path_of
from captf_controllers.runner.state.state_secrets import StateSecrets
from captf_controllers.runner.text import json_object, text_at

_LOCK_INFO = "app.terraform.io/lock-info"


class StateLockedError(ApiError):
    """Another process holds the state lock."""


class StateLock:
    """The lock of one state. Every method raises `ApiError` if a request fails.

    Create it before the runtime starts: a lock that this pod takes afterwards counts as the run's own.
    """

    def __init__(self, secrets: StateSecrets, environ: Mapping[str, str]) -> None:
        self._secrets, self._name = secrets, f"lock-{secrets.base}"
        self._collection = path_of("/apis/coordination.k8s.io/v1", secrets.namespace, "leases")
        self._path = f"{self._collection}/{self._name}"
        self._pod = environ.get("HOSTNAME") or socket.gethostname()
        self._id, self._run_started = str(uuid.uuid4()), datetime.now(UTC)

    def holder(self) -> str:
        """Return the ID of the current lock, or "" if the state is unlocked."""
        lease = self._read()
        return _holder(lease) and (text_at(_info(lease), "ID") or _holder(lease))

    def acquire(self, stale_id: str = "") -> None:
        """Take the Terraform state lock.

        A lock that this Job left behind, or the stale lock with the ID `stale_id`, is taken over.

        Raises:
            StateLockedError: another process holds the lock.
        """
        lease = self._read()
        if _holder(lease) == self._id:
            return
        if _holder(lease) not in ("", stale_id) and not self._is_own(lease):
            who = text_at(_info(lease), "Who") or "an unknown process"
            raise StateLockedError(f"the state is locked by {who} (lock ID {_holder(lease)})")
        # The manager finds the pod name in `Who`, and releases the lock if this pod dies.
        info = {
            "ID": self._id,
            "Operation": "state-push",
            "Who": f"runner@{self._pod}",
            "Created": datetime.now(UTC).isoformat(),
        }
        metadata = lease.get("metadata") or {"name": self._name, "labels": self._secrets.labels}
        metadata["annotations"] = {**(metadata.get("annotations") or {}), _LOCK_INFO: json.dumps(info)}
        locked = {
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": metadata,
            "spec": {"holderIdentity": self._id},
        }
        self._secrets.request(*(("PUT", self._path) if lease else ("POST", self._collection)), locked)

    def release_own(self) -> None:
        """Release the state lock if this Job holds it, through either the runner or its Terraform process."""
        if self._is_own(lease := self._read()):
            self._clear(lease)

    def release(self, lock_id: str) -> None:
        """Release the lock if it has the given ID, as `terraform force-unlock` does."""
        if _holder(lease := self._read()) == lock_id:
            self._clear(lease)

    def _is_own(self, lease: dict[str, Any]) -> bool:
        info = _info(lease)
        host = text_at(info, "Who").rpartition("@")[2]
        if not _holder(lease) or host not in (self._pod, socket.gethostname()):
            return False
        try:
            return datetime.fromisoformat(text_at(info, "Created")) >= self._run_started
        except (ValueError, TypeError):
            return False

    def _read(self) -> dict[str, Any]:
        return self._secrets.request("GET", self._path, missing_ok=True)

    def _clear(self, lease: dict[str, Any]) -> None:
        del lease["spec"]["holderIdentity"]
        (lease["metadata"].get("annotations") or {}).pop(_LOCK_INFO, None)
        self._secrets.request("PUT", self._path, lease)


def _holder(lease: dict[str, Any]) -> str:
    return text_at(lease, "spec", "holderIdentity")


def _info(lease: dict[str, Any]) -> dict[str, Any] | None:
    return json_object(text_at(lease, "metadata", "annotations", _LOCK_INFO))
