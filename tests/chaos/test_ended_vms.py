"""No apply ends a VM that is in use, whatever else happens, and the work that ends none needs no person."""

from __future__ import annotations

import pytest
from tests.chaos import actions, machine_pool
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import CLUSTER_REF, POOL_REF, ObjectRef
from tests.chaos.fleet import JOB_SECONDS, PLAIN_VMS, Fleet, Shape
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
from captf_controllers.api.kinds import CLUSTER, MACHINE
from captf_runtime.objects import SECRET

WAITS = "False/DestructivePlanBlocked"


def publish_image(fleet: Fleet, ref: ObjectRef) -> None:
    """Let every plan replace the servers that exist now, as a module does that looks up the newest OS image."""
    cloud = fleet.env.cloud
    for owner in {*fleet.refs} - {CLUSTER_REF}:
        cloud.moved_images.update(cloud.tracked(owner, "server"))


def renew_token(fleet: Fleet, ref: ObjectRef) -> None:
    data = {"value": f"#cloud-config\n# token {fleet.env.cloud.next_number()}\n"}
    fleet.env.client.patch(SECRET, f"{POOL_REF.name}-bootstrap", {"stringData": data}, TEAM)


def correct_module(fleet: Fleet, ref: ObjectRef) -> None:
    """Give the pool a module that ignores a new OS image."""
    fleet.env.cloud.moved_images.clear()
    image = f"example.com/modules/corrected:v{fleet.env.cloud.next_number()}"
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


@pytest.mark.parametrize("seed", range(chaos_profile(2).max_examples))
def test_random_events_replace_no_pool_member(
    module_env: CheckedEnvironment, shape: Shape, seed: int
) -> None:
    fleet = Fleet(module_env, shape, size=0, members=2)
    play(fleet, [*EVENTS, *[renew_token, resize_pool] * 2, correct_module], seed)
    end_faults(fleet)
    correct_module(fleet, POOL_REF)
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


@pytest.fixture
def stopped_pool(module_env: CheckedEnvironment) -> Fleet:
    fleet = Fleet(module_env, PLAIN_VMS, size=0, members=2)
    publish_image(fleet, POOL_REF)
    renew_token(fleet, POOL_REF)
    fleet.wait_for("the apply stops", lambda: apply_condition(fleet, POOL_REF) == WAITS, 300)
    return fleet


def test_pool_scales_again_after_its_module_is_corrected(stopped_pool: Fleet) -> None:
    fleet, cloud = stopped_pool, stopped_pool.env.cloud
    servers = cloud.tracked(POOL_REF, "server")
    machine_pool.scale(fleet.env, 3)
    fleet.run(3 * JOB_SECONDS)
    assert cloud.tracked(POOL_REF, "server") == servers
    correct_module(fleet, POOL_REF)
    fleet.wait_until_pool_is_complete()
    assert set(servers) < set(cloud.tracked(POOL_REF, "server"))


def test_pool_replaces_its_members_once_the_last_affected_one_is_drained(stopped_pool: Fleet) -> None:
    fleet, cloud = stopped_pool, stopped_pool.env.cloud
    first, second = fleet.members
    servers = cloud.tracked(POOL_REF, "server")
    fleet.delete_machine(first)
    fleet.run(5 * JOB_SECONDS)
    assert cloud.tracked(POOL_REF, "server") == servers
    fleet.delete_machine(second)
    fleet.wait_until_pool_is_complete()
    assert set(servers).isdisjoint(cloud.existing)
