"""Faults of VMs, hosts, the registry and the management cluster cost no VM when they overlap.

Most faults last until the end of a random sequence, and hit one of few machines or pool members. The checks in
`invariants.py` run after every reconcile. Once the faults have ended, the cluster must recover. Only the
questions in `questions.py` may need a person.
"""

from __future__ import annotations

import pytest
from tests.chaos import actions
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import POOL_REF, ObjectRef
from tests.chaos.fleet import (
    JOB_SECONDS,
    PLAIN_VMS,
    WITH_NETWORK,
    Fleet,
    Shape,
)
from tests.chaos.fleet_events import (
    BACKOFF_SECONDS,
    check,
    delete_cluster,
    fail_next_job,
    play,
    scale_up,
)
from tests.chaos.fleet_faults import (
    FAULTS,
    check_with_another_module,
    delete_digest,
    end_faults,
    is_applying,
    power_off,
    push_tag_again,
    resize_pool,
    restore_management_cluster,
)
from tests.chaos.host_events import (
    OUTLIVE_SECONDS,
    servers,
)
from tests.chaos.profile import chaos_profile


def migrate_and_power_off(fleet: Fleet, ref: ObjectRef) -> None:
    """Move a member's server to another host until the faults end. Stop it after its Node has outlived the loss."""
    env, cloud = fleet.env, fleet.env.cloud

    def is_down() -> bool:
        return ref not in fleet.members or env.node_status(ref) != "True"

    cloud.migrated.update(servers(fleet, ref))
    earlier = {*cloud.runs}
    check(fleet, ref)
    checks = (run for uid, run in cloud.runs.items() if uid not in earlier and run.op == "refresh")
    # A check that finds nothing with a new key does not count.
    is_missed = any(run.ref == POOL_REF and run.ended_at and run.found_ids for run in checks)
    if is_missed and not fleet.run(OUTLIVE_SECONDS + JOB_SECONDS, until=is_down):
        power_off(fleet, ref)


def migrate_and_delete_machine(fleet: Fleet, ref: ObjectRef) -> None:
    migrate_and_power_off(fleet, ref)
    if ref in fleet.members:
        fleet.delete_machine(ref)


@pytest.mark.parametrize("seed", range(chaos_profile(4).max_examples))
def test_random_faults_cost_no_machine(module_env: CheckedEnvironment, shape: Shape, seed: int) -> None:
    fleet = Fleet(module_env, shape, size=1)
    play(fleet, [*FAULTS, scale_up], seed)
    end_faults(fleet)
    delete_cluster(fleet, within=3 * BACKOFF_SECONDS)


@pytest.mark.parametrize("seed", range(chaos_profile(4).max_examples))
def test_random_faults_cost_no_pool_member(module_env: CheckedEnvironment, shape: Shape, seed: int) -> None:
    fleet = Fleet(module_env, shape, size=0, members=2)
    play(fleet, [*FAULTS, *[resize_pool, migrate_and_power_off] * 3, migrate_and_delete_machine], seed)
    end_faults(fleet)
    fleet.wait_until_pool_is_complete(within=3 * BACKOFF_SECONDS)
    actions.delete(module_env, POOL_REF)
    delete_cluster(fleet, within=3 * BACKOFF_SECONDS)


# Reduced sequences that the search has found


def test_deleted_pool_keeps_its_nodes_for_the_drain_after_a_fallback(module_env: CheckedEnvironment) -> None:
    fleet = Fleet(module_env, PLAIN_VMS, size=0, members=2)
    check_with_another_module(fleet, POOL_REF)
    actions.delete(module_env, POOL_REF)
    fleet.wait_until_destroyed(POOL_REF)


def test_deleted_machine_is_not_reported_as_terminated_after_a_fallback(
    module_env: CheckedEnvironment,
) -> None:
    fleet = Fleet(module_env, WITH_NETWORK, size=1)
    (ref,) = fleet.machines
    check_with_another_module(fleet, ref)
    fleet.delete_machine(ref)
    fleet.wait_until_destroyed(ref)


def test_member_that_was_missed_before_a_restore_is_replaced(module_env: CheckedEnvironment) -> None:
    fleet = Fleet(module_env, PLAIN_VMS, size=0, members=2)
    ref = fleet.members[0]
    # The provider ID then stays in the pool's list, so that its Node is not deleted.
    delete_digest(fleet, ref)
    actions.delete_by_hand(module_env, ref, "server")
    fleet.wait_for("a check misses the server", lambda: ref in module_env.cloud.misses, 600)
    restore_management_cluster(fleet, ref)
    fleet.wait_for("the member is removed", lambda: ref not in fleet.members or is_applying(fleet), 900)
    fleet.without_digest.clear()  # An apply never falls back to the tag.
    fleet.wait_until_pool_is_complete(within=900)


def test_failed_apply_does_not_remove_a_missed_member(module_env: CheckedEnvironment) -> None:
    fleet = Fleet(module_env, PLAIN_VMS, size=0, members=2)
    cloud = module_env.cloud
    ref = fleet.members[0]
    resources = cloud.tracked(ref)
    cloud.offline.update(resources)
    fleet.wait_for("a check misses the server", lambda: ref in cloud.misses, 600)
    delete_digest(fleet, ref)
    push_tag_again(fleet, ref)
    fail_next_job(fleet, ref)  # The second check fails, so the miss stays unconfirmed.
    resize_pool(fleet, ref)
    fleet.wait_for("an apply starts", lambda: is_applying(fleet), 900)
    cloud.offline.clear()
    fleet.wait_for("the apply fails to pull its image", lambda: not is_applying(fleet), 900)
    end_faults(fleet)
    fleet.wait_until_pool_is_complete(within=3 * BACKOFF_SECONDS)
    assert cloud.tracked(ref) == resources
