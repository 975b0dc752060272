"""An apply with an untested key creates nothing, and any object with resources can test a key."""

from __future__ import annotations

import pytest
from tests.chaos import actions, machine_pool, starting_points
from tests.chaos.checked_environment import ApiFault, CheckedEnvironment
from tests.chaos.cloud import CLUSTER_REF, MACHINE_REF, POOL_REF, ObjectRef, Run
from tests.chaos.fleet import JOB_SECONDS, NODE_SECONDS, PLAIN_VMS, Fleet
from tests.chaos.fleet_events import accounts, apply_with_key, check, use_wrong_key
from tests.chaos.fleet_faults import is_applying, power_off
from tests.chaos.host_events import OUTLIVE_SECONDS
from tests.chaos.invariants import SHORTEST_BACKOFF, conditions_of, has_passed_test
from tests.chaos.simulated_runner import Outcome
from tests.support.environment import OPERATOR, TEAM

from captf_controllers.api import ledger_keys, names
from captf_controllers.api.annotations import REFRESH_REQUESTED_AT
from captf_controllers.runner.protocol.verification import StopCause
from captf_runtime.objects import POD, SECRET, annotations_of
from captf_runtime.testing import faults


def run_jobs(env: CheckedEnvironment, ref: ObjectRef) -> None:
    for _ in range(4):
        env.advance(200)
        env.settle(*ref)
        for job in env.unfinished_jobs(ref):
            env.runner.finish(job)
        env.checked_reconcile(ref)


def test_keys_that_change_before_the_pods_of_two_applies_start_are_untested(env: CheckedEnvironment) -> None:
    starting_points.reset(env, starting_points.machine_and_pool_applying)
    apply_with_key(env, MACHINE_REF, actions.HOME_ACCOUNT)
    apply_with_key(env, POOL_REF, actions.OTHER_ACCOUNT)
    for ref in (MACHINE_REF, POOL_REF):
        assert (env.last_stop(ref), env.cloud.tracked(ref)) == (StopCause.CREDENTIALS, [])


@pytest.mark.parametrize("deleted", ["pod", "Job"])
@pytest.mark.parametrize("outcome", ["succeeded", "failed"])
def test_wrong_key_stays_untested_if_the_result_of_its_apply_is_lost(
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
    assert not env.cloud.tracked(POOL_REF)

    actions.recreate_identity(env, POOL_REF)
    run_jobs(env, POOL_REF)
    assert env.cloud.tracked(POOL_REF)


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


def remove_verified_values(fleet: Fleet, ref: ObjectRef) -> None:
    """Leave the records that v0.3.0 wrote."""
    patch = {"metadata": {"annotations": {ledger_keys.VERIFIED_VALUES: None}}}
    fleet.env.client.patch(SECRET, names.durable_inputs_secret(*ref), patch, TEAM)


@pytest.mark.parametrize("lose_credentials", [update_unread, remove_verified_values])
def test_older_pool_still_keeps_a_wrong_key_untested(
    module_env: CheckedEnvironment, lose_credentials
) -> None:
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


def test_machine_of_an_old_release_tests_a_key_without_a_ready_node(module_env: CheckedEnvironment) -> None:
    fleet = Fleet(module_env, PLAIN_VMS, size=2)
    alive, dead = fleet.machines
    remove_verified_values(fleet, alive)
    fleet.rotate_key()
    fleet.env.cloud.connection_down = True
    actions.delete_by_hand(fleet.env, dead)
    fleet.run(NODE_SECONDS + 1)
    fleet.delete_machine(dead)
    fleet.wait_until_destroyed(dead, within=3600)


@pytest.mark.parametrize("is_read", [True, False])
def test_wrong_key_stays_untested_if_its_record_is_rejected(env: CheckedEnvironment, is_read: bool) -> None:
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
    assert not env.cloud.tracked(MACHINE_REF)


def add_pool_with_a_slow_member(fleet: Fleet) -> None:
    """Add a pool whose only Node becomes Ready between two of its checks."""
    fleet.node_seconds = 200
    fleet.env.cloud.modules[POOL_REF] = PLAIN_VMS.machine
    fleet.env.add(*POOL_REF, machinePoolMachines=True, membershipRefreshIntervalSeconds=150)
    machine_pool.scale(fleet.env, 1)


def test_unread_first_apply_of_a_pool_with_a_wrong_key_costs_no_machine(
    module_env: CheckedEnvironment,
) -> None:
    fleet = Fleet(module_env, PLAIN_VMS, size=2)
    machine = fleet.machines[0]
    add_pool_with_a_slow_member(fleet)
    fleet.env.settle(*POOL_REF)
    machine_pool.reconcile_machines(fleet.env, "stateful")
    fleet.env.settle(*POOL_REF)
    apply_with_key(fleet.env, POOL_REF, actions.OTHER_ACCOUNT)
    fleet.env.delete_finished_jobs(POOL_REF)

    power_off(fleet, machine)
    fleet.delete_machine(machine)
    fleet.run(900)
    assert (bool(fleet.env.object_of(machine)), accounts(fleet)) == (True, {actions.HOME_ACCOUNT})

    fleet.rotate_key()
    fleet.wait_until_pool_is_complete(900)
    fleet.wait_until_destroyed(machine)


def test_pool_from_an_unread_first_apply_tests_a_later_key(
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


@pytest.mark.parametrize("is_wrong", [False, True])
def test_only_a_successful_test_ends_the_backoff(module_env: CheckedEnvironment, is_wrong: bool) -> None:
    fleet = Fleet(module_env, PLAIN_VMS, size=1)
    new = fleet.add_machine(joins=False)
    fleet.env.settle(*new)
    apply_with_key(fleet.env, new, actions.OTHER_ACCOUNT if is_wrong else actions.HOME_ACCOUNT)
    fleet.run(SHORTEST_BACKOFF.total_seconds())
    assert fleet.is_ready(new) != is_wrong
    assert has_passed_test(fleet.env, applies_of(fleet, new)[0]) != is_wrong
    assert len(applies_of(fleet, new)) == 2, "the new key ends one backoff, and only a test could end another"


def test_object_without_inputs_still_keeps_a_wrong_key_untested(env: CheckedEnvironment) -> None:
    """The cluster cannot test the key, but it has resources to find."""
    starting_points.reset(env, starting_points.cluster_ready)
    actions.delete_secrets(env, CLUSTER_REF, "inputs")
    actions.replace_key(env, CLUSTER_REF, actions.OTHER_ACCOUNT)
    actions.create(env, POOL_REF)
    actions.run_normally(env, rounds=6)
    assert not env.cloud.tracked(POOL_REF)

    actions.recreate_identity(env, CLUSTER_REF)  # This restores the tested key.
    actions.run_normally(env)
    assert env.cloud.tracked(POOL_REF)


def test_vm_that_migrates_after_a_rotation_is_kept_while_three_other_checks_fail(
    module_env: CheckedEnvironment,
) -> None:
    fleet, cloud = Fleet(module_env, PLAIN_VMS, size=6), module_env.cloud
    *earlier, last = fleet.machines[:5]
    for ref in earlier:
        cloud.migrated.update(cloud.tracked(ref))
    check(fleet, *earlier)
    fleet.rotate_key()
    cloud.migrated.update(cloud.tracked(last))
    check(fleet, last)
    fleet.run(OUTLIVE_SECONDS + 3 * JOB_SECONDS)

    power_off(fleet, last)
    fleet.delete_machine(last)
    assert not fleet.run(900, until=lambda: last not in fleet.refs)


def test_wrong_key_causes_one_request_for_each_machine(module_env: CheckedEnvironment) -> None:
    fleet = Fleet(module_env, PLAIN_VMS, size=6)
    first, *others = fleet.machines

    def requests() -> list[str | None]:
        return [annotations_of(module_env.get(*ref)).get(REFRESH_REQUESTED_AT) for ref in others]

    use_wrong_key(fleet)
    check(fleet, first)
    assert len([*filter(None, requests())]) == 3
    fleet.wait_for("each machine is asked", lambda: all(requests()), 200)
    asked = requests()
    fleet.run(400)
    assert requests() == asked


def test_plan_of_a_new_identity_is_reported_while_a_due_check_cannot_start(
    module_env: CheckedEnvironment,
) -> None:
    env, fleet = module_env, Fleet(module_env, PLAIN_VMS, size=0)
    add_pool(fleet)
    actions.delete_by_hand(env, POOL_REF, "server")
    check(fleet, POOL_REF)
    env.add_identity("new")
    key = {"stringData": {"TOKEN": f"{actions.OTHER_ACCOUNT}:new"}}
    env.client.patch(SECRET, "new-credentials", key, OPERATOR)
    env.patch(*POOL_REF, {"spec": {"identityRef": {"name": "new"}}})
    env.cloud.proposed.add((POOL_REF, "identity", names.credential_mirror("new")))
    actions.delete_credentials(env, POOL_REF)
    fleet.run(700)

    assert env.status_and_reason(*POOL_REF, "InputsApplied") == "False/AwaitingApproval"
    message = conditions_of(env.get(*POOL_REF))["ApplyJobSucceeded"]["message"]
    assert "another cloud account" in message
    assert "captf plan approve" in message
