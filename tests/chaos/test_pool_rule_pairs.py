"""Two safety rules of a pool still hold when both apply at the same time.

The checks in `invariants.py` and `rollout_rules.py` run after every reconcile of a `Fleet`. That simulation has no
member whose creation got no response, so those tests use a `CloudPool`.
"""

from __future__ import annotations

import pytest
from tests.chaos import actions, machine_pool
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import CLUSTER_REF, POOL_REF, ObjectRef
from tests.chaos.fleet import JOB_SECONDS, PLAIN_VMS, WITH_DATA, Fleet
from tests.chaos.fleet_events import BACKOFF_SECONDS, Event, check, rolling_pool, use_wrong_key
from tests.chaos.fleet_faults import delete_digest, power_off, power_on, restore_management_cluster
from tests.chaos.hidden_vms import end_move, lose_node_of_moved_member
from tests.chaos.moves import move_cluster
from tests.chaos.rollout_rules import created_sizes
from tests.support.environment import TEAM, Harness
from tests.support.pool_cloud import CloudPool
from tests.support.pool_edits import DATA_DISKS, NEW_OS, SILENT, confirm, start
from tests.support.pool_machines import NAME

from captf_controllers.api.kinds import MACHINE_POOL

NEW_SIZE = 2


def finish_rollout(fleet: Fleet) -> None:
    fleet.wait_for(
        "the edit has reached all members",
        lambda: created_sizes(fleet.env, POOL_REF) == {NEW_SIZE},
        within=2 * BACKOFF_SECONDS,
    )
    fleet.wait_until_pool_is_complete()


def miss_silent_member(fleet: Fleet, ref: ObjectRef) -> None:
    """Stop a member's server, and let the checks of the next ten minutes miss it."""
    power_off(fleet, ref)
    actions.respond_not_found(fleet.env, ref, 600, "server")
    check(fleet, ref)


def test_rollout_erases_no_member_with_data_disks_that_is_not_found(module_env: CheckedEnvironment) -> None:
    fleet = rolling_pool(module_env, WITH_DATA)
    members = fleet.members
    resources = module_env.cloud.tracked(members[0])
    miss_silent_member(fleet, members[0])
    actions.change_size(module_env, POOL_REF, NEW_SIZE)
    fleet.run(500)
    assert (members[0] in fleet.members, module_env.cloud.tracked(members[0])) == (True, resources)
    power_on(fleet, members[0])
    finish_rollout(fleet)


def test_dead_member_is_replaced_during_a_rollout(module_env: CheckedEnvironment) -> None:
    fleet = rolling_pool(module_env, PLAIN_VMS)
    dead = fleet.members[0]
    actions.change_size(module_env, POOL_REF, NEW_SIZE)
    fleet.run(JOB_SECONDS + 5)
    actions.delete_by_hand(module_env, dead, "server")
    finish_rollout(fleet)


def test_dropped_digest_stops_a_rollout_before_it_removes_a_member(module_env: CheckedEnvironment) -> None:
    fleet = rolling_pool(module_env, WITH_DATA)
    members = fleet.members
    actions.change_size(module_env, POOL_REF, NEW_SIZE)
    fleet.run(5)
    delete_digest(fleet, POOL_REF)
    fleet.run(400)
    assert {*members} <= {*fleet.members}
    fleet.without_digest.clear()
    finish_rollout(fleet)


def test_missed_member_keeps_its_node_if_the_manifest_is_replaced(module_env: CheckedEnvironment) -> None:
    fleet = Fleet(module_env, PLAIN_VMS, size=0, members=2)
    members, published = fleet.members, module_env.get(*POOL_REF)["spec"]["providerIDList"]
    module_env.client.patch(MACHINE_POOL, POOL_REF.name, {"spec": {"providerIDList": published}}, TEAM)
    miss_silent_member(fleet, members[0])
    assert actions.replace_with_manifest(module_env, POOL_REF)
    fleet.run(60)
    assert (fleet.members, module_env.get(*POOL_REF)["spec"]["providerIDList"]) == (members, published)


def scale_to_zero(fleet: Fleet, ref: ObjectRef) -> None:
    machine_pool.scale(fleet.env, 0)


def request_remediation(fleet: Fleet, ref: ObjectRef) -> None:
    actions.request_remediation(fleet.env, ref)


def move_and_delete_machine(fleet: Fleet, ref: ObjectRef) -> None:
    assert move_cluster(fleet.env, CLUSTER_REF)
    fleet.run(BACKOFF_SECONDS)
    fleet.delete_machine(ref)


def delete_machine_with_wrong_key(fleet: Fleet, ref: ObjectRef) -> None:
    use_wrong_key(fleet)
    fleet.delete_machine(ref)
    fleet.run(BACKOFF_SECONDS)
    fleet.rotate_key()


def delete_machine_and_restore(fleet: Fleet, ref: ObjectRef) -> None:
    fleet.delete_machine(ref)
    fleet.run(100)
    restore_management_cluster(fleet, ref)
    fleet.run(BACKOFF_SECONDS)
    fleet.delete_machine(ref)  # The restored Machine is not terminating.


@pytest.mark.parametrize(
    "event",
    [
        scale_to_zero,
        request_remediation,
        move_and_delete_machine,
        delete_machine_with_wrong_key,
        delete_machine_and_restore,
    ],
)
def test_each_removal_of_a_moved_member_waits_for_allow_missing(
    module_env: CheckedEnvironment, event: Event
) -> None:
    fleet = Fleet(module_env, WITH_DATA, size=0, members=2)
    resources = module_env.cloud.tracked(fleet.members[0])
    ref = lose_node_of_moved_member(fleet)
    event(fleet, ref)
    fleet.run(2 * BACKOFF_SECONDS)
    assert ref not in fleet.members
    assert module_env.cloud.tracked(ref) == resources

    end_move(fleet, ref, "allow-missing", ref)
    fleet.wait_until_destroyed(ref, within=3 * BACKOFF_SECONDS)
    fleet.wait_until_pool_is_complete(within=BACKOFF_SECONDS)


@pytest.mark.parametrize("deleted", ["Machine", "pool"])
def test_single_miss_before_a_long_drain_needs_no_person(
    module_env: CheckedEnvironment, deleted: str
) -> None:
    fleet = Fleet(module_env, PLAIN_VMS, size=0, members=2)
    ref = fleet.members[0]
    actions.respond_not_found(module_env, ref, 30, "server")
    check(fleet, ref)
    fleet.delete_machine(ref, drain_seconds=1500)
    if deleted == "pool":
        actions.delete(module_env, POOL_REF)
    fleet.wait_until_destroyed(POOL_REF if deleted == "pool" else ref, within=1500 + BACKOFF_SECONDS)


def roll_out_without_response(pool: CloudPool) -> str:
    """Start a rollout, and return its extra member, whose creation gets no response."""
    pool.full_zones = {"a"}
    pool.loses_responses = True
    pool.edit(**NEW_OS)
    pool.run(6)
    pool.full_zones = set()
    pool.loses_responses = False
    (held,) = pool.failing()
    return held


def test_creation_without_a_response_stops_a_rollout_that_has_a_silent_member(harness: Harness) -> None:
    pool = start(harness, **DATA_DISKS)
    old = set(pool.servers)
    held = roll_out_without_response(pool)
    pool.set_conditions(min(old), NodeReady=SILENT)
    pool.run(6, seconds=600)
    assert (pool.servers.keys(), pool.terminating()) == (old, [])

    confirm(pool, held, pool.condition()[1])
    pool.run(20, seconds=61)
    assert {*pool.destroyed} == old


def test_undone_edit_keeps_the_hold_of_the_extra_member(harness: Harness) -> None:
    pool = start(harness, **DATA_DISKS)
    old = set(pool.servers)
    held = roll_out_without_response(pool)
    pool.edit(variables={"os": None})
    pool.run(8, seconds=61)
    confirm(pool, held, pool.condition()[1])
    pool.run_until_ready()
    assert (pool.servers.keys(), pool.destroyed) == (old, [])


def test_runner_of_another_release_counts_as_no_failure_of_a_member(harness: Harness) -> None:
    pool = CloudPool(harness)
    pool.start(1, "ab")
    pool.run_until_ready(seconds=1)
    pool.change(replicas=2)
    pool.settle()
    pool.create_machines()
    members = pool.members().keys()
    for _ in range(4):
        harness.advance(1)
        job = harness.running_job(NAME)
        harness.finish_job(job, "failed", steps=("flags",), tail="unknown flag --manager-version")
        pool.settle()
        assert (pool.members().keys(), pool.failing(), pool.terminating()) == (members, [], [])
        harness.advance(BACKOFF_SECONDS)
        pool.settle()
    assert pool.condition("ApplyJobSucceeded")[0] == "False/RunnerMismatch"
