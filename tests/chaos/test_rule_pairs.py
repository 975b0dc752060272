"""Two safety rules that share a fact or a decision both hold when their situations overlap."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.chaos import actions, backup_file
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import CLUSTER_REF, Module, ObjectRef, noted_ids
from tests.chaos.cluster_api import STARTUP_TIMEOUT
from tests.chaos.fleet import JOB_SECONDS, NODE_SECONDS, WITH_DATA, WITH_MACS, WITH_NETWORK, Fleet, Shape
from tests.chaos.fleet_events import add_machine_with_address, delete_cluster
from tests.chaos.fleet_faults import power_on
from tests.chaos.hidden_vms import destroy_retained, leave_running, migrate_offline
from tests.chaos.host_events import REFRESH_SECONDS, migrate, servers, stop
from tests.chaos.stateful_machines import (
    OUTAGE_SECONDS,
    is_exempt,
    is_kept,
    move_without_node_ref,
    with_checked_machines,
)
from tests.support.environment import TEAM
from tests.support.ipam import Allocator

from captf_controllers.api.kinds import CLUSTER, IP_ADDRESS_CLAIM, MACHINE
from captf_controllers.api.owner import Owner
from captf_controllers.runner.protocol.verification import StopCause
from captf_controllers.state.descriptions import Description
from captf_controllers.state.not_found_notes import write_notes
from captf_runtime.objects import NAMESPACE, SECRET


def disturb(fleet: Fleet, ref: ObjectRef, event: str) -> None:
    env = fleet.env
    match event:
        case "replace":
            actions.replace_with_manifest(env, ref.workload)
        case "rotation":
            fleet.rotate_key()
        case "restore":
            backup_file.restore(env, backup_file.take(env))


def retain(fleet: Fleet, ref: ObjectRef) -> None:
    actions.set_deletion_policy(fleet.env, ref, "Retain")
    fleet.delete_machine(ref)
    fleet.wait_for("the state is retained", lambda: not fleet.env.peek(MACHINE, ref.name), 300)


@pytest.mark.parametrize(
    ("role", "event"), [("machine", "replace"), ("machine", "restore"), ("member", "rotation")]
)
def test_missed_vm_with_data_disks_is_kept(module_env: CheckedEnvironment, role: str, event: str) -> None:
    env = module_env
    fleet = with_checked_machines(env, 1) if role == "machine" else Fleet(env, WITH_DATA, size=0, members=2)
    ref = (fleet.members or fleet.machines)[0]
    resources = env.cloud.tracked(ref)
    migrate_offline(fleet, ref)
    fleet.run(REFRESH_SECONDS)
    disturb(fleet, ref, event)
    fleet.run(OUTAGE_SECONDS)
    env.cloud.migrated.clear()
    power_on(fleet, ref)
    fleet.run(NODE_SECONDS)
    fleet.wait_until_ready(ref.workload, within=900)
    assert (is_kept(fleet, ref), is_exempt(fleet, ref), env.cloud.tracked(ref)) == (True, True, resources)


@pytest.mark.parametrize(("has_data", "event"), [(False, "replace"), (True, "restore")])
def test_missed_control_plane_machine_without_node_ref_is_kept(
    module_env: CheckedEnvironment, has_data: bool, event: str
) -> None:
    env = module_env
    fleet = Fleet(env, WITH_DATA if has_data else WITH_NETWORK, size=1)
    (ref,) = fleet.machines
    move_without_node_ref(fleet, ref, is_control_plane=True)
    migrate_offline(fleet, ref)
    fleet.run(60)
    disturb(fleet, ref, event)
    fleet.run(60)
    actions.advance_time(env, ref, STARTUP_TIMEOUT.total_seconds())
    fleet.run(60)
    assert is_kept(fleet, ref)


@pytest.mark.parametrize(
    ("event", "after", "can_refresh"),
    [
        ("restore", "the drain has begun", True),
        ("replace", "the first miss", True),
        ("rotation", "the first miss", False),
        ("restore", "the first miss", False),
        ("restore", "the first miss", True),
    ],
)
def test_destroy_of_a_missed_vm_keeps_a_note_and_the_address(
    module_env: CheckedEnvironment, event: str, after: str, can_refresh: bool
) -> None:
    env = module_env
    fleet = Fleet(env, WITH_MACS, size=1)
    ipam = Allocator(env.client, TEAM, "nodes", ["10.0.0.10"])
    ref = add_machine_with_address(fleet, ipam)
    server = migrate_offline(fleet, ref)
    if not can_refresh:
        actions.retire_image(env, ref)
    fleet.delete_machine(ref, drain_seconds=0 if after == "the first miss" else 60)
    fleet.run(30)
    disturb(fleet, ref, event)
    if event == "restore" and env.peek(MACHINE, ref.name):
        fleet.delete_machine(ref)
    fleet.wait_until_destroyed(ref, within=1800)
    assert (noted_ids(env.stored(SECRET)), len(env.stored(IP_ADDRESS_CLAIM))) == ({server}, 1)


def test_note_from_before_a_restore_keeps_the_address(module_env: CheckedEnvironment) -> None:
    env = module_env
    fleet = Fleet(env, WITH_MACS, size=1)
    ipam = Allocator(env.client, TEAM, "nodes", ["10.0.0.10"])
    ref = add_machine_with_address(fleet, ipam)
    vm = {"server": Description("vm", "4711")}
    write_notes(env.client, Owner.of(env.get(*ref)), "prod", vm, "an-earlier-destroy", env.clock.now())
    disturb(fleet, ref, "restore")
    fleet.delete_machine(ref)
    fleet.wait_until_destroyed(ref)
    assert len(env.stored(IP_ADDRESS_CLAIM)) == 1


def test_note_and_address_outlive_their_cluster_and_a_restore(module_env: CheckedEnvironment) -> None:
    env = module_env
    fleet = Fleet(env, WITH_MACS, size=1)
    ipam = Allocator(env.client, TEAM, "nodes", ["10.0.0.10"])
    server = leave_running(fleet, add_machine_with_address(fleet, ipam))
    delete_cluster(fleet)
    actions.delete_owner(env, CLUSTER_REF)
    env.collect_garbage()
    # Without any Cluster, no backup is written.
    env.create(NAMESPACE, {"metadata": {"name": "other"}})
    env.create(CLUSTER, {"metadata": {"name": "other"}, "spec": {}}, "other")
    disturb(fleet, CLUSTER_REF, "restore")
    env.collect_garbage()
    assert (noted_ids(env.stored(SECRET)), len(env.stored(IP_ADDRESS_CLAIM))) == ({server}, 1)


@pytest.mark.parametrize(("can_refresh", "event"), [(True, "rotation"), (False, "nothing")])
def test_destroy_of_a_retained_state_asks_for_a_missed_vm_and_notes_it(
    module_env: CheckedEnvironment, tmp_path: Path, can_refresh: bool, event: str
) -> None:
    env = module_env
    fleet = Fleet(env, WITH_MACS, size=1)
    ipam = Allocator(env.client, TEAM, "nodes", ["10.0.0.10"])
    ref = add_machine_with_address(fleet, ipam)
    (server,) = servers(fleet, ref)
    retain(fleet, ref)
    env.cloud.migrated.add(server)
    if not can_refresh:
        actions.retire_image(env, ref)
    disturb(fleet, ref, event)
    destroy_retained(fleet, ref, tmp_path)
    fleet.run(900)
    assert len(env.cloud.tracked(ref)) == 2, "without a Machine, nothing shows whether the VM runs"
    actions.confirm_destroy(env, ref, allow_missing=True)
    fleet.wait_until_destroyed(ref)
    assert (noted_ids(env.stored(SECRET)), len(env.stored(IP_ADDRESS_CLAIM))) == ({server}, 1)


@pytest.mark.parametrize(
    ("successor", "event", "end"),
    [("command", "rotation", "is deleted by hand"), ("machine", "restore", "moves back")],
)
def test_destroy_of_a_retained_state_waits_for_a_moved_vm(
    module_env: CheckedEnvironment, tmp_path: Path, successor: str, event: str, end: str
) -> None:
    env = module_env
    fleet = Fleet(env, WITH_MACS, size=2)
    ref = fleet.machines[0]
    migrate(fleet, ref)
    stop(fleet, ref)
    retain(fleet, ref)
    env.cloud.nodes.discard(ref)
    disturb(fleet, ref, event)
    if successor == "command":
        destroy_retained(fleet, ref, tmp_path)
    else:
        actions.create(env, ref, adopt=True)
        fleet.run(120)
        fleet.delete_machine(ref)
    fleet.run(900)
    assert env.last_stop(ref) == StopCause.MISSING
    if end == "moves back":
        env.cloud.migrated.clear()
    else:
        actions.delete_by_hand(env, ref, "server")
        actions.confirm_destroy(env, ref, allow_missing=True)
    fleet.wait_until_destroyed(ref)


@pytest.mark.parametrize("event", ["replace", "restore"])
def test_adopted_machine_with_data_disks_is_kept(module_env: CheckedEnvironment, event: str) -> None:
    env = module_env
    fleet = with_checked_machines(env, 1)
    (ref,) = fleet.machines
    (server,) = servers(fleet, ref)
    retain(fleet, ref)
    env.cloud.nodes.discard(ref)
    env.cloud.migrated.add(server)
    actions.create(env, ref, adopt=True)
    fleet.run(120)
    disturb(fleet, ref, event)
    fleet.run(60)
    actions.advance_time(env, ref, STARTUP_TIMEOUT.total_seconds())
    fleet.run(60)
    assert (is_kept(fleet, ref), is_exempt(fleet, ref)) == (True, True)


@pytest.mark.parametrize("is_checked", [False, True])
def test_destroy_of_a_cluster_that_finds_nothing_waits_although_it_cannot_refresh(
    module_env: CheckedEnvironment, is_checked: bool
) -> None:
    env = module_env
    fleet = Fleet(env, Shape("one resource", Module(), WITH_NETWORK.machine), size=0)
    env.cloud.migrated.update(env.cloud.tracked(CLUSTER_REF))
    if is_checked:
        actions.request_run(env, CLUSTER_REF, "refresh", "now")
        fleet.run(60)
    actions.retire_image(env, CLUSTER_REF)
    actions.delete(env, CLUSTER_REF)
    fleet.run(600)
    assert env.object_of(CLUSTER_REF)
    assert env.last_stop(CLUSTER_REF) == StopCause.MISSING
    actions.confirm_destroy(env, CLUSTER_REF, allow_missing=True)
    fleet.wait_for("the deletion ends", lambda: not env.object_of(CLUSTER_REF), 700)


def test_confirmed_destroy_of_a_machine_with_a_missing_owner_notes_a_missed_vm(
    module_env: CheckedEnvironment,
) -> None:
    env = module_env
    fleet = Fleet(env, WITH_MACS, size=1)
    (ref,) = fleet.machines
    owner = {"apiVersion": CLUSTER.api_version, "kind": "MachineSet", "name": "workers", "uid": "earlier"}
    fleet.delete_machine(ref, drain_seconds=60)
    env.client.patch(MACHINE, ref.name, {"metadata": {"ownerReferences": [owner]}}, TEAM)
    fleet.run(10)
    actions.replace_with_manifest(env, ref)
    server = migrate_offline(fleet, ref)
    fleet.run(600)
    assert env.status_and_reason(*ref, "Paused") == "True/StaleOwnerReference"
    actions.confirm_destroy(env, ref)
    fleet.wait_until_destroyed(ref)
    assert noted_ids(env.stored(SECRET)) == {server}


@pytest.mark.parametrize("event", ["replace", "reboot"])
def test_vm_of_a_failed_apply_is_not_created_again_without_a_note(
    module_env: CheckedEnvironment, event: str
) -> None:
    env = module_env
    fleet = Fleet(env, WITH_DATA, size=0)
    ref = fleet.add_machine(joins=False, health_check="default")
    fleet.failing.add(ref)
    fleet.wait_for("the apply fails", lambda: not fleet.failing, 60)
    server = migrate_offline(fleet, ref)
    fleet.wait_for("the retry misses the VM", lambda: env.cloud.missed_by, 120)
    fleet.run(JOB_SECONDS)
    if event == "reboot":
        env.cloud.migrated.clear()
        power_on(fleet, ref)
    disturb(fleet, ref, event)
    fleet.wait_until_ready(ref, within=900)
    assert noted_ids(env.stored(SECRET)) == (set() if event == "reboot" else {server})
