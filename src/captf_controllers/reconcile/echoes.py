"""Avoids the reconcile that a machine's own writes cause at the start and at the end of a periodic check.

That reconcile would change nothing. Any change by another writer, also one that the response to a write contains,
still causes a reconcile.
"""

from __future__ import annotations

from captf_controllers.api.definitions import to_object
from captf_controllers.api.kinds import CLUSTER
from captf_controllers.cache.reads import ReadSet, versions_of
from captf_controllers.reconcile.next_job import PERIODIC, UP_TO_DATE
from captf_controllers.reconcile.scope import Scope
from captf_controllers.reconcile.writes import content_of
from captf_runtime.objects import JOB, POD


def reads_after_check(scope: Scope) -> ReadSet | None:
    """Return what the next reconcile would read if only this one's writes had happened.

    Return None unless this reconcile only started or recorded a routine check, and all of its requests succeeded.
    """
    stored, reads, written = scope.write.stored, scope.client.reads, scope.client.written
    if stored is None or not _only_handled_check(scope) or reads.untracked != len(written):
        return None
    if content_of(stored) != content_of({**scope.obj, "status": to_object(scope.status)}):
        return None
    expected = ReadSet()
    for read, versions in reads.results.items():
        if read.live and read.kind in (POD, CLUSTER):
            continue  # Only the result of the Job and the check for a pause before its start need these.
        if (read.kind, read.name) == (scope.kind, scope.name):
            expected.add(read, versions_of([stored]))
        elif read.kind == JOB:
            jobs = dict(versions) | {name: version for kind, name, version in written if kind == JOB}
            expected.add(read, frozenset((name, version) for name, version in jobs.items() if version))
        else:
            was_deleted = (read.kind, read.name, "") in written
            expected.add(read, frozenset() if was_deleted else versions)
    return expected


def _only_handled_check(scope: Scope) -> bool:
    decision, state = scope.normal.decision, scope.state_check
    if decision is None or scope.mutable or scope.must_retry or state.new_serial or state.repair_deferred:
        return False
    if scope.start.created_job:
        return decision.reason in PERIODIC and not scope.finished.to_mark
    return decision.reason == UP_TO_DATE and scope.records_routine_check
