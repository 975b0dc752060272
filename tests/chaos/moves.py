"""`clusterctl move` as an event of the simulation. The target replaces the source in the same API server."""

from __future__ import annotations

from collections.abc import Callable

from tests.chaos import actions, move_rules
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import CLUSTER_REF, ObjectRef
from tests.chaos.cloud_environment import ref_of
from tests.chaos.invariants import conditions_of
from tests.support import cluster_backup
from tests.support.environment import TEAM
from tests.support.mover import TIMEOUT_SECONDS, Mover

from captf_controllers.api import annotations as keys
from captf_controllers.api import labels
from captf_runtime.client.errors import NotFound
from captf_runtime.objects import NAMESPACE, SECRET, annotations_of, is_deleting, name_of, uid_of

_POLL_SECONDS = 75
Event = Callable[[CheckedEnvironment, ObjectRef], object]


def move_cluster(env: CheckedEnvironment, ref: ObjectRef, before_pause: Event | None = None) -> bool:
    """Move the Cluster as docs/move.md says, and return whether it has moved. A failed move is unpaused.

    Args:
        before_pause: an event for `ref` between clusterctl's list and its pause, which the manager reconciles.
    """
    if env.namespace_is_terminating():
        return False
    if env.peek(SECRET, "variables") is not None:
        env.client.patch(SECRET, "variables", {"metadata": {"labels": {labels.MOVE: ""}}}, TEAM)
    _let_time_pass(env, 60)  # The page asks for this wait after a pause.
    mover = Mover(env)
    # Most simulated machines have no Node, for which the real clusterctl would not start.
    if not mover.can_start(needs_nodes=False) or not _is_prepared(env, mover):
        return False
    if before_pause is not None:
        before_pause(env, ref)
        _reconcile_all(env)
    mover.pause()
    try:
        items = mover.read() if _wait_until_unblocked(env, mover) else []
    except NotFound:
        items = []
    if not items:
        actions.pause_cluster(env, CLUSTER_REF, False)
        return False
    _check_nothing_is_in_progress(env)

    cluster_backup.lose_namespace(env)
    env.create(NAMESPACE, {"metadata": {"name": TEAM}})
    mover.create(env, items)
    env.restart_manager()
    env.events.events.clear()
    env.cloud.retry_requests = dict.fromkeys(env.cloud.retry_requests, False)
    _reconcile_all(env)
    mover.unpause(env)
    return True


def _existing(env: CheckedEnvironment) -> list[ObjectRef]:
    return [ref for ref in env.cloud.modules if env.object_of(ref) is not None]


def _is_prepared(env: CheckedEnvironment, mover: Mover) -> bool:
    """Return whether every object is Ready or terminating, and is part of the move."""
    listed = {uid_of(item.obj) for item in mover.listed}
    objects = [env.get(*ref) for ref in _existing(env)]
    return CLUSTER_REF in _existing(env) and all(
        uid_of(obj) in listed
        and (is_deleting(obj) or conditions_of(obj).get("Ready", {}).get("status") == "True")
        for obj in objects
    )


def _reconcile_all(env: CheckedEnvironment) -> None:
    for ref in _existing(env) * 2:
        env.checked_reconcile(ref)


def _let_time_pass(env: CheckedEnvironment, seconds: float) -> None:
    actions.advance_time(env, CLUSTER_REF, seconds)
    _reconcile_all(env)


def _wait_until_unblocked(env: CheckedEnvironment, mover: Mover) -> bool:
    _reconcile_all(env)
    for _ in range(TIMEOUT_SECONDS // _POLL_SECONDS):
        if not mover.blocking():
            return True
        for job in env.unfinished_jobs():
            env.runner.finish(job)
        _let_time_pass(env, _POLL_SECONDS)
    return not mover.blocking()


def _check_nothing_is_in_progress(env: CheckedEnvironment) -> None:
    running = [
        name_of(one) for one in (*env.active_jobs(), *env.running_pods()) if env.has_finalizer(ref_of(one))
    ]
    assert not running, f"the move copies the objects while {running} run"
    for ref in _existing(env):
        if keys.MANAGED_BY not in annotations_of(env.get(*ref)):
            machines = move_rules.terminating_machines(env, ref)
            assert not machines, f"the move cancels the deletion of {machines}"
