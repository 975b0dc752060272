"""What an apply has begun to create, written where a runner that is killed cannot take it along.

The runtimes store their state only from time to time while they apply, so a run that is cut off may leave behind
what no state lists. The Secret that records the attempt therefore tells, in one annotation,

- that the apply begins, before it does: without that mark nothing was changed;
- what it creates, as soon as the runtime says that it begins to. The runtime does not wait for the record: what is
  lost with the runner is what began within the last request, or while the API server did not answer;
- that nothing is open any more, once the runtime has ended by itself and its state is stored.

How many of the planned resources are done goes along with each write, and is worth one of its own every 30 seconds.
A destroy tells only that, in an annotation of its own: what the last apply left open must outlast it.
Only addresses, counts and times are written, never a value.
"""

from __future__ import annotations

import json
import time
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from http import HTTPStatus
from typing import Any

from captf_controllers.runner.log import Log
from captf_controllers.runner.service_account import ApiError, ServiceAccount, path_of
from captf_controllers.runner.text import at, json_object, text_at

ANNOTATION = "captf.io/apply-progress"
DESTROY_ANNOTATION = "captf.io/destroy-progress"
#: All annotations of an object may have 256 KiB together.
MOST_BYTES = 96 << 10

#: While a request waits, nobody reads the runtime's output, nor passes a signal on.
_TIMEOUT = 5.0
_ATTEMPTS = 5
_PAUSE = 1.0
_COUNT_PERIOD = 30.0


@dataclass(slots=True)
class Progress:
    """The progress of the apply of one `job`, on the `secret` that records its attempt."""

    account: ServiceAccount
    namespace: str
    secret: str
    job: str
    log: Log
    _since: str = ""
    _ended: bool = False
    _creating: dict[str, str] = field(default_factory=dict)
    _replacing: set[str] = field(default_factory=set)
    _stored: dict[str, Any] | None = None
    _behind: bool = False
    _pause_until: float = 0.0
    _count: tuple[int, int] = (0, 0)
    _written_count: tuple[int, int] = (0, 0)
    _written_at: float = 0.0

    def begin(self) -> None:
        """Record that the apply begins. Raises `ApiError` when that is not certain: then nothing may begin."""
        self._since = _now()
        for _ in range(_ATTEMPTS - 1):
            try:
                return self._write()
            except ApiError:
                time.sleep(_PAUSE)
        self._write()

    def creating(self, address: str, replaces: bool) -> None:
        """Take in that a resource is being created, which `replaces` one that the state may list at its address."""
        self._creating.setdefault(address, _now())
        if replaces:
            self._replacing.add(address)
        self._behind = True

    def count(self, done: int, planned: int) -> None:
        """Take in how many resources are done, and write what is due."""
        self._count = done, planned
        if self._count != self._written_count and time.monotonic() - self._written_at >= _COUNT_PERIOD:
            self._behind = True
        self.write()

    def write(self) -> None:
        """Record what was taken in since the last time. A failure is told once and made good by a later call."""
        if not self._behind or time.monotonic() < self._pause_until:
            return
        try:
            self._write()
        except ApiError as error:
            self.log.warning("what is being created is not recorded yet", reason=str(error))
            self._pause_until = time.monotonic() + _TIMEOUT

    def end(self, still_open: Collection[str] = ()) -> None:
        """Record that the runtime has ended and its state is stored, which may lack what is `still_open`."""
        self._creating = {name: since for name, since in self._creating.items() if name in still_open}
        self._ended = not self._creating
        self._behind = True
        for _ in range(2):
            self._pause_until = 0.0
            self.write()

    def _write(self, attempts: int = _ATTEMPTS) -> None:
        stored, self._stored = self._stored or self._read(), None
        stored["metadata"].pop("managedFields", None)
        stored["metadata"]["annotations"][ANNOTATION] = self._document()
        try:
            self._stored = _ask(self.account, self.namespace, self.secret, "PUT", stored)
        except ApiError as error:
            if error.status != HTTPStatus.CONFLICT or attempts == 1:
                raise
            self._write(attempts - 1)
        self._behind, self._written_count, self._written_at = False, self._count, time.monotonic()

    def _read(self) -> dict[str, Any]:
        found = _ask(self.account, self.namespace, self.secret, "GET")
        if at(json_object(text_at(found, "metadata", "annotations", ANNOTATION)), "job") != self.job:
            raise ApiError(f"Secret {self.secret} records another attempt than Job {self.job}")
        return found

    def _document(self) -> str:
        document: dict[str, Any] = {"job": self.job, "since": self._since, "count": self._count}
        if self._ended:
            return json.dumps({**document, "ended": True})
        shown, left = {}, MOST_BYTES
        # Newest first: the state is the likelier to list the older ones.
        for address, since in reversed(self._creating.items()):
            left -= 2 * len(json.dumps(address)) + len(since)
            if left >= 0:
                shown[address] = since
        replacing = [address for address in shown if address in self._replacing]
        more = len(self._creating) - len(shown)
        return json.dumps({**document, "creating": shown, "replacing": replacing, "more": more})


class DestroyProgress:
    """How far the destroy of one `job` is. A short one costs no request, and none fails over it."""

    def __init__(self, environ: Mapping[str, str], secret: str, job: str, log: Log) -> None:
        self._environ, self._secret, self._job, self._log = environ, secret, job, log
        self._written, self._tried_at = (0, 0), time.monotonic()

    def count(self, done: int, planned: int) -> None:
        """Take in how many resources are done, and write it if that is due."""
        if (done, planned) == self._written or time.monotonic() - self._tried_at < _COUNT_PERIOD:
            return
        self._tried_at = time.monotonic()
        try:
            place = ServiceAccount.of(self._environ), self._environ.get("KUBE_NAMESPACE", ""), self._secret
            stored, told = _ask(*place, "GET"), json.dumps({"job": self._job, "count": (done, planned)})
            stored.setdefault("metadata", {}).setdefault("annotations", {})[DESTROY_ANNOTATION] = told
            _ask(*place, "PUT", stored)
            self._written = done, planned
        except ApiError as error:
            self._log.warning("how far the destroy is could not be told", reason=str(error))


def _ask(
    account: ServiceAccount, namespace: str, secret: str, method: str, body: object = None
) -> dict[str, Any]:
    path = path_of("/api/v1", namespace, "secrets", secret)
    return account.ask(method, path, body, about=f"Secret {secret}", timeout=_TIMEOUT)


def _now() -> str:
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
