"""A VM's MAC address keeps it under any name, and spares another VM that has got its ID before a Job missed it."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

import pytest
from tests.chaos import actions
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import CLUSTER_REF, POOL_REF, ObjectRef
from tests.chaos.fleet import CONFIRM_SECONDS, JOB_SECONDS, NODE_SECONDS, WITH_MACS, Fleet
from tests.chaos.fleet_events import BACKOFF_SECONDS, check, delete_cluster, play, reuse_id_at_once, scale_up
from tests.chaos.fleet_faults import FAULTS, end_faults, move_while_off, power_off, resize_pool
from tests.chaos.host_events import REFRESH_SECONDS, joined_machine, rename, servers
from tests.chaos.profile import chaos_profile
from tests.chaos.simulated_module import STRANGER
from tests.support.command_line import CommandLine

from captf_controllers.runner.protocol.verification import StopCause

#: Enough time for two checks and a replacement.
REPLACEMENT_SECONDS = NODE_SECONDS + REFRESH_SECONDS + CONFIRM_SECONDS + 60
#: Longer than any wait of the table.
WAIT_SECONDS = 900


def rename_with_new_interface(fleet: Fleet, ref: ObjectRef) -> None:
    cloud = fleet.env.cloud
    rename(fleet, ref)
    cloud.new_interfaces |= dict.fromkeys(servers(fleet, ref), cloud.next_number())


def stored_names(fleet: Fleet, ref: ObjectRef) -> dict[str, str]:
    """Return the name of each resource in the state, by ID."""
    resources = fleet.env.state_of(ref.workload).document.get("resources", ())
    attributes = (one["attributes"] for resource in resources for one in resource["instances"])
    return {one["id"]: one["name"] for one in attributes}


def wait_until_name_is_stored(fleet: Fleet, ref: ObjectRef, within: float) -> None:
    (server,) = servers(fleet, ref)
    name = fleet.env.cloud.new_names[server]
    fleet.wait_for("the state has the new name", lambda: stored_names(fleet, ref)[server] == name, within)


def assert_waits_for_its_name(fleet: Fleet, ref: ObjectRef) -> None:
    """Check that a renamed VM is kept, and that the checks succeed once a user has restored its name."""
    cloud = fleet.env.cloud
    fleet.run(WAIT_SECONDS)
    assert fleet.last_stop(ref) == StopCause.RENAMED
    assert {*stored_names(fleet, ref).values()}.isdisjoint(cloud.new_names.values())
    cloud.new_names.clear()
    fleet.wait_for("a check finds the VM", lambda: not fleet.last_stop(ref), BACKOFF_SECONDS)
    assert ref in (*fleet.machines, *fleet.members)


def check_message(fleet: Fleet, ref: ObjectRef) -> str:
    return str(fleet.env.condition(*ref.workload, "DriftJobSucceeded").get("message"))


@pytest.fixture(params=["machine", "member"])
def fleet(request: pytest.FixtureRequest, module_env: CheckedEnvironment) -> Fleet:
    if request.param == "machine":
        return Fleet(module_env, WITH_MACS, size=1)
    return Fleet(module_env, WITH_MACS, size=0, members=2)


@pytest.fixture
def ref(fleet: Fleet) -> ObjectRef:
    return (fleet.members or fleet.machines)[0]


def test_missed_vm_that_returns_with_another_name_keeps_its_disks(fleet: Fleet, ref: ObjectRef) -> None:
    cloud = fleet.env.cloud
    power_off(fleet, ref)
    cloud.offline.update(servers(fleet, ref))
    fleet.wait_for("a check misses the VM", lambda: ref in cloud.misses, REPLACEMENT_SECONDS)
    cloud.offline.clear()
    rename(fleet, ref)
    wait_until_name_is_stored(fleet, ref, CONFIRM_SECONDS + 60)
    fleet.run(REPLACEMENT_SECONDS)
    assert ref in (*fleet.machines, *fleet.members)
    assert len(cloud.tracked(ref)) == 2


@pytest.mark.parametrize("node_seconds", [NODE_SECONDS, 300])
def test_vm_that_got_the_id_before_a_miss_is_spared(
    fleet: Fleet, ref: ObjectRef, node_seconds: int, tmp_path: Path
) -> None:
    env = fleet.env
    fleet.node_seconds = node_seconds
    reuse_id_at_once(fleet, ref)  # An invariant protects the other VM.
    check(fleet, ref)
    fleet.run(WAIT_SECONDS)
    assert f'"{ref.name}" is now "{STRANGER}"' in check_message(fleet, ref)
    assert STRANGER not in stored_names(fleet, ref).values()

    fleet.wait_for("no Job runs", lambda: not env.unfinished_jobs(ref.workload), 60)
    captf = CommandLine(env, env.server.kubeconfig(tmp_path / "config"))
    (command,) = re.findall(r"^ *captf (state rm .*)$", captf.run("why", *ref.workload).text, re.MULTILINE)
    env.cloud.requested_restores.add(ref.workload)
    assert "left running untracked" in captf.run(*shlex.split(command), "--yes", "--no-wait").text
    fleet.wait_for(
        "the state is edited", lambda: env.cloud.reused_ids.isdisjoint(stored_names(fleet, ref)), 60
    )
    fleet.delete_machine(ref)
    fleet.wait_for("the disk is destroyed", lambda: not env.cloud.tracked(ref), BACKOFF_SECONDS)


@pytest.mark.parametrize("situation", ["usual", "short-lived keys", "Jobs are deleted", "other Node is down"])
def test_running_vm_with_a_new_name_and_mac_waits_for_its_name(
    fleet: Fleet, ref: ObjectRef, situation: str
) -> None:
    if situation == "short-lived keys":
        fleet.key_lifetime = 180
    elif situation == "other Node is down":
        for other in fleet.members[1:]:
            power_off(fleet, other)
    rename_with_new_interface(fleet, ref)
    check(fleet, ref)
    if situation == "Jobs are deleted":
        fleet.run(300)
        actions.delete_finished_jobs(fleet.env, ref.workload)
        check(fleet, ref)  # Without the Jobs, a machine has no retry before its next periodic check.
    assert_waits_for_its_name(fleet, ref)


def test_stop_before_a_successful_check_accepts_no_later_name(fleet: Fleet, ref: ObjectRef) -> None:
    env = fleet.env
    env.cloud.migrated.update(servers(fleet, ref))
    check(fleet, ref)
    env.cloud.migrated.clear()
    actions.delete_finished_jobs(env, ref.workload)
    actions.request_run(env, ref.workload, "drift", "1")
    fleet.run(WAIT_SECONDS)
    reuse_id_at_once(fleet, ref)
    check(fleet, ref)
    assert STRANGER not in stored_names(fleet, ref).values()


def test_new_name_and_mac_cost_no_vm_whose_node_then_fails(fleet: Fleet, ref: ObjectRef) -> None:
    rename_with_new_interface(fleet, ref)
    check(fleet, ref)
    power_off(fleet, ref)
    assert_waits_for_its_name(fleet, ref)


def test_return_of_the_node_does_not_accept_a_vm_that_got_the_id_afterwards(
    fleet: Fleet, ref: ObjectRef
) -> None:
    move_while_off(fleet, ref)
    reuse_id_at_once(fleet, ref)
    check(fleet, ref)
    fleet.run(REPLACEMENT_SECONDS)
    assert STRANGER not in stored_names(fleet, ref).values()


@pytest.mark.parametrize("node_fails_again", [False, True])
def test_missed_vm_that_returns_with_a_new_name_and_mac_is_kept(
    fleet: Fleet, ref: ObjectRef, node_fails_again: bool
) -> None:
    cloud = fleet.env.cloud
    move_while_off(fleet, ref)
    cloud.denied.clear()
    rename_with_new_interface(fleet, ref)
    if node_fails_again:
        fleet.run(300)
        power_off(fleet, ref)
    assert_waits_for_its_name(fleet, ref)


def test_vm_that_only_a_key_of_another_region_has_missed_keeps_its_disk_after_a_rename(
    module_env: CheckedEnvironment,
) -> None:
    """The Job finds the role in every region, so it lists the VM, but does not confirm the entry."""
    env = module_env
    fleet = Fleet(env, WITH_MACS, size=1)
    ref = joined_machine(fleet, WITH_MACS.machine._replace(parts=("role",)))
    power_off(fleet, ref)
    fleet.run(REFRESH_SECONDS)
    actions.replace_key(env, CLUSTER_REF, actions.HOME_ACCOUNT, region="south")
    check(fleet, ref)
    assert fleet.last_stop(ref) == StopCause.CREDENTIALS

    rename_with_new_interface(fleet, ref)
    fleet.rotate_key()
    fleet.delete_machine(ref)
    fleet.run(WAIT_SECONDS)
    assert len(env.cloud.tracked(ref)) == 2
    assert fleet.last_stop(ref) == StopCause.RENAMED

    env.cloud.new_names.clear()
    fleet.wait_until_destroyed(ref)


def test_miss_with_a_tested_key_ends_the_doubt_although_the_check_stops(
    module_env: CheckedEnvironment,
) -> None:
    env = module_env
    fleet = Fleet(env, WITH_MACS, size=2)
    fleet.node_seconds = 300
    ref = fleet.machines[0]
    fleet.rotate_key()
    actions.delete_by_hand(env, ref, "server")
    check(fleet, ref)
    assert fleet.last_stop(ref) == StopCause.CREDENTIALS
    fleet.wait_for(
        "a check with the tested key stops", lambda: fleet.last_stop(ref) == StopCause.MISSING, 240
    )

    env.cloud.api_down = True  # No later check confirms the miss.
    fleet.run(BACKOFF_SECONDS)
    fleet.delete_machine(ref)
    env.cloud.api_down = False
    fleet.wait_until_destroyed(ref, within=2 * JOB_SECONDS + 5)


def test_pool_with_a_renamed_and_a_deleted_vm_waits_for_the_name(
    module_env: CheckedEnvironment,
) -> None:
    env = module_env
    fleet = Fleet(env, WITH_MACS, size=0, members=2)
    renamed, deleted = fleet.members
    rename_with_new_interface(fleet, renamed)
    actions.delete_by_hand(env, deleted, "server")
    actions.delete(env, POOL_REF)
    fleet.run(WAIT_SECONDS)
    assert (fleet.last_stop(POOL_REF), len(env.cloud.tracked(renamed))) == (StopCause.RENAMED, 2)
    env.cloud.new_names.clear()
    fleet.wait_until_destroyed(POOL_REF, within=BACKOFF_SECONDS)


# Random sequences

FAULTS_WITH_SERIALS = [*FAULTS, *[reuse_id_at_once, rename_with_new_interface] * 3]


def assert_no_other_vm_is_adopted(fleet: Fleet) -> None:
    for ref in fleet.refs:
        assert STRANGER not in stored_names(fleet, ref).values(), f"{ref.name} has adopted another VM"


@pytest.mark.parametrize("seed", range(chaos_profile(4).max_examples))
def test_random_faults_cost_no_machine_with_a_mac(module_env: CheckedEnvironment, seed: int) -> None:
    fleet = Fleet(module_env, WITH_MACS, size=2)
    play(fleet, [*FAULTS_WITH_SERIALS, scale_up], seed)
    end_faults(fleet)
    assert_no_other_vm_is_adopted(fleet)
    delete_cluster(fleet, within=3 * BACKOFF_SECONDS)


@pytest.mark.parametrize("seed", range(chaos_profile(4).max_examples))
def test_random_faults_cost_no_pool_member_with_a_mac(module_env: CheckedEnvironment, seed: int) -> None:
    fleet = Fleet(module_env, WITH_MACS, size=0, members=2)
    play(fleet, [*FAULTS_WITH_SERIALS, *[resize_pool] * 3], seed)
    end_faults(fleet)
    assert_no_other_vm_is_adopted(fleet)
    fleet.wait_until_pool_is_complete(within=3 * BACKOFF_SECONDS)
    actions.delete(module_env, POOL_REF)
    delete_cluster(fleet, within=3 * BACKOFF_SECONDS)
