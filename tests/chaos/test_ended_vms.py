"""No apply ends or restarts a VM that is in use, whatever else happens, and the work that ends none needs no person."""

from __future__ import annotations

import re
from datetime import timedelta
from pathlib import Path

import pytest
from tests.chaos import actions, machine_pool
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import CLUSTER_REF, POOL_REF, ObjectRef
from tests.chaos.fleet import JOB_SECONDS, NODE_SECONDS, PLAIN_VMS, SHAPES, WITH_DATA, Fleet, Shape
from tests.chaos.fleet_events import (
    BACKOFF_SECONDS,
    Event,
    check,
    crash,
    delete_cluster,
    delete_server,
    fail_next_job,
    play,
    reboot_host,
    renew_token,
    rotate_key,
    scale_down,
    scale_up,
)
from tests.chaos.fleet_faults import end_faults, power_off, power_on, resize_pool, restore_management_cluster
from tests.chaos.invariants import conditions_of
from tests.chaos.profile import chaos_profile
from tests.chaos.questions import REUSED_ID, answer_questions
from tests.support.command_line import CommandLine
from tests.support.environment import TEAM

from captf_controllers.api import labels
from captf_controllers.api.kinds import CLUSTER, MACHINE, TERRAFORM_PLAN
from captf_controllers.runner.plan.apply_guard import ApplyGuard, Review
from captf_runtime.objects import parse_time

WAITS = "False/DestructivePlanBlocked"

#: CAPTF does not recognize its servers as VMs.
UNKNOWN_TYPE = Shape("unknown type", PLAIN_VMS.cluster, PLAIN_VMS.machine._replace(server_type="acme_box"))
TYPES = pytest.mark.parametrize("shape", [PLAIN_VMS, UNKNOWN_TYPE], ids=lambda shape: shape.name)


def publish_image(fleet: Fleet, ref: ObjectRef) -> None:
    """Let every plan replace the servers that exist now, as a module does that looks up the newest OS image."""
    cloud = fleet.env.cloud
    for owner in {*fleet.refs} - {CLUSTER_REF}:
        cloud.moved_images.update(cloud.tracked(owner, "server"))


def replace_disks(fleet: Fleet, ref: ObjectRef) -> None:
    """Let every plan replace the disks of the pool's members, although their servers ignore the change."""
    fleet.env.cloud.moved_images.update(fleet.env.cloud.tracked(POOL_REF, "disk"))


def edit_module(fleet: Fleet, ref: ObjectRef) -> None:
    image = f"example.com/modules/edited:v{fleet.env.cloud.next_number()}"
    fleet.env.patch(*POOL_REF, {"spec": {"source": {"image": image}}})


def add_member(fleet: Fleet, ref: ObjectRef) -> None:
    machine_pool.scale(fleet.env, len(fleet.members) + 1)


def fail_creation(fleet: Fleet, ref: ObjectRef) -> ObjectRef:
    """Add a worker whose server boots, although its provider reports a failure."""
    added = fleet.add_machine()
    fleet.env.cloud.failing_creations.add(added)
    return added


def fail_creation_after_join(fleet: Fleet, ref: ObjectRef) -> ObjectRef:
    """Add a control plane machine whose server joins etcd, although its provider reports a failure."""
    env, added = fleet.env, fail_creation(fleet, ref)
    initialized = {"status": {"initialization": {"controlPlaneInitialized": True}}}
    env.client.patch(CLUSTER, CLUSTER_REF.name, initialized, TEAM, subresource="status")
    env.client.patch(MACHINE, added.name, {"metadata": {"labels": {labels.CONTROL_PLANE: ""}}}, TEAM)
    env.cloud.joins_etcd.add(added)
    return added


def apply_condition(fleet: Fleet, ref: ObjectRef) -> str:
    return fleet.env.status_and_reason(*ref, "ApplyJobSucceeded")


EVENTS: list[Event] = [
    *[publish_image] * 3,
    check,
    crash,
    delete_server,
    fail_next_job,
    power_off,
    power_on,
    reboot_host,
    restore_management_cluster,
    rotate_key,
    scale_down,
]


@pytest.mark.parametrize("seed", range(chaos_profile(2).max_examples))
def test_random_events_replace_no_machine_in_use(
    module_env: CheckedEnvironment, shape: Shape, seed: int
) -> None:
    fleet = Fleet(module_env, shape, size=1)
    play(fleet, [*EVENTS, scale_up, fail_creation, *[fail_creation_after_join] * 2], seed)
    fleet.run(BACKOFF_SECONDS)  # Every failed apply is retried.
    end_faults(fleet)
    delete_cluster(fleet, within=3 * BACKOFF_SECONDS)


@pytest.mark.parametrize("shape", [*SHAPES, UNKNOWN_TYPE], ids=lambda shape: shape.name)
@pytest.mark.parametrize("seed", range(chaos_profile(2).max_examples))
def test_random_events_replace_or_restart_no_pool_member(
    module_env: CheckedEnvironment, shape: Shape, seed: int
) -> None:
    fleet = Fleet(module_env, shape, size=0, members=2)
    play(fleet, [*EVENTS, *[renew_token, resize_pool] * 3, replace_disks, edit_module], seed)
    end_faults(fleet)
    fleet.wait_until_pool_is_complete(within=3 * BACKOFF_SECONDS)
    actions.delete(module_env, POOL_REF)
    delete_cluster(fleet, within=3 * BACKOFF_SECONDS)


def test_worker_recovers_from_a_failed_creation_but_a_member_of_etcd_waits(
    module_env: CheckedEnvironment,
) -> None:
    fleet = Fleet(module_env, PLAIN_VMS, size=1)
    worker = fail_creation(fleet, CLUSTER_REF)
    joined = fail_creation_after_join(fleet, CLUSTER_REF)
    fleet.wait_until_ready(worker)
    fleet.wait_for("the retry stops", lambda: apply_condition(fleet, joined) == WAITS, 300)
    jobs = len(module_env.cloud.runs)
    actions.delete_finished_jobs(module_env, joined)
    fleet.run(1500)
    assert [run for run in [*module_env.cloud.runs.values()][jobs:] if run.ref == joined] == []
    assert apply_condition(fleet, joined) == WAITS


@pytest.mark.parametrize(("change", "retries"), [(renew_token, 0), (edit_module, 1), (add_member, 1)])
def test_new_token_alone_does_not_end_the_backoff_of_a_pool(
    module_env: CheckedEnvironment, change: Event, retries: int
) -> None:
    fleet, runs = Fleet(module_env, PLAIN_VMS, size=0, members=2), module_env.cloud.runs
    edit_module(fleet, POOL_REF)
    fail_next_job(fleet, POOL_REF)
    fleet.wait_for("the apply fails", lambda: apply_condition(fleet, POOL_REF) == "False/ApplyFailed", 60)
    before = len(runs)
    change(fleet, POOL_REF)
    check(fleet, POOL_REF)
    assert [run.op for run in [*runs.values()][before:]].count("apply") == retries
    fleet.wait_for("the retry succeeds", lambda: apply_condition(fleet, POOL_REF).startswith("True"), 90)


def join_after_a_miss(fleet: Fleet) -> ObjectRef:
    """Add a machine whose creation fails, whose retry misses its resources, and whose Node joins after that."""
    ref = fail_creation_after_join(fleet, CLUSTER_REF)
    fleet.wait_for("the creation fails", lambda: fleet.env.cloud.tracked(ref), 300)
    reboot_host(fleet, ref)
    fleet.wait_for("the Node is Ready", lambda: fleet.env.node_status(ref) == "True", 60)
    return ref


@pytest.mark.parametrize("shape", [PLAIN_VMS, WITH_DATA, UNKNOWN_TYPE], ids=lambda shape: shape.name)
@pytest.mark.parametrize("is_down", [False, True], ids=["Ready", "down"])
def test_retry_of_a_failed_apply_waits_until_the_vm_in_use_is_found(
    module_env: CheckedEnvironment, shape: Shape, is_down: bool
) -> None:
    fleet, cloud = Fleet(module_env, shape, size=1), module_env.cloud
    ref = join_after_a_miss(fleet)
    resources = cloud.tracked(ref)
    if is_down:
        power_off(fleet, ref)
    actions.respond_not_found(module_env, ref, 300)
    fleet.run(290)
    assert apply_condition(fleet, ref) == "False/ApplyFailed"

    cloud.tainted.clear()
    power_on(fleet, ref)
    fleet.wait_for("the apply succeeds", lambda: apply_condition(fleet, ref).startswith("True"), 1800)
    assert cloud.tracked(ref) == resources


def test_machine_in_use_that_lost_its_vm_after_a_failed_apply_can_be_deleted(
    module_env: CheckedEnvironment,
) -> None:
    fleet = Fleet(module_env, WITH_DATA, size=1)
    ref = join_after_a_miss(fleet)
    delete_server(fleet, ref)
    fleet.run(3600)
    assert not module_env.cloud.tracked(ref, "server")
    assert "delete the Machine" in conditions_of(module_env.get(*ref))["ApplyJobSucceeded"]["message"]

    fleet.delete_machine(ref)
    fleet.user = answer_questions
    fleet.wait_until_destroyed(ref, within=BACKOFF_SECONDS)
    assert module_env.cloud.waits_for_person == {REUSED_ID}


def test_question_about_a_machine_in_use_appears_ten_minutes_after_the_first_miss(
    module_env: CheckedEnvironment,
) -> None:
    fleet = Fleet(module_env, PLAIN_VMS, size=1)
    ref = join_after_a_miss(fleet)
    actions.delete_by_hand(module_env, ref, "disk")

    def message() -> str:
        return conditions_of(module_env.get(*ref))["ApplyJobSucceeded"]["message"]

    fleet.wait_for("the wait is reported", lambda: "CAPTF asks you" in message(), 1800)
    (announced,) = re.findall(r"still missing at (\S+),", message())
    fleet.wait_for("the question appears", lambda: "captf state rm" in message(), 1800)
    assert module_env.clock.now() - parse_time(announced) <= timedelta(seconds=JOB_SECONDS)


def test_machine_in_use_gets_a_new_disk_after_the_advised_state_rm(
    module_env: CheckedEnvironment, tmp_path: Path
) -> None:
    fleet, cloud = Fleet(module_env, PLAIN_VMS, size=1), module_env.cloud
    ref = join_after_a_miss(fleet)
    servers = cloud.tracked(ref, "server")
    cloud.tainted.clear()
    actions.delete_by_hand(module_env, ref, "disk")
    fleet.run(1500)
    fleet.wait_for("no Job runs", lambda: not module_env.unfinished_jobs(ref), 60)
    captf = CommandLine(module_env, module_env.server.kubeconfig(tmp_path / "config"))
    assert "captf state rm" in captf.run("why", *ref).text

    cloud.requested_restores.add(ref)
    assert captf.run("state", "rm", *ref, "module.role.disk.main", "--yes", "--no-wait").code == 0
    fleet.wait_until_ready(ref, BACKOFF_SECONDS)
    assert (cloud.tracked(ref, "server"), len(cloud.tracked(ref, "disk"))) == (servers, 1)


@pytest.mark.parametrize("is_down", [False, True], ids=["Ready", "down"])
def test_retry_of_a_pools_first_apply_keeps_a_member_that_has_joined(
    module_env: CheckedEnvironment, is_down: bool
) -> None:
    fleet, cloud = Fleet(module_env, WITH_DATA, size=0), module_env.cloud
    cloud.modules[POOL_REF] = WITH_DATA.machine
    module_env.add(*POOL_REF, machinePoolMachines=True, variables={"region": "north", "data_disks_gib": [1]})
    machine_pool.scale(module_env, 2)
    fleet.failing.add(POOL_REF)
    fleet.wait_for("the apply fails", lambda: cloud.tracked(POOL_REF), 300)
    resources = cloud.tracked(POOL_REF)
    missed, joined = fleet.members
    # The refresh after this miss gives the other member its provider ID.
    actions.respond_not_found(module_env, missed, 150, "server")
    fleet.wait_for("the Node is Ready", lambda: module_env.node_status(joined) == "True", 200)
    if is_down:
        power_off(fleet, joined)
    actions.respond_not_found(module_env, joined, 900, "server")
    fleet.run(900)

    power_on(fleet, joined)
    fleet.wait_until_pool_is_complete(within=2 * BACKOFF_SECONDS)
    assert cloud.tracked(POOL_REF) == resources


CHANGES = pytest.mark.parametrize("change", [publish_image, renew_token, replace_disks])


@CHANGES
@TYPES
def test_pool_scales_and_replaces_a_member_while_the_other_keeps_its_values(
    module_env: CheckedEnvironment, shape: Shape, change: Event
) -> None:
    fleet = Fleet(module_env, shape, size=0, members=2)
    kept, replaced = fleet.members
    resources = module_env.cloud.tracked(kept)
    change(fleet, POOL_REF)
    machine_pool.scale(module_env, 3)
    fleet.delete_machine(replaced)
    fleet.wait_until_pool_is_complete()
    assert (module_env.cloud.tracked(kept), module_env.cloud.tracked(replaced)) == (resources, [])


@CHANGES
@TYPES
def test_invariant_fails_without_the_guard(
    module_env: CheckedEnvironment, monkeypatch: pytest.MonkeyPatch, shape: Shape, change: Event
) -> None:
    fleet = Fleet(module_env, shape, size=0, members=2)
    monkeypatch.setattr(ApplyGuard, "review", lambda _, plan: Review(plan, (), ()))
    change(fleet, POOL_REF)
    machine_pool.scale(module_env, 3)
    with pytest.raises(AssertionError, match="which is in use"):
        fleet.wait_until_pool_is_complete()


@pytest.mark.parametrize("shape", [PLAIN_VMS, WITH_DATA], ids=lambda shape: shape.name)
@pytest.mark.parametrize("is_down", [False, True], ids=["Ready", "down"])
def test_first_miss_of_a_removed_member_is_retried_without_a_plan(
    module_env: CheckedEnvironment, shape: Shape, is_down: bool
) -> None:
    fleet = Fleet(module_env, shape, size=0, members=2)
    kept, removed = fleet.members
    if is_down:
        power_off(fleet, removed)
        fleet.run(2 * NODE_SECONDS)
    renew_token(fleet, POOL_REF)
    fleet.delete_machine(removed)
    delete_server(fleet, removed)
    fleet.wait_until_pool_is_complete(within=BACKOFF_SECONDS)
    assert kept in fleet.members
    assert not module_env.reader.list(TERRAFORM_PLAN, TEAM)
