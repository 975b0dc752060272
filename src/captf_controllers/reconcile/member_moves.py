"""Records which members of a pool have an instance that has moved. `pool.moved_members` has the rule.

This phase also runs during a Job and during the pool's deletion, and for a Machine that is terminating. The pool's
ledger lists the moved members too, because a Retain keeps no Machine.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from captf_controllers.api import annotations as keys
from captf_controllers.api.kinds import MACHINE, TERRAFORM_MACHINE_POOL, TERRAFORM_MACHINE_POOL_MACHINE
from captf_controllers.ledger import transitions
from captf_controllers.ledger.data_disks import MembersWithDisks
from captf_controllers.observe.evidence import Evidence, retained_by
from captf_controllers.observe.exemptions import MOVED
from captf_controllers.pool.moved_members import allows_missing, is_member_missed, miss_record
from captf_controllers.reconcile.scope import Scope
from captf_controllers.remediation import update_exemption
from captf_controllers.verification.job_facts import machines_of
from captf_runtime.client.errors import ApiError, NotFound
from captf_runtime.objects import Object, annotations_of, name_of, uid_of


def record_member_moves(scope: Scope) -> None:
    """Update the record of each member whose instance a Job has missed, in the ledger and on its Machine."""
    if scope.kind != TERRAFORM_MACHINE_POOL or scope.paused or _awaits_adoption(scope):
        return
    machines = machines_of(scope.env.cache, scope)
    moved_before = scope.ledger.moved_members
    reports = [job.verification for job in scope.jobs.finished if job.verification]
    records: dict[str, str] = {}
    for name in machines.keys() | moved_before:
        record_for = partial(
            miss_record,
            is_missed=is_member_missed(name, reports),
            observed_since=scope.observed_since,
            now=scope.now,
            has_moved_before=name in moved_before,
        )
        record = record_for(machines.get(name, {}))
        if not record or _is_loss_confirmed(scope, name):
            continue
        if record == MOVED and name not in moved_before:
            # The cached Machine may still have a record that the previous reconcile has removed.
            machines[name] = _read_again(scope, machines[name])
            record = record_for(machines[name])
        if record:
            records[name] = record

    moved = {name for name, record in records.items() if record == MOVED}
    if moved != moved_before:
        scope.record(transitions.members_moved(scope.ledger, moved))
    annotated = {name for name, one in machines.items() if keys.INSTANCE_MISSED in annotations_of(one)}
    affected = [name for name in machines if name in records or name in annotated]
    if not affected:
        return
    with_disks = MembersWithDisks.of(scope.ledger)
    for name in affected:
        # The next reconcile retries, and the condition RequestRejected reports a lasting error.
        with suppress(ApiError):
            _annotate(scope, machines[name], records.get(name), has_disks=name in with_disks)


def _awaits_adoption(evidence: Evidence) -> bool:
    """Return whether the ledger is in Secrets that an earlier object has retained. Only an adoption changes those."""
    durable = evidence.ledger.durable
    return durable is not None and bool(retained_by([durable.secret]))


def _is_loss_confirmed(scope: Scope, member: str) -> bool:
    with suppress(NotFound):
        return allows_missing(scope.env.cache.get(TERRAFORM_MACHINE_POOL_MACHINE, member, scope.namespace))
    return False


def _read_again(scope: Scope, machine: Object) -> Object:
    """Return the Machine from the API server, or the cached one if it no longer exists."""
    with suppress(NotFound):
        return scope.client.get(MACHINE, name_of(machine), scope.namespace)
    return machine


def _annotate(scope: Scope, machine: Object, record: str | None, *, has_disks: bool) -> None:
    if record != annotations_of(machine).get(keys.INSTANCE_MISSED):
        # A conflict would lose the Job's result, so the patch has no resourceVersion.
        patch = {"metadata": {"uid": uid_of(machine), "annotations": {keys.INSTANCE_MISSED: record}}}
        machine = scope.client.patch(MACHINE, name_of(machine), patch, scope.namespace)
    update_exemption(scope.client, machine, has_disks=has_disks)
