"""The promises of docs/move.md about the block-move annotation. Each check raises AssertionError after a reconcile."""

from __future__ import annotations

from tests.chaos.cloud import CLUSTER_REF, POOL_REF, ObjectRef
from tests.chaos.cloud_environment import CloudEnvironment, infrastructure_of, ref_of
from tests.chaos.invariants import Reconcile

from captf_controllers import delays
from captf_controllers.api import annotations as keys
from captf_controllers.api import names
from captf_controllers.api.kinds import CLUSTER, MACHINE
from captf_runtime.objects import LEASE, Object, annotations_of, is_deleting, name_of


def blocks_move(obj: Object | None) -> bool:
    return obj is not None and keys.BLOCK_MOVE in annotations_of(obj)


def running_pods(env: CloudEnvironment, ref: ObjectRef) -> list[str]:
    return [name_of(pod) for pod in env.running_pods() if ref_of(pod) == ref]


def terminating_machines(env: CloudEnvironment, ref: ObjectRef) -> list[str]:
    """Return the object's Machines whose deletion a move would cancel, unless their Cluster is deleted too."""
    cluster = env.peek(CLUSTER, CLUSTER_REF.name)
    if cluster is None or is_deleting(cluster):
        return []
    return [
        name_of(machine)
        for machine in filter(is_deleting, env.stored(MACHINE))
        if ref
        in (CLUSTER_REF, POOL_REF if infrastructure_of(machine).is_member else infrastructure_of(machine))
    ]


def _is_external(obj: Object) -> bool:
    return keys.MANAGED_BY in annotations_of(obj)


def _runs_until_paused(env: CloudEnvironment, obj: Object) -> bool:
    return env.has_owner(obj) and not env.is_paused(obj) and not _is_external(obj)


def check_object_that_can_start_a_job_blocks_a_move(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """`waitReadyForMove` waits only for the objects that had the annotation before the pause."""
    obj = reconcile.settled
    if obj is not None and not reconcile.error and _runs_until_paused(env, obj):
        assert blocks_move(obj), "an object that can start a Job does not block a move"


def check_move_waits_for_jobs(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """An object blocks a move from before the creation of a Job until the end of its pod."""
    if not reconcile.has_finalizer or blocks_move(reconcile.after):
        return
    assert not reconcile.new_runs, f"{reconcile.new_runs[0].name} starts without blocking a move"
    if blocks_move(reconcile.before):
        jobs = [name_of(job) for job in env.active_jobs(reconcile.ref)]
        assert not jobs, f"a move may start while Job {jobs[0]} runs"
        pods = running_pods(env, reconcile.ref)
        assert not pods, f"a move may start while pod {pods[0]} runs"


def check_move_waits_for_terminating_machines(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """`createTargetObject` would turn a terminating Machine into a live one."""
    obj = reconcile.after
    if obj is None or not reconcile.has_finalizer or not blocks_move(reconcile.before) or blocks_move(obj):
        return
    if env.has_owner(obj) and not _is_external(obj) and not reconcile.stale:
        machines = terminating_machines(env, reconcile.ref)
        assert not machines, f"a move may cancel the deletion of Machine {machines[0]}"


def check_idle_object_allows_a_move(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """An object without a Job allows a move if it is paused, is externally managed, or has no Cluster to pause it."""
    if reconcile.released:
        assert not blocks_move(reconcile.after), "a released object blocks a move for good"
    obj, ref = reconcile.settled, reconcile.ref
    if obj is None or reconcile.error or _runs_until_paused(env, obj):
        return
    has_lease = env.peek(LEASE, names.run_lease(ref.suffix)) is not None
    polls_lease = reconcile.requeue == delays.LAG or (has_lease and 0 < reconcile.requeue < delays.LAG)
    if polls_lease or (_is_external(obj) and is_deleting(obj)):
        return  # A run lease may outlast its Job. The finalizer of such an object is removed as soon as it is free.
    waits_for_machine = env.has_owner(obj) and not _is_external(obj) and terminating_machines(env, ref)
    if not (waits_for_machine or env.unfinished_jobs(ref) or running_pods(env, ref)):
        assert not blocks_move(obj), "an object without a Job blocks a move for good"


MOVE_RULES = [
    check_object_that_can_start_a_job_blocks_a_move,
    check_move_waits_for_jobs,
    check_move_waits_for_terminating_machines,
    check_idle_object_allows_a_move,
]
