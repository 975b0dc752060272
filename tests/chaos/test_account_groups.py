"""A pool that was created with the key of another account does not make its cluster accept that key."""

from __future__ import annotations

import pytest
from tests.chaos import actions, starting_points
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import CLUSTER_REF, MACHINE_REF, POOL_REF, ObjectRef
from tests.chaos.simulated_runner import pod_name

from captf_runtime.objects import POD


def run_jobs(env: CheckedEnvironment, ref: ObjectRef) -> None:
    for _ in range(4):
        env.advance(200)
        env.settle(*ref)
        for job in env.unfinished_jobs(ref):
            env.runner.finish(job)
        env.checked_reconcile(ref)


def apply_with_key(env: CheckedEnvironment, ref: ObjectRef, account: str) -> str:
    """Replace the key before the pod of the first apply starts. Return the name of that pod."""
    actions.replace_key(env, ref, account)
    env.settle(*ref)
    job = env.running_job(ref.name)
    env.runner.finish(job)
    return pod_name(job)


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
def test_object_from_an_unread_apply_is_no_witness_for_a_new_key(
    env: CheckedEnvironment, deleted: str
) -> None:
    starting_points.reset(env, starting_points.machine_and_pool_applying)
    actions.finish_job(env, MACHINE_REF, "succeeded")
    env.remove(POD, apply_with_key(env, POOL_REF, actions.OTHER_ACCOUNT))
    if deleted == "Job":
        env.delete_finished_jobs(POOL_REF)
    run_jobs(env, POOL_REF)
    actions.request_run(env, CLUSTER_REF, "refresh", "1")
    run_jobs(env, CLUSTER_REF)
    assert env.status_and_reason(*CLUSTER_REF, "DriftJobSucceeded") == "False/DriftJobFailed"

    actions.recreate_identity(env, POOL_REF)
    assert_destroy_stops(env, POOL_REF)
