"""Records the progress of an apply in an annotation of the durable inputs Secret, where it survives the pod.

That Secret, `captf-inputs-...`, holds the inputs of the latest apply attempt. "The runtime" is Terraform or OpenTofu.

The runtime stores its state only periodically, so an apply that is killed can leave resources that no state lists.
The annotation is a write-ahead log for that case:

- Before the apply starts, it records the start and every resource that the plan creates. A record without a start
  proves that nothing was changed.
- Each creation is recorded again when it starts. This covers a machine's first apply, which has no separate plan step.
- When the runtime has exited, the list is reduced to the resources whose outcome is unknown. If there are none and the
  state is stored, the apply is marked as ended. So is an apply whose runtime was killed before it had a plan.
- The last write also names the failed creations, and a pool's members whose creation got no response. If that write
  fails, the record stays unfinished, which holds the whole object.

The runtime does not wait for these updates, and the API server may be unreachable. That is why the planned resources
are recorded first.

Each write includes the number of completed resources, which is also written on its own every 30 seconds. A destroy
records only that number, in a separate annotation, so that the record of the last apply stays intact. Only addresses,
counts and times are written, never a value.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from http import HTTPStatus
from typing import Any

from captf_controllers.runner.backoff import for_seconds, retry
from captf_controllers.runner.log import Log
from captf_controllers.runner.plan.resource_types import has_side_effects
from captf_controllers.runner.service_account import ApiError
from captf_controllers.runner.sidecar.client import Sidecar
from captf_controllers.text import first_entries, truncate

#: The room for addresses. Kubernetes limits all annotations of an object to 256 KiB together.
MAX_BYTES = 96 << 10

#: The request timeout is short, because the runner reads no output and forwards no signal during a request.
_TIMEOUT = 5.0
_CONFLICT_ATTEMPTS = 5
#: Before and after the runtime runs, a write outlasts throttling or an outage of this length.
_RETRY_SECONDS = 15.0
_COUNT_PERIOD = 30.0
_MAX_FAILED_CREATIONS = 5
_ADDRESS_BYTES = 128


class RecordMismatchError(Exception):
    """The Secret that stores the apply's progress belongs to another Job, or to another pod of this Job.

    The progress in it must not be overwritten.
    """


@dataclass(eq=False, repr=False)
class Progress:
    """Tracks which resources an apply Job is creating, so that they are known even if the pod is killed.

    The progress record is an annotation on the Secret that holds the inputs of this apply attempt.

    `job_uid` is the UID that the manager confirmed for the Job, or "" if it did not confirm one.
    """

    sidecar: Sidecar
    secret: str
    job: str
    log: Log
    job_uid: str = ""
    #: The result of `provisioned_blocks`.
    provisioned: Collection[str] = ()
    _run_id: str = field(default_factory=lambda: os.urandom(16).hex())
    _since: str = ""
    _ended: bool = False
    _uncertain: str = ""
    _planned: dict[str, str] = field(default_factory=dict)
    _creating: dict[str, str] = field(default_factory=dict)
    _replacing: set[str] = field(default_factory=set)
    _unanswered: Sequence[str] = ()
    _failed: Sequence[str] = ()
    _version: str = ""
    _timeout: float = _TIMEOUT
    _dirty: bool = False
    _pause_until: float = 0.0
    _count: tuple[int, int] = (0, 0)
    _written_count: tuple[int, int] = (0, 0)
    _written_at: float = 0.0

    def begin(self) -> None:
        """Record that the apply starts. The apply must not start if this raises `ApiError` or `RecordMismatchError`."""
        self._since = _now()
        self._retry(self._write, _RETRY_SECONDS)

    def plan_creation(self, address: str, replaces: bool) -> None:
        """Add a resource that the plan will create to the progress record, unless it exists only in the state.

        `replaces` means that the state already lists an older resource at the same address.
        """
        if address not in self._planned and has_side_effects(address, self.provisioned):
            self._planned[address], self._dirty = _now(), True
        if replaces:
            self._replacing.add(address)

    def creating(self, address: str) -> None:
        """Note in the apply's progress record that Terraform has started to create a resource."""
        self._creating.setdefault(address, _now())
        self._dirty = True

    def count(self, done: int, planned: int) -> None:
        """Note how many resources the apply has completed, and write pending updates of its progress annotation.

        If the write fails, a later call retries it.
        """
        self._count = done, planned
        if self._count != self._written_count and time.monotonic() - self._written_at >= _COUNT_PERIOD:
            self._dirty = True
        if self._dirty and time.monotonic() >= self._pause_until:
            self._flush(0.0)

    def runtime_exited(self) -> None:
        """Note that Terraform or OpenTofu has exited and that all of its output was read.

        Resources whose creation was planned but did not start can no longer be created.
        """
        self._dirty |= not self._planned.keys() <= self._creating.keys()
        self._planned.clear()

    def state_not_saved(self, cause: str) -> None:
        """Write to the apply's progress annotation why the new state could not be stored.

        If the pod is then lost, the manager knows that the stored state is out of date and waits for a user.
        """
        self._uncertain = f"could not save its state: {truncate(cause, 512)}"
        self._flush(0.0)

    def end(
        self,
        *,
        state_saved: bool,
        unknown: Collection[str] = (),
        unanswered: Sequence[str] = (),
        failed: Sequence[str] = (),
    ) -> None:
        """Write the apply's progress annotation for the last time.

        If the state was saved, only the resources in `unknown`, whose outcome Terraform could not determine, can be
        missing from the state.

        Args:
            unanswered: the members of a pool that the manager must hold, because their creation got no response.
            failed: the resources whose creation began and failed, and that the state does not track.
        """
        self._unanswered = unanswered
        self._failed = listed_creations(failed)
        self._dirty |= bool(unanswered)
        if state_saved:
            self._creating = {name: since for name, since in self._creating.items() if name in unknown}
            self._ended, self._uncertain, self._dirty = not self._creating, "", True
        if self._dirty:
            self._flush(_RETRY_SECONDS if state_saved else 0.0)

    def mark_restored(self) -> None:
        """Write to the apply's progress annotation that this Job is a copy, such as one from a cluster backup.

        The progress that the original Job recorded is kept.
        """

        def mark() -> None:
            version, recorded = self._read()
            if not recorded.get("ended"):
                note = "was restored from a backup, and the original Job may have continued after the backup"
                self._put(version, {"since": _now(), **recorded, "uncertain": note})

        with suppress(RecordMismatchError):
            self._retry(mark, _RETRY_SECONDS)

    def _retry(self, write: Callable[[], None], seconds: float) -> None:
        self._timeout = max(2 * seconds, _TIMEOUT)
        retry(write, for_seconds(seconds))

    def _flush(self, retry_seconds: float) -> None:
        try:
            self._retry(self._write, retry_seconds)
        except (ApiError, RecordMismatchError) as error:
            self.log.warning("the progress of the apply could not be recorded", reason=str(error))
            self._pause_until = time.monotonic() + _TIMEOUT

    def _write(self, attempts: int = _CONFLICT_ATTEMPTS) -> None:
        version, self._version = self._version or self._read_own(), ""
        try:
            self._version = self._put(version, self._document())
        except ApiError as error:
            if error.status != HTTPStatus.CONFLICT or attempts == 1:
                raise
            self._write(attempts - 1)
        self._dirty, self._written_count, self._written_at = False, self._count, time.monotonic()

    def _put(self, version: str, document: dict[str, Any]) -> str:
        body = {"version": version, "document": document}
        return str(self.sidecar.call("PUT", "/progress", body, timeout=self._timeout)["version"])

    def _read(self) -> tuple[str, dict[str, Any]]:
        """Return the Secret's resourceVersion and the recorded progress."""
        found = self.sidecar.call("GET", "/progress", timeout=self._timeout)
        version, recorded = found["version"], found["document"]
        if recorded.get("job") != self.job:
            raise RecordMismatchError(
                f"the progress annotation of Secret {self.secret} does not belong to Job {self.job}"
            )
        return version, recorded

    def _read_own(self) -> str:
        version, recorded = self._read()
        unfinished = (
            recorded.get("since") and not recorded.get("ended") and recorded.get("run") != self._run_id
        )
        # The manager can reuse the name of a deleted Job. It does so only after it has evaluated that Job's record.
        name_reused = self.job_uid and recorded.get("jobUid") != self.job_uid
        if unfinished and not name_reused:
            raise RecordMismatchError(
                f"Secret {self.secret} records that another pod of Job {self.job} started this apply"
            )
        return version

    def _document(self) -> dict[str, Any]:
        document: dict[str, Any] = {
            "job": self.job,
            "jobUid": self.job_uid,
            "run": self._run_id,
            "since": self._since,
            "count": self._count,
        }
        if self._unanswered:
            document["unanswered"] = self._unanswered
        if self._failed:
            document["failed"] = self._failed
        if self._ended:
            return {**document, "ended": True}
        # If room runs out, the newest creations are kept: the state is the least likely to list them.
        candidates = dict(reversed(self._creating.items()))
        candidates |= {name: since for name, since in self._planned.items() if name not in candidates}
        shown, room = {}, MAX_BYTES
        for address, since in candidates.items():
            room -= 2 * len(json.dumps(address)) + len(since)
            if room >= 0:
                shown[address] = since
        return document | {
            "creating": shown,
            "replacing": [address for address in shown if address in self._replacing],
            "more": len(candidates) - len(shown),
            "uncertain": self._uncertain,
        }


class DestroyProgress:
    """Reports the progress of a destroy Job to the API server.

    A short destroy reports nothing. A failed report is logged and does not fail the destroy.
    """

    def __init__(self, environ: Mapping[str, str], log: Log) -> None:
        self._environ, self._log = environ, log
        self._written, self._tried_at = (0, 0), time.monotonic()

    def count(self, done: int, planned: int) -> None:
        """Write how many resources are destroyed, at most every 30 seconds."""
        if (done, planned) == self._written or time.monotonic() - self._tried_at < _COUNT_PERIOD:
            return
        self._tried_at = time.monotonic()
        try:
            sidecar = Sidecar.of(self._environ)
            version = sidecar.call("GET", "/progress", timeout=_TIMEOUT)["version"]
            body = {"version": version, "document": {"count": (done, planned)}}
            sidecar.call("PUT", "/progress", body, timeout=_TIMEOUT)
            self._written = done, planned
        except ApiError as error:
            self._log.warning("the progress of the destroy could not be recorded", reason=str(error))


def listed_creations(addresses: Sequence[str]) -> list[str]:
    """Return the failed creations as a user sees them: the first addresses, and the number of the others."""
    return first_entries(addresses, _MAX_FAILED_CREATIONS, _ADDRESS_BYTES)


def _now() -> str:
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
