"""A pool member that runs although a check has missed it keeps its VM and its Node."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import pytest
from tests.chaos import actions, machine_pool, simulated_module
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import POOL_REF, ObjectRef, address_of
from tests.chaos.fleet import CONFIRM_SECONDS, JOB_SECONDS, NODE_SECONDS, PLAIN_VMS, WITH_DATA, Fleet
from tests.chaos.fleet_events import BACKOFF_SECONDS, Event, check, fail_next_job, reboot_host, rotate_key
from tests.chaos.fleet_faults import (
    delete_digest,
    deny_twice,
    is_applying,
    power_off,
    power_on,
    restore_management_cluster,
)
from tests.chaos.hidden_vms import hide_running_member, migrate_offline
from tests.chaos.host_events import rename, servers
from tests.chaos.invariants import conditions_of
from tests.chaos.simulated_runner import Effect
from tests.support.pool_machines import pool_outputs

from captf_controllers.api import annotations as keys
from captf_controllers.api.kinds import MACHINE
from captf_controllers.jobs.views import view_job
from captf_controllers.runner.protocol.result import ResourceError


@pytest.fixture
def fleet(module_env: CheckedEnvironment) -> Fleet:
    return Fleet(module_env, PLAIN_VMS, size=0, members=2)


def test_failed_apply_releases_no_missed_member_with_a_ready_node(fleet: Fleet) -> None:
    ref = fleet.members[0]
    hide_running_member(fleet, ref)
    fleet.delete_machine(ref)
    fleet.wait_for("an apply starts", lambda: is_applying(fleet), 300)
    actions.finish_job(fleet.env, POOL_REF, "failed")
    fleet.wait_until_destroyed(ref, within=2 * BACKOFF_SECONDS)
    assert not fleet.env.cloud.denied
    assert not fleet.env.cloud.tracked(ref)


def test_failed_check_restarts_the_wait_for_a_second_check(fleet: Fleet) -> None:
    members = fleet.members
    deny_twice(fleet, members[0])
    fleet.run(2 * CONFIRM_SECONDS)
    assert fleet.members == members
    assert not fleet.env.cloud.excused


@pytest.mark.parametrize("is_deleted", [False, True])
def test_check_in_the_same_second_as_a_failed_one_confirms_no_miss(fleet: Fleet, is_deleted: bool) -> None:
    ref = fleet.members[0]
    if is_deleted:
        actions.delete_by_hand(fleet.env, ref, "server")
    power_off(fleet, ref)
    reboot_host(fleet, ref)  # A check misses the VM, so the one that fails next is the second check.
    deny_twice(fleet, ref)
    assert ref in fleet.members
    fleet.run(2 * CONFIRM_SECONDS)
    assert (ref not in fleet.members) == is_deleted


def test_deleted_member_is_replaced_after_a_failed_check(fleet: Fleet) -> None:
    ref = fleet.members[0]
    actions.delete_by_hand(fleet.env, ref, "server")
    deny_twice(fleet, ref)
    fleet.wait_for("the member is removed", lambda: ref not in fleet.members, 2 * CONFIRM_SECONDS)
    fleet.wait_until_pool_is_complete()


def scale_out_while_the_second_check_fails(fleet: Fleet, ref: ObjectRef) -> None:
    env = fleet.env
    power_off(fleet, ref)
    fleet.run(NODE_SECONDS + 5)
    actions.respond_not_found(env, ref, 60, "server")
    check(fleet, ref)
    fleet.run(JOB_SECONDS + 5)
    machine_pool.scale(env, 3)
    fleet.wait_for("a check starts", lambda: env.unfinished_jobs(POOL_REF), CONFIRM_SECONDS)
    (job,) = env.unfinished_jobs(POOL_REF)
    assert env.runner.start(job)
    env.runner.finish(job, "failed")


def test_apply_after_a_failed_check_does_not_create_a_missed_vm_again(fleet: Fleet) -> None:
    ref = fleet.members[0]
    resources = fleet.env.cloud.tracked(ref)
    scale_out_while_the_second_check_fails(fleet, ref)
    actions.respond_not_found(fleet.env, ref, 120, "server")
    fleet.run(120)
    power_on(fleet, ref)
    fleet.wait_until_pool_is_complete(within=3 * CONFIRM_SECONDS)
    assert fleet.env.cloud.tracked(ref) == resources


def test_pool_scales_out_without_a_deleted_vm_if_every_check_fails(fleet: Fleet) -> None:
    env, ref = fleet.env, fleet.members[0]
    actions.delete_by_hand(env, ref, "server")
    scale_out_while_the_second_check_fails(fleet, ref)

    def count_servers() -> int:
        fail_checks(fleet)
        return len(env.cloud.tracked(POOL_REF, "server"))

    fleet.wait_for("the pool has scaled out", lambda: count_servers() == 2, CONFIRM_SECONDS)
    assert ref in fleet.members, "only checks show that a VM is lost"
    fleet.delete_machine(ref)
    fleet.wait_for("the member is replaced", lambda: count_servers() == 3, CONFIRM_SECONDS)
    fleet.wait_until_destroyed(ref)


def test_deleted_member_is_replaced_although_every_drift_check_fails(fleet: Fleet) -> None:
    env, ref = fleet.env, fleet.members[0]
    env.patch(*POOL_REF, {"spec": {"drift": {"intervalSeconds": 60}}})
    actions.delete_by_hand(env, ref, "server")

    def fail_drift_checks() -> bool:
        if any(env.run_of(job).op == "drift" for job in env.unfinished_jobs(POOL_REF)):
            fleet.failing.add(POOL_REF)
        return ref not in fleet.members

    # The backoff of the drift checks soon exceeds the wait for a second check.
    fleet.wait_for("the member is removed", fail_drift_checks, 5 * CONFIRM_SECONDS)
    assert any(run.op == "drift" and run.failed_at for run in env.cloud.runs.values())


def test_scale_in_does_not_prefer_a_missed_member_with_a_ready_node(fleet: Fleet) -> None:
    working, stopped = fleet.members
    hide_running_member(fleet, working)
    power_off(fleet, stopped)
    machine_pool.scale(fleet.env, 1)
    fleet.run(5)
    assert fleet.members == [working]


@pytest.mark.parametrize("is_on", [True, False])
def test_failed_apply_that_finds_a_missed_member_keeps_its_node(fleet: Fleet, is_on: bool) -> None:
    ref = fleet.members[0]
    hide_running_member(fleet, ref)
    machine_pool.scale(fleet.env, 3)
    fleet.wait_for("an apply starts", lambda: is_applying(fleet), 300)
    fleet.env.cloud.denied.clear()
    if not is_on:
        power_off(fleet, ref)
    actions.finish_job(fleet.env, POOL_REF, "failed", "recorded")
    fleet.run(30)
    power_on(fleet, ref)
    fleet.wait_until_pool_is_complete()
    assert ref in fleet.members


@pytest.mark.parametrize("running_seconds", [100, 300])
@pytest.mark.parametrize("runs_tag", [False, True])
def test_missed_member_whose_node_has_returned_survives_a_reboot(
    fleet: Fleet, running_seconds: int, runs_tag: bool
) -> None:
    members = fleet.members
    if runs_tag:
        delete_digest(fleet, POOL_REF)
        check(fleet, POOL_REF)
        fleet.run(60)
    hide_running_member(fleet, members[0])
    fleet.run(running_seconds)
    power_off(fleet, members[0])
    fleet.run(120)
    power_on(fleet, members[0])
    fleet.wait_until_pool_is_complete()
    assert fleet.members == members


def test_lost_disk_during_a_fallback_is_no_first_miss_of_the_vm(fleet: Fleet) -> None:
    env = fleet.env
    members = fleet.members
    delete_digest(fleet, POOL_REF)
    check(fleet, POOL_REF)
    fleet.run(60)
    actions.delete_by_hand(env, members[0], "disk")
    power_off(fleet, members[0])
    check(fleet, POOL_REF)
    fleet.run(400)
    fleet.wait_for("no Job runs", lambda: not env.unfinished_jobs(POOL_REF), 100)

    def runs_digest() -> bool:
        return any("@" in view_job(job).image for job in env.unfinished_jobs(POOL_REF))

    fleet.without_digest.clear()
    fleet.wait_for("a check runs the digest", runs_digest, 4000)
    actions.respond_not_found(env, members[0], 60, "server")
    fleet.run(125)
    power_on(fleet, members[0])
    fleet.run(300)
    assert fleet.members == members


def test_first_check_after_a_restore_keeps_the_return_of_a_node(fleet: Fleet) -> None:
    members = fleet.members
    hide_running_member(fleet, members[0])
    restore_management_cluster(fleet, POOL_REF)
    fleet.run(NODE_SECONDS + 10)
    check(fleet, POOL_REF)
    power_off(fleet, members[0])
    rename(fleet, members[0])
    fleet.env.cloud.denied.clear()
    fleet.run(2 * CONFIRM_SECONDS)
    assert fleet.members == members


def test_failed_apply_that_is_deleted_unread_keeps_a_missed_member(fleet: Fleet) -> None:
    ref = fleet.members[0]
    hide_running_member(fleet, ref)
    machine_pool.scale(fleet.env, 3)
    fleet.wait_for("an apply starts", lambda: is_applying(fleet), 300)
    fleet.env.cloud.denied.clear()
    actions.finish_job(fleet.env, POOL_REF, "failed", "recorded")
    fleet.env.delete_finished_jobs(POOL_REF)
    fleet.wait_until_pool_is_complete()
    assert ref in fleet.members


@pytest.mark.parametrize("is_restored", [False, True])
def test_member_from_a_failed_apply_stays_until_its_vm_is_destroyed(fleet: Fleet, is_restored: bool) -> None:
    members = fleet.members
    machine_pool.scale(fleet.env, 3)
    fleet.wait_for("an apply starts", lambda: is_applying(fleet), 300)
    (added,) = {*fleet.members} - {*members}
    machine_pool.scale(fleet.env, 2)
    actions.finish_job(fleet.env, POOL_REF, "failed", "recorded")
    fleet.wait_for("an apply without the member starts", lambda: is_applying(fleet), 300)
    actions.respond_not_found(fleet.env, POOL_REF, 120)
    fleet.run(60)
    assert fleet.env.cloud.tracked(added)
    assert fleet.env.peek(MACHINE, added.name)

    if is_restored:
        restore_management_cluster(fleet, POOL_REF)
    fleet.wait_until_destroyed(added, within=2 * BACKOFF_SECONDS)
    assert not fleet.env.cloud.tracked(added)
    assert fleet.members == members


def fail_checks(fleet: Fleet) -> bool:
    """Fail the pool's running check. Return False, so that a wait can call this in each step."""
    env = fleet.env
    for job in env.unfinished_jobs(POOL_REF):
        if env.run_of(job).op != "apply" and env.runner.start(job):
            env.runner.finish(job, "failed")
    return False


def fail_apply_for_missed_vm(fleet: Fleet, ref: ObjectRef, effect: Effect) -> None:
    """Let a check miss a stopped server, but not its disk. The server returns, and an apply fails for it."""
    env = fleet.env
    power_off(fleet, ref)
    actions.respond_not_found(env, ref, 600, "server")
    check(fleet, ref)
    machine_pool.scale(env, 3)
    fleet.wait_for("an apply starts", lambda: fail_checks(fleet) or is_applying(fleet), 900)
    env.cloud.denied.clear()
    error = ResourceError(address_of("server", ref.name), "connection refused")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(env, "finish_job", partial(env.finish_job, errors=(error,)))
        actions.finish_job(env, POOL_REF, "failed", effect)
    fleet.run(CONFIRM_SECONDS, until=lambda: fail_checks(fleet))


def test_error_for_a_missed_vm_that_the_apply_has_found_does_not_destroy_it(fleet: Fleet) -> None:
    ref = fleet.members[0]
    resources = fleet.env.cloud.tracked(ref)
    fail_apply_for_missed_vm(fleet, ref, "recorded")
    power_on(fleet, ref)
    fleet.wait_until_pool_is_complete()
    assert fleet.env.cloud.tracked(ref) == resources


def test_failed_plan_for_a_missed_vm_whose_disk_is_found_does_not_destroy_them(fleet: Fleet) -> None:
    ref = fleet.members[0]
    resources = fleet.env.cloud.tracked(ref)
    fail_apply_for_missed_vm(fleet, ref, "unchanged")
    power_on(fleet, ref)
    fleet.wait_until_pool_is_complete()
    assert fleet.env.cloud.tracked(ref) == resources


def test_vm_that_only_an_apply_has_missed_is_not_created_again_after_its_node_returns(fleet: Fleet) -> None:
    env, members = fleet.env, fleet.members
    resources = env.cloud.tracked(members[0])
    for ref in members:
        power_off(fleet, ref)
    fleet.run(NODE_SECONDS + 5)
    fleet.wait_for("no Job runs", lambda: not env.unfinished_jobs(POOL_REF), 100)
    actions.respond_not_found(env, members[0], 900, "server")
    machine_pool.scale(env, 3)
    fleet.wait_for("an apply misses the server", lambda: fail_checks(fleet) or env.cloud.misses, 100)
    fleet.run(1)
    for ref in members:
        power_on(fleet, ref)
        actions.update_node(env, ref)
    restore_management_cluster(fleet, POOL_REF)
    fleet.wait_until_pool_is_complete(within=3 * BACKOFF_SECONDS)
    assert env.cloud.tracked(members[0]) == resources


def test_twenty_lost_members_are_all_replaced(module_env: CheckedEnvironment) -> None:
    fleet = Fleet(module_env, PLAIN_VMS, size=0, members=20)
    lost = fleet.members
    actions.delete_by_hand(module_env, POOL_REF, "server")
    fleet.wait_until_destroyed(*lost, within=3 * CONFIRM_SECONDS)
    fleet.wait_until_pool_is_complete()


@pytest.mark.parametrize("event", [check, fail_next_job, rotate_key, restore_management_cluster])
def test_missing_member_with_data_disks_stays_and_the_pool_scales(
    module_env: CheckedEnvironment, event: Event
) -> None:
    env, fleet = module_env, Fleet(module_env, WITH_DATA, size=0, members=2)
    ref, other = fleet.members
    resources = env.cloud.tracked(ref)
    migrate_offline(fleet, ref)
    fleet.run(2 * CONFIRM_SECONDS)
    event(fleet, ref)
    machine_pool.scale(env, 3)
    fleet.wait_for("the pool has scaled out", lambda: len(env.ready_machines()) == 2, 300)
    actions.annotate_machine(env, other, keys.DELETE_MACHINE, "")
    machine_pool.scale(env, 2)
    fleet.wait_until_destroyed(other, within=300)
    assert (ref in fleet.members, env.cloud.tracked(ref)) == (True, resources)
    assert f"noop:///{ref.name}" in env.get(*POOL_REF)["spec"]["providerIDList"]


def test_pending_member_is_provisioned_while_the_checks_fail_for_another_one(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Cluster API would not copy its provider ID, and a health check would delete its Machine for having no Node."""
    env, members = fleet.env, fleet.members
    env.cloud.migrated.update(servers(fleet, members[0]))
    check(fleet, POOL_REF)
    with monkeypatch.context() as patch:
        patch.setattr(simulated_module, "pool_outputs", partial(pool_outputs, state="pending"))
        machine_pool.scale(env, 3)
        fleet.wait_for("the server is created", lambda: len(servers(fleet, POOL_REF)) == 3, 300)
    check(fleet, POOL_REF)
    (added,) = {*fleet.members} - {*members}
    assert env.object_of(added)["status"].get("initialization") == {"provisioned": True}


def fail_a_check(fleet: Fleet) -> None:
    fail_next_job(fleet, POOL_REF)
    check(fleet, POOL_REF)


def pause_briefly(fleet: Fleet) -> None:
    for is_paused in (True, False):
        actions.pause_object(fleet.env, POOL_REF, is_paused)
        fleet.run(1)


def restart_manager(fleet: Fleet) -> None:
    fleet.env.restart_manager()


@pytest.mark.parametrize("interruption", [fail_a_check, pause_briefly, restart_manager])
def test_interruption_of_the_checks_restarts_the_three_minutes(
    fleet: Fleet, interruption: Callable[[Fleet], None]
) -> None:
    ref = fleet.members[0]
    actions.delete_by_hand(fleet.env, ref, "server")
    power_off(fleet, ref)
    check(fleet, ref)
    fleet.run(120)
    fleet.wait_for("no Job runs", lambda: not fleet.env.unfinished_jobs(POOL_REF), JOB_SECONDS)
    interruption(fleet)
    check(fleet, ref)
    assert not fleet.run(170, until=lambda: ref not in fleet.members)
    fleet.wait_until_destroyed(ref, within=2 * CONFIRM_SECONDS)


def test_drained_member_keeps_its_input_and_its_provider_id_until_its_release(fleet: Fleet) -> None:
    env, ref = fleet.env, fleet.members[0]
    migrate_offline(fleet, ref)
    check(fleet, ref)
    fleet.delete_machine(ref)
    fleet.wait_for("an apply starts", lambda: is_applying(fleet), 60)
    assert [ref.name in env.runner.members_of(job) for job in env.unfinished_jobs(POOL_REF)] == [True]
    fleet.run(120)
    assert env.object_of(ref)["status"]["drained"]
    assert f"noop:///{ref.name}" in env.get(*POOL_REF)["spec"]["providerIDList"]

    env.cloud.migrated.clear()
    fleet.wait_until_destroyed(ref, within=CONFIRM_SECONDS)


@pytest.mark.parametrize("stopped", ["check", "apply after a failed one"])
def test_member_that_a_stopped_job_has_found_again_does_not_look_terminated(
    fleet: Fleet, stopped: str
) -> None:
    """Such a Job stores only the list, and the outputs still lack the member."""
    env, members = fleet.env, fleet.members
    found, other = members
    hide_running_member(fleet, found)
    if stopped != "check":
        machine_pool.scale(env, 3)
        fleet.wait_for("an apply starts", lambda: is_applying(fleet), 300)
    env.cloud.denied.clear()
    if stopped != "check":
        actions.finish_job(env, POOL_REF, "failed", "recorded")
    actions.respond_not_found(env, other, 500, "server")
    check(fleet, found)
    fleet.run(300)
    assert f"noop:///{found.name}" in env.get(*POOL_REF)["spec"]["providerIDList"]
    assert conditions_of(env.object_of(found))["Ready"]["reason"] != "InstanceTerminated"
    assert {*members} <= {*fleet.members}
