"""An object whose credentials are unknown tests a new key, unless it may have been created with that key."""

from __future__ import annotations

import pytest
from tests.chaos import actions, machine_pool, starting_points
from tests.chaos.checked_environment import ApiFault, CheckedEnvironment
from tests.chaos.cloud import CLUSTER_REF, MACHINE_REF, POOL_REF, ObjectRef, Run
from tests.chaos.fleet import JOB_SECONDS, NODE_SECONDS, PLAIN_VMS, Fleet
from tests.chaos.fleet_events import accounts, apply_with_key, use_wrong_key
from tests.chaos.fleet_faults import is_applying, power_off
from tests.chaos.invariants import SHORTEST_BACKOFF, has_witness
from tests.chaos.simulated_runner import Outcome
from tests.support.environment import TEAM

from captf_controllers.api import ledger_keys, names
from captf_runtime.objects import POD, SECRET
from captf_runtime.testing import faults


def run_jobs(env: CheckedEnvironment, ref: ObjectRef) -> None:
    for _ in range(4):
        env.advance(200)
        env.settle(*ref)
        for job in env.unfinished_jobs(ref):
            env.runner.finish(job)
        env.checked_reconcile(ref)


def assert_destroy_stops(env: CheckedEnvironment, ref: ObjectRef) -> None:
    created = env.state_of(ref).ids
    actions.delete(env, ref)
    run_jobs(env, ref)
    assert created
    assert env.state_of(ref).ids == created


def test_applies_of_the_same_second_start_separate_groups(env: CheckedEnvironment) -> None:
    starting_points.reset(env, starting_points.machine_and_pool_applying)
    apply_with_key(env, MACHINE_REF, actions.HOME_ACCOUNT)
    apply_with_key(env, POOL_REF, actions.OTHER_ACCOUNT)
    env.settle(*POOL_REF)
    assert_destroy_stops(env, MACHINE_REF)


@pytest.mark.parametrize("deleted", ["pod", "Job"])
@pytest.mark.parametrize("outcome", ["succeeded", "failed"])
def test_object_from_an_unread_apply_is_no_witness_for_a_new_key(
    env: CheckedEnvironment, deleted: str, outcome: Outcome
) -> None:
    starting_points.reset(env, starting_points.machine_and_pool_applying)
    actions.finish_job(env, MACHINE_REF, "succeeded")
    env.remove(POD, apply_with_key(env, POOL_REF, actions.OTHER_ACCOUNT, outcome))
    if deleted == "Job":
        env.delete_finished_jobs(POOL_REF)
    run_jobs(env, POOL_REF)
    actions.request_run(env, CLUSTER_REF, "refresh", "1")
    run_jobs(env, CLUSTER_REF)
    assert env.status_and_reason(*CLUSTER_REF, "DriftJobSucceeded") == "False/DriftJobFailed"

    actions.recreate_identity(env, POOL_REF)
    assert_destroy_stops(env, POOL_REF)


def add_pool(fleet: Fleet) -> None:
    """Add a pool without Machines, which therefore has no Ready Node."""
    fleet.env.cloud.modules[POOL_REF] = PLAIN_VMS.machine
    fleet.env.add(*POOL_REF, membershipRefreshIntervalSeconds=300)
    fleet.wait_until_ready(POOL_REF)
    fleet.run(60)


def update_unread(fleet: Fleet, ref: ObjectRef) -> None:
    """Let a TTL delete the Job of the pool's second apply."""
    actions.change_size(fleet.env, ref, 7)
    fleet.short_ttl.add(ref)
    fleet.wait_for("an apply starts", lambda: is_applying(fleet), 200)
    fleet.run(JOB_SECONDS)
    fleet.short_ttl.discard(ref)


def remove_witnessed_values(fleet: Fleet, ref: ObjectRef) -> None:
    """Leave the records that v0.3.0 wrote."""
    patch = {"metadata": {"annotations": {ledger_keys.VERIFIED_VALUES: None}}}
    fleet.env.client.patch(SECRET, names.durable_inputs_secret(*ref), patch, TEAM)


@pytest.mark.parametrize("lose_credentials", [update_unread, remove_witnessed_values])
def test_older_pool_still_rejects_a_wrong_key(module_env: CheckedEnvironment, lose_credentials) -> None:
    fleet = Fleet(module_env, PLAIN_VMS, size=0)
    add_pool(fleet)
    fleet.rotate_key()
    lose_credentials(fleet, POOL_REF)
    fleet.run(700)
    use_wrong_key(fleet)
    fleet.add_machine(joins=False)
    fleet.run(300)
    assert accounts(fleet) == {actions.HOME_ACCOUNT}


def test_dead_machine_is_replaced_after_a_rotation_and_an_unread_update(
    module_env: CheckedEnvironment,
) -> None:
    fleet = Fleet(module_env, PLAIN_VMS, size=1)
    (machine,) = fleet.machines
    add_pool(fleet)
    fleet.rotate_key()
    update_unread(fleet, POOL_REF)
    fleet.run(400)
    fleet.env.cloud.health_checks[machine] = "default"
    actions.delete_by_hand(fleet.env, machine)
    fleet.wait_for("the machine is replaced", lambda: machine in fleet.replaced, 3600)
    fleet.wait_until_destroyed(machine, within=1800)


def test_machine_of_an_old_release_is_a_witness_without_a_ready_node(module_env: CheckedEnvironment) -> None:
    fleet = Fleet(module_env, PLAIN_VMS, size=2)
    alive, dead = fleet.machines
    remove_witnessed_values(fleet, alive)
    fleet.rotate_key()
    fleet.env.cloud.connection_down = True
    actions.delete_by_hand(fleet.env, dead)
    fleet.run(NODE_SECONDS + 1)
    fleet.delete_machine(dead)
    fleet.wait_until_destroyed(dead, within=3600)


@pytest.mark.parametrize("is_read", [True, False])
def test_rejected_record_of_a_first_apply_is_stored_later(env: CheckedEnvironment, is_read: bool) -> None:
    starting_points.reset(env, starting_points.cluster_ready)
    env.add(*MACHINE_REF)
    env.settle(*MACHINE_REF)
    pod = apply_with_key(env, MACHINE_REF, actions.OTHER_ACCOUNT)
    if not is_read:
        env.remove(POD, pod)
    rejection = ApiFault(faults.forbidden("denied"), "patch", "secrets", times=None)
    env.checked_reconcile(MACHINE_REF, fault=rejection)

    run_jobs(env, MACHINE_REF)
    actions.request_run(env, CLUSTER_REF, "refresh", "1")
    for ref in (CLUSTER_REF, MACHINE_REF, CLUSTER_REF):
        run_jobs(env, ref)
    assert env.status_and_reason(*CLUSTER_REF, "DriftJobSucceeded") == "False/DriftJobFailed"


def add_pool_with_a_slow_member(fleet: Fleet) -> None:
    """Add a pool whose only Node becomes Ready between two of its checks."""
    fleet.node_seconds = 200
    fleet.env.cloud.modules[POOL_REF] = PLAIN_VMS.machine
    fleet.env.add(*POOL_REF, machinePoolMachines=True, membershipRefreshIntervalSeconds=150)
    machine_pool.scale(fleet.env, 1)


def test_pool_in_a_wrong_account_is_not_asked_together_with_older_witnesses(
    module_env: CheckedEnvironment,
) -> None:
    """The pool would join the cluster's group before the older machine has contradicted its key."""
    fleet = Fleet(module_env, PLAIN_VMS, size=2)
    machine = fleet.machines[0]
    add_pool_with_a_slow_member(fleet)
    fleet.env.settle(*POOL_REF)
    machine_pool.reconcile_machines(fleet.env, "stateful")
    fleet.env.settle(*POOL_REF)
    apply_with_key(fleet.env, POOL_REF, actions.OTHER_ACCOUNT)
    fleet.env.delete_finished_jobs(POOL_REF)
    fleet.wait_until_pool_is_complete(900)

    power_off(fleet, machine)
    fleet.delete_machine(machine)
    fleet.run(900)
    assert fleet.env.object_of(machine)

    fleet.rotate_key()
    fleet.wait_until_destroyed(machine)


def test_pool_from_an_unread_first_apply_joins_its_cluster_with_a_ready_node(
    module_env: CheckedEnvironment,
) -> None:
    fleet = Fleet(module_env, PLAIN_VMS, size=1)
    (machine,) = fleet.machines
    add_pool_with_a_slow_member(fleet)
    fleet.short_ttl.add(POOL_REF)
    fleet.wait_for("the first apply starts", lambda: is_applying(fleet), 200)
    fleet.rotate_key()
    fleet.run(JOB_SECONDS)
    fleet.short_ttl.discard(POOL_REF)
    fleet.wait_until_pool_is_complete(900)
    fleet.run(400)

    fleet.rotate_key()
    fleet.env.cloud.health_checks[machine] = "default"
    actions.delete_by_hand(fleet.env, machine)
    fleet.wait_until_destroyed(machine, within=2400)


def applies_of(fleet: Fleet, ref: ObjectRef) -> list[Run]:
    return [run for run in fleet.env.cloud.runs.values() if (run.ref, run.op) == (ref, "apply")]


@pytest.mark.parametrize("fails", [False, True])
def test_apply_that_used_a_rejected_key_ends_one_backoff(module_env: CheckedEnvironment, fails: bool) -> None:
    """The only witness is down when the first machine retries, so that machine is created with the key."""
    fleet = Fleet(module_env, PLAIN_VMS, size=1)
    (witness,) = fleet.machines
    use_wrong_key(fleet)
    first = fleet.add_machine(joins=False)
    fleet.wait_for("the key is rejected", lambda: any(run.failed_at for run in applies_of(fleet, first)), 200)
    if fails:
        fleet.failing.add(first)
    fleet.run(35)
    second = fleet.add_machine(joins=False)
    fleet.run(1)
    power_off(fleet, witness)
    fleet.wait_for("the second machine retries", lambda: len(applies_of(fleet, second)) == 2, 200)
    assert applies_of(fleet, first)[-1].succeeded != fails
    assert fleet.env.clock.now() - applies_of(fleet, second)[0].failed_at < SHORTEST_BACKOFF


def test_apply_whose_key_was_already_stored_ends_no_backoff(module_env: CheckedEnvironment) -> None:
    fleet = Fleet(module_env, PLAIN_VMS, size=1)
    first = fleet.add_machine(joins=False)
    fleet.env.settle(*first)
    apply_with_key(fleet.env, first, actions.OTHER_ACCOUNT)
    fleet.run(1)
    second = fleet.add_machine(joins=False)
    fleet.wait_for("the second machine retries", lambda: len(applies_of(fleet, second)) == 2, 200)
    rejected = applies_of(fleet, second)[0]
    assert rejected.verification.rejected
    assert fleet.env.clock.now() - rejected.failed_at >= SHORTEST_BACKOFF
    assert not has_witness(fleet.env, rejected)


def test_object_without_inputs_still_keeps_a_new_pool_out_of_its_group(env: CheckedEnvironment) -> None:
    """The cluster cannot test the wrong key. Its own key must then not count as accepted for the new pool."""
    starting_points.reset(env, starting_points.cluster_ready)
    actions.delete_secrets(env, CLUSTER_REF, "inputs")
    actions.replace_key(env, CLUSTER_REF, actions.OTHER_ACCOUNT)
    actions.create(env, POOL_REF)
    actions.run_normally(env, rounds=6)
    (server,) = env.cloud.tracked(POOL_REF)

    actions.recreate_identity(env, CLUSTER_REF)  # This restores the key that the cluster has accepted.
    actions.delete(env, POOL_REF)
    actions.run_normally(env)
    assert env.state_of(POOL_REF).ids == (server,)
