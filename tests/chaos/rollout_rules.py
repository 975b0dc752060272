"""The promises of "Roll out an edit" in docs/pools.md, checked after every reconcile of a pool with Machines.

The variable `size` stands for every edit. The rules read the value with which each server was created from the cloud.
"""

from __future__ import annotations

from tests.chaos.cloud import POOL_REF, ObjectRef
from tests.chaos.cloud_environment import CloudEnvironment, infrastructure_of
from tests.chaos.invariants import Reconcile, conditions_of

from captf_controllers.api.kinds import MACHINE, MACHINE_POOL, TERRAFORM_MACHINE_POOL_MACHINE
from captf_controllers.capi.node_health import node_name
from captf_runtime.objects import Object, is_deleting, name_of


def check_only_an_edit_adds_an_extra_member(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """A pool grows beyond its replicas only for a rolling update of an edit, and by at most `maxSurge` members.

    It grows by one member until a member with the edit has joined.
    """
    if (replicas := _replicas(env, reconcile)) is None:
        return
    known = {ref.name for ref in env.cloud.health_checks}  # Each member that has had a Machine.
    added = [one for one in env.stored(TERRAFORM_MACHINE_POOL_MACHINE) if name_of(one) not in known]
    members = _live_members(env)
    if added and len(members) + len(added) > replicas:
        spec = (reconcile.before or {})["spec"]
        working = members & env.ready_machines()
        has_joined = any(created_sizes(env, ref) <= {spec["variables"].get("size")} for ref in working)
        limit = spec.get("maxSurge", 1) if has_joined else 1
        assert len(members) + len(added) <= replicas + limit, f"the pool adds {len(added)} to {members}"
        assert any(_is_due(env, reconcile, ref) for ref in members), "a rollout starts without an edit"


def check_removal_keeps_the_capacity(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """A rollout or a scale-in removes a working member only if enough others work."""
    if (replicas := _replicas(env, reconcile)) is None:
        return
    ready = _live_members(env) & env.ready_machines()
    for ref in _removed(env, reconcile):
        if env.node_status(ref) == "True":
            assert len(ready) >= replicas, f"the pool removes {ref.name}, and keeps only {sorted(ready)}"


def check_silence_selects_no_member_with_data(env: CloudEnvironment, reconcile: Reconcile) -> None:
    """Unless a rollout replaces it, a silent member with data disks is removed only by a scale-in to zero."""
    if not _replicas(env, reconcile):
        return
    for ref in _removed(env, reconcile):
        has_data = env.cloud.modules[POOL_REF].has_data and node_name(env.peek(MACHINE, ref.name) or {})
        if has_data and env.node_status(ref) != "True":
            assert _is_due(env, reconcile, ref), (
                f"the pool erases the data of {ref.name} because its Node is down"
            )


ROLLOUT_RULES = [
    check_only_an_edit_adds_an_extra_member,
    check_removal_keeps_the_capacity,
    check_silence_selects_no_member_with_data,
]


def created_sizes(env: CloudEnvironment, ref: ObjectRef) -> set[int | None]:
    """Return the values of `size` with which the servers of a member or pool were created."""
    runs = (env.cloud.existing[name].created_by for name in env.cloud.tracked(ref, "server"))
    return {run.values.size for run in runs if run.values}


def _replicas(env: CloudEnvironment, reconcile: Reconcile) -> int | None:
    """Return the replicas of a live pool with a rollout strategy, or None after any other reconcile."""
    pool = reconcile.before
    if (
        reconcile.ref != POOL_REF
        or pool is None
        or is_deleting(pool)
        or "rolloutStrategy" not in pool["spec"]
    ):
        return None
    owner = env.peek(MACHINE_POOL, POOL_REF.name)
    return owner["spec"]["replicas"] if owner else None


def _live_members(env: CloudEnvironment) -> set[ObjectRef]:
    refs = (infrastructure_of(machine) for machine in env.stored(MACHINE) if not is_deleting(machine))
    return {ref for ref in refs if ref.is_member}


def _removed(env: CloudEnvironment, reconcile: Reconcile) -> list[ObjectRef]:
    """Return the members whose Machine the reconcile has deleted, although no health check asked for that."""
    return [infrastructure_of(one) for one in reconcile.deleted(env, MACHINE) if not _is_unhealthy(one)]


def _is_unhealthy(machine: Object) -> bool:
    return conditions_of(machine).get("OwnerRemediated", {}).get("status") == "False"


def _is_due(env: CloudEnvironment, reconcile: Reconcile, ref: ObjectRef) -> bool:
    """Return whether the user has asked to replace the member. That is unknown, and assumed, if its server is lost."""
    spec = (reconcile.before or {})["spec"]
    is_edited = created_sizes(env, ref) != {spec["variables"].get("size")}
    return spec["rolloutStrategy"] == "RollingUpdate" and is_edited
