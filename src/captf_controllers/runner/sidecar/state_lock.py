"""The state lock: the Lease of the `kubernetes` backend, so that a Job and the Terraform CLI exclude each other."""

from __future__ import annotations

import json
import socket
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from http import HTTPStatus
from typing import Any

from captf_controllers.json_paths import json_object, text_at
from captf_controllers.runner import keys
from captf_controllers.runner.service_account import ApiError
from captf_controllers.runner.sidecar.api_client import path_of
from captf_controllers.runner.sidecar.state_secrets import StateSecrets
from captf_controllers.text import truncate

_MAX_OPERATION_BYTES = 64


class StateLockedError(ApiError):
    """Another process holds the state lock. `info` describes the lock in Terraform's format."""

    def __init__(self, lease: dict[str, Any]) -> None:
        found = json_object(text_at(lease, "metadata", "annotations", keys.LOCK_INFO))
        self.info = {key: text_at(found, key) for key in ("Who", "Operation", "Version")}
        self.info["ID"] = _holder(lease)
        with suppress(ValueError):  # Terraform does not wait for a lock whose time it cannot parse.
            self.info["Created"] = (
                datetime.fromisoformat(text_at(found, "Created")).astimezone(UTC).isoformat()
            )
        who = self.info["Who"] or "an unknown process"
        super().__init__(f"the state is locked by {who} (lock ID {_holder(lease)})", HTTPStatus.LOCKED)


class StateLock:
    """The lock of one state. All locks of a pod have the same ID. Every method raises `ApiError` if a request fails."""

    def __init__(self, secrets: StateSecrets, environ: Mapping[str, str], lock_id: str) -> None:
        self.id = lock_id
        self._secrets = secrets
        self._name = keys.state_lock_lease(secrets.suffix)
        self._collection = path_of("/apis/coordination.k8s.io/v1", secrets.namespace, "leases")
        self._path = f"{self._collection}/{self._name}"
        self._pod = environ.get("HOSTNAME") or socket.gethostname()
        #: The Lease as this sidecar locked it. It saves a read before the release.
        self._locked: dict[str, Any] = {}
        #: Whether this sidecar has tried to take the lock since it opened the state.
        self.requested = False

    def acquire(self, request: bytes = b"") -> None:
        """Take the lock, unless this pod holds it already. `request` is Terraform's description of the lock.

        Raises:
            StateLockedError: another process holds the lock.
        """
        self.requested = True
        lease = self._read()
        if _holder(lease) == self.id:
            return
        if _holder(lease):
            raise StateLockedError(lease)
        # The manager finds the pod name in `Who`, and releases the lock if this pod dies.
        info = {
            "ID": self.id,
            "Operation": truncate(text_at(json_object(request), "Operation"), _MAX_OPERATION_BYTES)
            or "state-push",
            "Who": f"runner@{self._pod}",
            "Created": datetime.now(UTC).isoformat(),
        }
        metadata = lease.get("metadata") or {"name": self._name, "labels": self._secrets.labels}
        metadata["annotations"] = {**(metadata.get("annotations") or {}), keys.LOCK_INFO: json.dumps(info)}
        locked = {
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": metadata,
            "spec": {"holderIdentity": self.id},
        }
        method, path = ("PUT", self._path) if lease else ("POST", self._collection)
        self._locked = self._secrets.request(method, path, locked)

    def release(self, lock_id: str) -> None:
        """Release the lock if it has the given ID, as `terraform force-unlock` does."""
        locked, self._locked = self._locked, {}
        if _holder(locked) == lock_id:
            with suppress(ApiError):  # The write conflicts if the Lease has changed since.
                self._clear(locked)
                return
        if _holder(lease := self._read()) == lock_id:
            self._clear(lease)

    def _clear(self, lease: dict[str, Any]) -> None:
        del lease["spec"]["holderIdentity"]
        (lease["metadata"].get("annotations") or {}).pop(keys.LOCK_INFO, None)
        self._secrets.request("PUT", self._path, lease)

    def _read(self) -> dict[str, Any]:
        return self._secrets.request("GET", self._path, missing_ok=True)


def _holder(lease: dict[str, Any]) -> str:
    return text_at(lease, "spec", "holderIdentity")
