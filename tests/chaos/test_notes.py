"""A note names each resource that a Job has treated as deleted, and keeps its address. Nothing is destroyed from it."""

from __future__ import annotations

import base64
import json
from datetime import timedelta
from pathlib import Path

import pytest
from tests.chaos import actions, backup_file, moves
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import CLUSTER_REF, address_of, noted_ids
from tests.chaos.fleet import JOB_SECONDS, PLAIN_VMS, SECOND_LOOK_SECONDS, WITH_MACS, Fleet
from tests.chaos.fleet_events import add_machine_with_address, delete_cluster
from tests.chaos.fleet_faults import power_off
from tests.chaos.hidden_vms import leave_running, migrate_offline
from tests.chaos.host_events import REFRESH_SECONDS, servers
from tests.chaos.invariants import assert_no_secret
from tests.support.command_line import CommandLine
from tests.support.environment import TEAM
from tests.support.ipam import Allocator

from captf_controllers.api import labels
from captf_controllers.api.kinds import CLUSTER, IP_ADDRESS_CLAIM
from captf_controllers.api.owner import Owner
from captf_controllers.runner.protocol.verification import StopCause
from captf_controllers.state.descriptions import Description
from captf_controllers.state.not_found_notes import NoteReason, delete_expired_notes, read_note, write_notes
from captf_runtime.objects import NAMESPACE, SECRET, Object, labels_of, name_of


@pytest.fixture
def fleet(module_env: CheckedEnvironment) -> Fleet:
    return Fleet(module_env, WITH_MACS, size=2)


def notes(fleet: Fleet) -> list[Object]:
    return [one for one in fleet.env.stored(SECRET) if labels.NOT_FOUND in labels_of(one)]


def sweep_after(fleet: Fleet, days: int) -> None:
    env = fleet.env
    actions.advance_time(env, CLUSTER_REF, timedelta(days=days).total_seconds())
    delete_expired_notes(env.client, "", env.clock.now())
    env.collect_garbage()


def test_note_names_only_the_vm_that_two_jobs_have_missed(fleet: Fleet, tmp_path: Path) -> None:
    env, ref = fleet.env, fleet.machines[0]
    server = leave_running(fleet, ref)
    captf = CommandLine(env, env.server.kubeconfig(tmp_path / "config"))
    (listed,) = captf.run("state", "not-found", "-o", "json").json
    assert (listed["kind"], listed["name"], listed["cluster"]) == (*ref, "prod")
    assert [(one["name"], one["id"]) for one in listed["resources"]] == [(ref.name, server)]
    assert captf.run("state", "retained", "-o", "json").json == []
    assert env.secrets_of(ref) == []
    (note,) = notes(fleet)
    assert_no_secret(json.dumps(note) + str([*map(base64.b64decode, note["data"].values())]), "the note")


@pytest.mark.parametrize("outcome", ["finds the VM", "fails"])
def test_note_is_deleted_if_the_job_has_not_dropped_the_vm(fleet: Fleet, outcome: str) -> None:
    env, ref = fleet.env, fleet.machines[0]
    migrate_offline(fleet, ref)
    fleet.run(REFRESH_SECONDS + SECOND_LOOK_SECONDS)
    fleet.delete_machine(ref)
    fleet.wait_for("the note is written", lambda: notes(fleet), 30)
    env.cloud.migrated.clear()
    env.cloud.api_down = outcome == "fails"
    fleet.run(JOB_SECONDS + 5)
    assert notes(fleet) == []
    assert bool(env.cloud.tracked(ref)) == (outcome == "fails")


@pytest.mark.parametrize("is_read_by_retry", [False, True])
def test_note_names_a_resource_that_the_destroy_deletes_without_having_read_it(
    fleet: Fleet, is_read_by_retry: bool
) -> None:
    cloud, ref = fleet.env.cloud, fleet.machines[0]
    cloud.failing_lookups.add(ref)
    cloud.behind_lookups.add(address_of("disk"))
    fleet.delete_machine(ref)
    fleet.run(JOB_SECONDS + 5)
    assert fleet.last_stop(ref) == StopCause.UNREAD
    assert len(cloud.tracked(ref)) == 2
    if is_read_by_retry:
        cloud.behind_lookups.clear()
    fleet.wait_until_destroyed(ref, within=JOB_SECONDS + SECOND_LOOK_SECONDS)
    noted = [one.address for note in map(read_note, notes(fleet)) if note for one in note.resources]
    assert noted == ([] if is_read_by_retry else [address_of("disk")])


def test_moved_vm_that_only_a_failed_refresh_has_missed_is_not_left_running(fleet: Fleet) -> None:
    cloud, ref = fleet.env.cloud, fleet.machines[0]
    cloud.failing_lookups.add(ref)
    cloud.migrated.update(servers(fleet, ref))
    fleet.delete_machine(ref)
    fleet.run(JOB_SECONDS + 660)
    power_off(fleet, ref)
    fleet.run(1300)
    assert len(cloud.tracked(ref)) == 2
    assert fleet.env.last_stop(ref) == StopCause.MISSING


@pytest.mark.parametrize("event", ["nothing", "move", "restore"])
def test_note_lasts_30_days_from_its_job(fleet: Fleet, event: str) -> None:
    env = fleet.env
    server = leave_running(fleet, fleet.machines[0])
    sweep_after(fleet, days=20)
    fleet.run(2 * JOB_SECONDS + 5)
    if event == "move":
        assert moves.move_cluster(env, CLUSTER_REF)
    elif event == "restore":
        backup_file.restore(env, backup_file.take(env))
    sweep_after(fleet, days=9)
    assert noted_ids(env.stored(SECRET)) == {server}
    sweep_after(fleet, days=2)
    assert notes(fleet) == []


@pytest.mark.parametrize("event", ["move", "restore"])
def test_event_of_a_deletion_names_the_notes_from_before_a_new_uid(fleet: Fleet, event: str) -> None:
    env, ref = fleet.env, fleet.machines[0]
    owner = Owner.of(env.get(*ref))
    write_notes(
        env.client, owner, "prod", {"disk": Description("data", "4711")}, "", env.clock.now(), "Removed"
    )
    if event == "move":
        assert moves.move_cluster(env, CLUSTER_REF)
    else:
        backup_file.restore(env, backup_file.take(env))
    assert Owner.of(env.get(*ref)).uid != owner.uid
    fleet.wait_until_ready(ref)
    fleet.delete_machine(ref)
    fleet.wait_until_destroyed(ref)
    fleet.run(5)
    (destroyed,) = env.events.of("Destroyed")
    assert "These resources may remain: disk (ID 4711)." in destroyed["note"]


def test_backup_has_the_notes_of_a_cluster_that_was_deleted(fleet: Fleet) -> None:
    server = leave_running(fleet, fleet.machines[0])
    delete_cluster(fleet)
    actions.delete_owner(fleet.env, CLUSTER_REF)
    fleet.env.collect_garbage()
    # Without any Cluster, no backup is written.
    fleet.env.create(NAMESPACE, {"metadata": {"name": "other"}})
    fleet.env.create(CLUSTER, {"metadata": {"name": "other"}, "spec": {}}, "other")
    backup_file.restore(fleet.env, backup_file.take(fleet.env))
    assert noted_ids(fleet.env.stored(SECRET)) == {server}


def test_new_machine_with_the_same_name_and_id_outlives_the_note(fleet: Fleet) -> None:
    """On libvirt, a disk's ID is its path, so the disk of the next machine with that name has the same ID."""
    env, ref = fleet.env, fleet.machines[0]
    counter = min(int(one.rpartition("-")[2]) for one in env.cloud.tracked(ref)) - 1
    resources = env.cloud.tracked(ref)
    actions.delete_by_hand(env, ref)
    fleet.delete_machine(ref)
    fleet.wait_until_destroyed(ref)
    assert noted_ids(env.stored(SECRET)) == {*resources}

    actions.create(env, ref)
    fleet.wait_for("the apply starts", lambda: env.unfinished_jobs(ref), 30)
    env.runner.start(env.unfinished_jobs(ref)[0])
    env.cloud.counter = counter
    fleet.wait_until_ready(ref)
    sweep_after(fleet, days=40)
    fleet.run(120)
    assert (notes(fleet), env.cloud.tracked(ref)) == ([], resources)


def test_stopped_vm_without_serials_is_not_left_running_for_its_new_name(
    module_env: CheckedEnvironment,
) -> None:
    fleet = Fleet(module_env, PLAIN_VMS, size=1)
    (ref,) = fleet.machines
    power_off(fleet, ref)
    actions.rename_server(module_env, ref)
    fleet.delete_machine(ref)
    fleet.run(900)
    assert module_env.last_stop(ref) == StopCause.RENAMED
    assert (len(module_env.cloud.tracked(ref)), notes(fleet)) == (2, [])


@pytest.mark.parametrize("change", ["new interface", "new name"])
def test_stopped_vm_that_has_kept_its_name_or_its_mac_is_destroyed(fleet: Fleet, change: str) -> None:
    ref = fleet.machines[0]
    power_off(fleet, ref)
    if change == "new name":
        actions.rename_server(fleet.env, ref)
    else:
        fleet.env.cloud.new_interfaces |= dict.fromkeys(servers(fleet, ref), 1)
    fleet.delete_machine(ref)
    fleet.wait_until_destroyed(ref, within=2 * JOB_SECONDS + 10)
    assert (notes(fleet), fleet.env.cloud.left_running) == ([], set())


# Addresses


@pytest.mark.parametrize("end", ["30 days pass", "a user deletes the note", "the pool is full"])
@pytest.mark.parametrize("is_moved", [False, True])
def test_note_keeps_the_address(fleet: Fleet, end: str, is_moved: bool) -> None:
    env = fleet.env
    ipam = Allocator(env.client, TEAM, "nodes", ["10.0.0.10", "10.0.0.11"])
    leave_running(fleet, add_machine_with_address(fleet, ipam))
    (kept,) = ipam.allocated()
    if is_moved:
        assert moves.move_cluster(env, CLUSTER_REF)
        env.collect_garbage()
    add_machine_with_address(fleet, ipam)
    assert kept in ipam.allocated()

    if end == "30 days pass":
        sweep_after(fleet, days=31)
    elif end == "a user deletes the note":
        env.remove(SECRET, name_of(notes(fleet)[0]))
        env.collect_garbage()
    else:
        add_machine_with_address(fleet, ipam)
    ipam.step()
    assert kept not in map(name_of, env.stored(IP_ADDRESS_CLAIM))
    assert bool(notes(fleet)) == (end == "the pool is full")


@pytest.mark.parametrize(
    ("reason", "argument", "is_kept"),
    [
        ("KeptByArgument", "disk.keep_on_remove = true", False),
        ("KeptByArgument", 'deletion_policy = "ABANDON"', True),
        ("NotFound", "disk.keep_on_remove = true", True),
    ],
)
def test_note_keeps_no_address_for_the_disk_of_a_destroyed_vm(
    fleet: Fleet, reason: NoteReason, argument: str, is_kept: bool
) -> None:
    env = fleet.env
    ipam = Allocator(env.client, TEAM, "nodes", ["10.0.0.10"])
    ref = add_machine_with_address(fleet, ipam)
    vm = {"server": Description("vm", "4711", argument)}
    write_notes(env.client, Owner.of(env.get(*ref)), "prod", vm, "", env.clock.now(), reason)
    fleet.delete_machine(ref)
    fleet.wait_until_destroyed(ref)
    ipam.step()
    assert len(notes(fleet)) == 1
    assert bool(env.stored(IP_ADDRESS_CLAIM)) == is_kept


def test_outage_of_the_ipam_provider_releases_no_address(fleet: Fleet) -> None:
    ipam = Allocator(fleet.env.client, TEAM, "nodes", ["10.0.0.10", "10.0.0.11"])
    leave_running(fleet, add_machine_with_address(fleet, ipam))
    kept = ipam.allocated()
    new = fleet.add_machine(addressesFromPools=[ipam.pool])
    fleet.run(300)
    fleet.wait_for(f"{new.name} is Ready", lambda: ipam.step() or fleet.is_ready(new), 300)
    assert kept.items() < ipam.allocated().items()
