"""Sets and removes the block-move annotation, which makes `clusterctl move` wait for an object.

clusterctl lists the objects, pauses the Cluster, and then waits only for the objects that had the annotation in its
list. An object therefore needs the annotation for as long as it could start a Job, and not only while one runs.

An object without a verified Cluster is the exception. clusterctl cannot pause it, so only a Job blocks its move.
"""

from __future__ import annotations

from dataclasses import replace

from captf_controllers import delays
from captf_controllers.api.annotations import BLOCK_MOVE
from captf_controllers.capi.terminating_machines import find_terminating_machine
from captf_controllers.jobs.views import active_job, list_jobs
from captf_controllers.reconcile.scope import Outcome, Scope
from captf_controllers.reconcile.state import record_inputs_hash_while_paused


def block_move(scope: Scope) -> None:
    """Set the annotation in memory if the object can start Jobs until its Cluster is paused."""
    if _runs_until_paused(scope):
        scope.annotate(BLOCK_MOVE, "")


def allow_move(scope: Scope, outcome: Outcome) -> Outcome:
    """Remove the annotation in memory if the object can start no Job, runs none, and has no terminating Machine.

    Return the outcome of the reconcile, with an earlier requeue if only the run lease still blocks a move.
    """
    if outcome.release_events:
        # Another controller's finalizer may keep the object, and no reconcile follows.
        scope.annotate(BLOCK_MOVE, None)
        return outcome
    if _runs_until_paused(scope) or scope.start.created_job or _wait_for_machine(scope):
        return outcome
    if scope.annotation(BLOCK_MOVE) is None or _has_active_job(scope):
        return outcome
    # The run lease also covers the pod of a deleted Job, and a Job that the cache does not show yet.
    if scope.leases.live() is not None:
        return replace(outcome, requeue_after=delays.shortest((outcome.requeue_after, delays.LAG)))
    if scope.preflight.paused and scope.finished.recorded:
        record_inputs_hash_while_paused(scope)
    scope.annotate(BLOCK_MOVE, None)
    return outcome


def _runs_until_paused(scope: Scope) -> bool:
    has_cluster = scope.owners.cluster is not None and scope.owners.gate is None
    return has_cluster and not (scope.preflight.paused or scope.external)


def _has_active_job(scope: Scope) -> bool:
    if scope.finished.recorded:
        # A second list could show the end of a Job whose outcome this reconcile has not recorded.
        return scope.jobs.active is not None or scope.active.uncached is not None
    views = list_jobs(scope.env.cache, scope.namespace, scope.kind.kind, scope.name, uid=scope.uid)
    return active_job(views) is not None


def _wait_for_machine(scope: Scope) -> bool:
    """Block a move while a Machine of a paused object is terminating. Return whether that is the case."""
    is_blocking = scope.annotation(BLOCK_MOVE) is not None
    if scope.external or not scope.preflight.paused:
        return False
    if scope.owners.pausing_cluster is not None and not is_blocking:
        return False  # A move may be deleting the Machines on the source, or a user has overridden the wait.
    machine = find_terminating_machine(scope.env.cache, scope.kind, scope.owners)
    if not machine and is_blocking and not _has_active_job(scope):
        # The cache may show the pause before it shows an earlier deletion.
        machine = find_terminating_machine(scope.client, scope.kind, scope.owners)
    if machine:
        scope.terminating_machine = machine
        scope.annotate(BLOCK_MOVE, "")
    return bool(machine)
