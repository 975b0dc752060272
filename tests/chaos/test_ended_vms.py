"""No apply ends or restarts a VM that is in use, whatever else happens, and the work that ends none needs no person."""

from __future__ import annotations

import pytest
from tests.chaos import actions, machine_pool
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import CLUSTER_REF, POOL_REF, ObjectRef
from tests.chaos.fleet import NODE_SECONDS, PLAIN_VMS, SHAPES, WITH_DATA, Fleet, Shape
from tests.chaos.profile import chaos_profile
from tests.chaos.test_overlapping_faults import (
    end_faults,
    power_off,
    power_on,
    resize_pool,
    restore_management_cluster,
)
from tests.chaos.test_workflows import (
    BACKOFF_SECONDS,
    Event,
    check,
    crash,
    delete_cluster,
    delete_server,
    fail_next_job,
    play,
    reboot_host,
    rotate_key,
    scale_down,
    scale_up,
)
from tests.support.environment import TEAM

from captf_controllers.api import labels
from captf_controllers.api.kinds import CLUSTER, MACHINE, TERRAFORM_PLAN
from captf_controllers.runner.plan.apply_guard import ApplyGuard, Review
from captf_runtime.objects import SECRET

WAITS = "False/DestructivePlanBlocked"

#: CAPTF does not recognize its servers as VMs.
UNKNOWN_TYPE = Shape("unknown type", PLAIN_VMS.cluster, PLAIN_VMS.machine._replace(server_type="acme_box"))


def publish_image(fleet: Fleet, ref: ObjectRef) -> None:
    """Let every plan replace the servers that exist now, as a module does that looks up the newest OS image."""
    cloud = fleet.env.cloud
    for owner in {*fleet.refs} - {CLUSTER_REF}:
        cloud.moved_images.update(cloud.tracked(owner, "server"))


def replace_disks(fleet: Fleet, ref: ObjectRef) -> None:
    """Let every plan replace the disks of the pool's members, although their servers ignore the change."""
    fleet.env.cloud.moved_images.update(fleet.env.cloud.tracked(POOL_REF, "disk"))


def renew_token(fleet: Fleet, ref: ObjectRef) -> None:
    """Change the bootstrap data, which the provider writes to each existing member with a restart."""
    fleet.env.cloud.outdated_user_data.update(fleet.env.cloud.tracked(POOL_REF, "server"))
    data = {"value": f"#cloud-config\n# token {fleet.env.cloud.next_number()}\n"}
    fleet.env.client.patch(SECRET, f"{POOL_REF.name}-bootstrap", {"stringData": data}, TEAM)


def edit_module(fleet: Fleet, ref: ObjectRef) -> None:
    image = f"example.com/modules/edited:v{fleet.env.cloud.next_number()}"
    fleet.env.patch(*POOL_REF, {"spec": {"source": {"image": image}}})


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


CHANGES = pytest.mark.parametrize("change", [publish_image, renew_token, replace_disks])
TYPES = pytest.mark.parametrize("shape", [PLAIN_VMS, UNKNOWN_TYPE], ids=lambda shape: shape.name)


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
