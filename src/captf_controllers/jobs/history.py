"""An object's Job history: consecutive failures, the resulting backoff, and which Jobs to prune.

Failures are counted from the Jobs and recorded in `status.failures`, so neither a manager restart nor the deletion of
Jobs (by a TTL, for example) changes a backoff. Once the count reaches the failed-Job history limit, the delay is the
cap.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta

import msgspec
from cachetools import LRUCache

from captf_controllers.api import storage_keys
from captf_controllers.api.stored_json import try_decode
from captf_controllers.api.workspace import OPERATIONS, Operation, OperationFailures
from captf_controllers.delays import RETRY, jitter_ns
from captf_controllers.jobs.outcomes import FinishedJob, newest_finished
from captf_controllers.jobs.views import (
    JobFingerprints,
    JobPhase,
    JobView,
    newest_created_first,
    next_attempt,
)
from captf_controllers.state.adoption import Writer, hash_to_record
from captf_runtime.objects import format_time

#: Bounds of the fields of `status.failures`.
_MAX_COUNT = 2**31 - 1
_MAX_FINGERPRINT = 1024


@dataclass(frozen=True, slots=True)
class History:
    """All Jobs of one object. `finished` is sorted newest first, and `recorded` is `status.failures`."""

    views: Sequence[JobView] = ()
    finished: Sequence[FinishedJob] = ()
    active: JobView | None = None
    recorded: Sequence[OperationFailures] = ()

    def newest(self, *ops: str) -> FinishedJob | None:
        """Return the most recently finished Job of any of the given operations, or None."""
        return next((job for job in self.finished if job.op in ops), None)

    def newest_not_replaced(self, *ops: str) -> FinishedJob | None:
        """Like `newest`, but skip the Jobs that CAPTF stopped in order to replace them."""
        return next((job for job in self.finished if job.op in ops and not job.replaced), None)

    def newest_outcome(self, *ops: str) -> FinishedJob | None:
        """Like `newest`, but skip the Jobs that were stopped for a fallback image."""
        return next((job for job in self.finished if job.op in ops and not job.fell_back), None)

    def newest_success(self, op: str) -> FinishedJob | None:
        return next((job for job in self.finished if job.op == op and job.succeeded), None)

    def failures(self, op: str) -> Failures:
        """Return the consecutive failures of an operation, including those whose Jobs were deleted."""
        listed, recorded = count_failures(self.finished, op), self._recorded(op)
        if recorded is None:
            return listed
        later = count_failures(self._since(recorded), op)
        count = recorded.count + later.n
        if listed.n >= count:
            return listed
        used = (
            *later.used,
            *(try_decode(text, JobFingerprints) or JobFingerprints() for text in recorded.fingerprints or ()),
        )
        return Failures(count, later.newest_finish or recorded.last_failure_time, used)

    def retry_at(self, op: str, limit: int) -> datetime | None:
        """Return when the backoff of an operation ends, or None if it has no failures. A restore is never retried."""
        return retry_time(self.failures(op), limit) if op != "restore" else None

    def edited_after_failure(self, op: str) -> bool:
        """Return whether a user has edited the state since the operation last failed, which ends its backoff."""
        job = self.newest(op, "restore")
        if job is None or not (job.succeeded and job.edit):
            return False
        return job.finished_at >= (self.failures(op).newest_finish or job.finished_at)

    def state_hash(self, recorded: str) -> str:
        """Return the inputs hash of the Job that wrote the state, or else the one that is recorded on the state."""
        writers = (
            Writer(job.order, job.op == "apply", job.job.annotations.get(storage_keys.INPUTS_HASH))
            for job in (self.newest("apply"), self.newest("restore"))
            if job is not None and job.succeeded
        )
        return hash_to_record(writers, recorded)

    def to_record(self) -> tuple[OperationFailures, ...]:
        """Return the new value of `status.failures`. Recording the same Jobs again changes nothing."""
        return tuple(filter(None, map(self._to_record, OPERATIONS)))

    def _to_record(self, op: Operation) -> OperationFailures | None:
        recorded, failures = self._recorded(op), self.failures(op)
        unrecorded = self._since(recorded) if recorded else self.finished
        newest = next((job for job in unrecorded if job.op == op and job.counts_as_failure), None)
        if newest is None or not failures.n:
            return recorded
        fingerprints = (msgspec.json.encode(used).decode() for used in failures.used[:2])
        return OperationFailures(
            operation=op,
            count=min(failures.n, _MAX_COUNT),
            last_failure_time=newest.finished_at.replace(microsecond=0),
            last_attempt=newest.job.attempt or 0,
            drift_remediation=newest.job.marked(storage_keys.DRIFT_REMEDIATION) or None,
            fingerprints=tuple(text if len(text) <= _MAX_FINGERPRINT else "{}" for text in fingerprints),
        )

    def _recorded(self, op: str) -> OperationFailures | None:
        """Return the operation's entry in `status.failures`, unless a Job has succeeded since."""
        recorded = next((item for item in self.recorded if item.operation == op), None)
        return None if recorded is None or any(job.succeeded for job in self._since(recorded)) else recorded

    def _since(self, recorded: OperationFailures) -> list[FinishedJob]:
        """Return the Jobs that finished after the failure in `recorded`, an entry of `status.failures`.

        Only Jobs of the same operation count. Times are compared in whole seconds.
        """
        last = recorded.last_failure_time, recorded.last_attempt
        return [
            job
            for job in self.finished
            if job.op == recorded.operation
            and (job.finished_at.replace(microsecond=0), job.job.attempt or 0) > last
        ]

    def next_attempt(self, op: str) -> int:
        """Return the attempt number for the name of the next Job. A retry never reuses a deleted failed Job's name."""
        recorded = self._recorded(op)
        return max(
            next_attempt(self.views, op), min(recorded.last_attempt + 1, _MAX_COUNT) if recorded else 1
        )

    def remediation_failures(self, since: datetime | None) -> int:
        """Return the number of failed applies since drift was found, including those whose Jobs were deleted."""
        listed, recorded = count_remediation_failures(self.finished, since), self._recorded("apply")
        if recorded is None or not recorded.drift_remediation:
            return listed
        return max(listed, recorded.count if since is None or recorded.last_failure_time > since else 0)

    @property
    def last_apply_failed(self) -> bool:
        """Whether a failed apply must be retried even if the inputs equal those of the state."""
        newest = self.newest("apply")
        if newest is None:
            recorded = self._recorded("apply")
            return recorded is not None and not recorded.drift_remediation
        if newest.succeeded or newest.job.marked(storage_keys.DRIFT_REMEDIATION):
            return False
        if newest.waits_for_approval:
            return newest.job.marked(storage_keys.AFTER_FAILED_APPLY)
        return True


@dataclass(frozen=True, slots=True)
class Failures:
    """The consecutive failures of one operation since its last success.

    Attributes:
        n: the number of failures.
        newest_finish: when the latest failed Job finished.
        used: the fingerprints of the failed Jobs, newest first.
    """

    n: int
    newest_finish: datetime | None
    used: tuple[JobFingerprints, ...] = field(default=(), compare=False)


def count_failures(finished: Sequence[FinishedJob], op: str) -> Failures:
    """Count the failed Jobs of an operation since its last success.

    A Job that was interrupted or that waits for approval neither increases nor resets the count.
    """
    used, newest = [], None
    for job in newest_finished(item for item in finished if item.op == op):
        if job.succeeded:
            break
        if job.counts_as_failure:
            used.append(job.job.uses)
            newest = newest or job.finished_at
    return Failures(len(used), newest, tuple(used))


def retry_time(failures: Failures, limit: int) -> datetime | None:
    """Return when the backoff ends, or None if there are no failures."""
    failed = failures.newest_finish
    return failed and failed + timedelta(seconds=backoff_remaining(failures, limit, failed))


def backoff_remaining(failures: Failures, limit: int, now: datetime) -> float:
    """Return the seconds until the failed operation may be retried, or 0 if it may start now."""
    if failures.newest_finish is None:
        return 0.0
    return RETRY.remaining(failures.n, failures.newest_finish, now, limit)


def backoff_for(
    failures: Failures, limit: int, now: datetime, next_fingerprints: Callable[[], JobFingerprints]
) -> float:
    """Return the remaining backoff in seconds, or 0 after a settings change since the last failure.

    `next_fingerprints` returns the fingerprints that the next Job would have. Credentials that also changed before the
    last attempt may be rotating constantly, so such a change only reduces the backoff to its minimum.
    """
    remaining = backoff_remaining(failures, limit, now)
    if not remaining or not failures.used:
        return remaining
    wanted, (last, *earlier) = next_fingerprints(), failures.used
    if last.ends_backoff(wanted):
        return 0.0
    if not last.credentials_changed(wanted):
        return remaining
    rotating = last.credentials_changed(earlier[0]) if earlier else limit <= 1
    return backoff_remaining(Failures(1, failures.newest_finish), 2, now) if rotating else 0.0


class RetryJitter:
    """Spreads out the retries of objects that failed in the same second. It is thread-safe and uses bounded memory."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._first: LRUCache[datetime | None, str] = LRUCache(4096)

    def extra_delay(self, uid: str, failures: Failures, limit: int) -> float:
        """Return the seconds to add to an object's backoff.

        The first object with a given failure time gets 0. Each other object gets up to a tenth of the backoff, derived
        from its UID.
        """
        with self._lock:
            if self._first.setdefault(failures.newest_finish, uid) == uid:
                return 0.0
        return jitter_ns(uid, int(RETRY.delay(failures.n, limit) * 1e9)) / 1e9


def retry_number(finished: Sequence[FinishedJob], job: FinishedJob) -> int | None:
    """Return how many tries a successful Job took: 1 plus the failures of its operation directly before it.

    Return None if the Job did not succeed.
    """
    if not job.succeeded:
        return None
    ordered = newest_finished(item for item in finished if item.op == job.op)
    older = ordered[next((i for i, item in enumerate(ordered) if item.name == job.name), len(ordered)) + 1 :]
    return 1 + count_failures(older, job.op).n


def count_remediation_failures(finished: Sequence[FinishedJob], since: datetime | None) -> int:
    """Count the applies that failed after both the last successful apply and the drift check at `since`.

    Applies that wait for approval are skipped. Interrupted applies count here, although they do not count toward the
    backoff. If `since` is None, there is no time limit.
    """
    n = 0
    for job in newest_finished(item for item in finished if item.op == "apply"):
        if job.succeeded or (since is not None and job.finished_at <= since):
            break
        if not job.waits_for_approval:
            n += 1
    return n


def retry_note(failures: Failures, limit: int) -> str:
    """Return the part of a failure event that tells the user when the Job is retried, or "" if there is no backoff."""
    if (due := retry_time(failures, limit)) is None:
        return ""
    at, delay = format_time(due), RETRY.delay(failures.n, limit)
    count = "1 failure" if failures.n == 1 else f"{failures.n} consecutive failures"
    return f"the next attempt starts no earlier than {at} (a backoff of {int(delay)} s after {count})"


def jobs_to_prune(views: Iterable[JobView], successful_limit: int, failed_limit: int) -> list[JobView]:
    """Return the finished Jobs of one object that exceed the history limits.

    The limits apply to each operation separately, by creation time and by the outcome that Kubernetes reports. The
    newest success is always kept, and so is the newest failure unless a success is newer. The Job that the object's
    status names is therefore never pruned. Running Jobs are never returned.
    """
    limits = {JobPhase.SUCCEEDED: successful_limit, JobPhase.FAILED: failed_limit}
    chosen: list[JobView] = []
    seen: dict[tuple[str, JobPhase], int] = {}
    for view in newest_created_first(views):
        if not view.is_finished:
            continue
        index = seen.get((view.op, view.phase), 0)
        seen[view.op, view.phase] = index + 1
        success_is_newer = (view.op, JobPhase.SUCCEEDED) in seen
        always_kept = index == 0 and (view.phase is JobPhase.SUCCEEDED or not success_is_newer)
        if index >= limits[view.phase] and not always_kept:
            chosen.append(view)
    return chosen
