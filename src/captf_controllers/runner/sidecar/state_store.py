"""The one state that a sidecar serves, and the checks on each read and write.

Guarantees:

- Terraform never gets a missing, unreadable or foreign state as an empty one. It would create everything again.
  Only the `init` of a restore Job, which creates nothing, gets an empty state.
- Each write holds the lock.
- Only a restore Job can change the lineage (the state's unique ID) of a state with resources, or lower its serial.
- An apply that changes nothing leaves the stored state and its serial as they are, so it displaces no backup.
"""

from __future__ import annotations

import hashlib
import json
import uuid
from collections.abc import Sequence
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Any, NamedTuple

from captf_controllers.runner.errors import PrepareError
from captf_controllers.runner.protocol.request import Request
from captf_controllers.runner.service_account import ApiError
from captf_controllers.runner.sidecar.state_lock import StateLock
from captf_controllers.runner.sidecar.state_secrets import StateSecrets
from captf_controllers.runner.state.chunks import pack, unpack
from captf_controllers.runner.state.equivalence import SERIAL, is_equivalent
from captf_controllers.runner.state.restoration import MAX_STORED_BYTES, parse_state, read_chunks


class _Version(NamedTuple):
    """Identifies one version of a state. `resources` is a digest, or empty if the state has none."""

    lineage: str
    serial: int
    resources: bytes

    @classmethod
    def of(cls, state: dict[str, Any] | None) -> _Version | None:
        if state is None or not isinstance(serial := state.get("serial", 0), int):
            return None
        resources = state.get("resources")
        digest = hashlib.sha256(json.dumps(resources, sort_keys=True).encode()).digest() if resources else b""
        return cls(str(state.get("lineage", "")), serial, digest)


@dataclass(eq=False, repr=False)
class StateStore:
    """Reads and writes the state of one Job. Every method raises `ApiError`.

    Status 412 means that the request conflicts with the stored state, so a retry cannot succeed.
    """

    secrets: StateSecrets
    lock: StateLock
    settings: Request
    #: The chunks for `terraform init`, which reads the state right after `open`, without the lock.
    _opened: Sequence[bytes] = ()
    #: The version that this Job has read or written last.
    _seen: _Version | None = None

    def open(self) -> dict[str, Any]:
        """Prepare the state for `terraform init`, and return the same as `lineage`. This is idempotent.

        It releases the stale lock that the manager found. A restore Job writes its backup over an unreadable state.
        A Job that expects no state gets an empty one, which proves that it can write before it creates anything.
        """
        present = self.secrets.claim(self.secrets.present() if self.settings.state_lineage else ())
        found = self._describe(present)
        if self.settings.state_lineage not in ("", found["lineage"]):
            return found
        if self.settings.force_unlock:
            self.lock.release(self.settings.force_unlock)
        # `init` fails if the state names a provider that the image lacks. A Job that replaces the state must not
        # depend on it, or such a state could never be corrected.
        if self.settings.op == "restore":
            self._opened = _empty_state()
        elif self.settings.store_edit:
            self._opened = self._backup()
        elif present:
            self._opened = self.secrets.chunks(present)
        if not self._needs_first_write(present):
            return found
        try:
            self.lock.acquire()
        finally:
            self.lock.requested = False  # Only a request after `open` marks the end of `init`.
        try:
            # The previous holder of the lock may have written the state.
            if self._needs_first_write(present := self._present()):
                self.secrets.replace(
                    present, self._backup() if self.settings.op == "restore" else _empty_state()
                )
        finally:
            self.lock.release(self.lock.id)
        return found

    def lineage(self) -> dict[str, Any]:
        """Return whether state Secrets are `present`, and their `lineage`, which is None if they are unreadable."""
        return self._describe(self.secrets.present())

    def read(self) -> bytes:
        """Return the JSON of the state. Once the lock has been requested, it always comes from the API server."""
        if self.lock.requested:
            self._opened = ()
        content, _, problem = unpack(self._opened or self.secrets.chunks(self._present()), MAX_STORED_BYTES)
        if problem:
            raise _conflict("the stored state is missing or cannot be read")
        if (version := _Version.of(parse_state(content))) is None:
            raise _conflict("the stored state cannot be read")
        if self.settings.state_lineage not in ("", version.lineage):
            raise _conflict("the stored state was replaced by a state with another lineage")
        self._seen = version
        return content

    def copy(self) -> bytes:
        """Return the JSON of the stored state. Unlike `read`, this has no effect on a later `write_after_crash`."""
        if not (content := self.secrets.content(self._present())):
            raise _conflict("the stored state is missing or cannot be read")
        return content

    def write(self, content: bytes) -> None:
        """Store a state. The lock stays held. A missing or partly written state is replaced."""
        if (ours := _Version.of(parse_state(content))) is None:
            raise _conflict("the new state is not an unencrypted state of version 4, or has too many values")
        if self.settings.state_lineage not in ("", ours.lineage):
            raise _conflict("the new state has another lineage than the one that the Job was started for")
        self.lock.acquire()
        present = self._present()
        stored = b"" if self.settings.op == "restore" else self.secrets.content(present)
        if theirs := _Version.of(parse_state(stored)):
            _check_no_conflict(ours, theirs)
            if self.settings.op == "apply" and is_equivalent(content, stored):
                self._seen = theirs
                return
        self.secrets.replace(present, pack(content))
        self._seen = ours

    def write_after_crash(self, content: bytes) -> None:
        """Store the state that a crashing runtime has left, as the successor of the version that it saw last.

        OpenTofu 1.13 gives that file the serial of its last write or, for a saved plan, of the start of the apply.
        Source: `BackupStateForPanic` in internal/backend/local/backend_local.go.
        """
        ours = _Version.of(parse_state(content))
        seen = self._seen
        if ours and seen and ours.lineage == seen.lineage and ours.serial <= seen.serial and ours != seen:
            self.lock.acquire()
            successor = ours._replace(serial=seen.serial + 1)  # An attempt that failed may have stored it.
            if _Version.of(self.secrets.document(self._present())) not in (seen, successor, None):
                raise _conflict("another process wrote the state during the run")
            # Encoding the document again would round its numbers. The serial precedes all values of the module.
            content = SERIAL.sub(b'"serial": %d' % successor.serial, content, count=1)
        self.write(content)

    def _present(self) -> list[dict[str, Any]]:
        return self.secrets.present() or self.secrets.claim()

    def _describe(self, present: Sequence[dict[str, Any]]) -> dict[str, Any]:
        return {"present": bool(present), "lineage": self.secrets.lineage(present)}

    def _needs_first_write(self, present: Sequence[dict[str, Any]]) -> bool:
        if self.settings.op == "restore":
            return self.secrets.lineage(self.secrets.present()) is None
        return not present

    def _backup(self) -> list[bytes]:
        try:
            return read_chunks(Path(self.settings.config), self.settings.restore_chunks)
        except PrepareError as error:
            raise _conflict(str(error)) from None


def _empty_state() -> list[bytes]:
    empty = {"version": 4, "serial": 1, "lineage": str(uuid.uuid4()), "outputs": {}, "resources": []}
    return pack(json.dumps(empty).encode())


def _conflict(text: str) -> ApiError:
    return ApiError(text, HTTPStatus.PRECONDITION_FAILED)


def _check_no_conflict(ours: _Version, theirs: _Version) -> None:
    """Raise if another process wrote the stored state. The rules are those of `terraform state push`."""
    if theirs.lineage != ours.lineage:
        if theirs.resources:
            raise _conflict("the stored state was replaced by a state with another lineage")
    elif theirs.serial > ours.serial or (theirs.serial == ours.serial and theirs.resources != ours.resources):
        raise _conflict(f"another process wrote serial {theirs.serial} of the state during the run")
