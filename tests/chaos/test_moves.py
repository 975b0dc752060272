"""A move waits for whatever starts just before its pause, and the target takes over every resource."""

from __future__ import annotations

import pytest
from tests.chaos import actions, moves, starting_points
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import ALL_REFS, CLUSTER_REF, MACHINE_REF, POOL_REF, ObjectRef
from tests.chaos.fleet import Fleet, Shape

from captf_runtime.objects import uid_of


def change_size(env: CheckedEnvironment, ref: ObjectRef) -> None:
    actions.change_size(env, ref, 2)


def request_refresh(env: CheckedEnvironment, ref: ObjectRef) -> None:
    actions.request_run(env, ref, "refresh", "1")


@pytest.mark.parametrize(
    ("ref", "event"), [(POOL_REF, change_size), (CLUSTER_REF, change_size), (MACHINE_REF, request_refresh)]
)
def test_move_waits_for_a_job_that_starts_before_the_pause(
    env: CheckedEnvironment, ref: ObjectRef, event: moves.Event
) -> None:
    starting_points.reset(env, starting_points.all_ready)
    actions.run_normally(env, 2, seconds=1)
    source_uid = uid_of(env.get(*ref))

    def start_job(env: CheckedEnvironment, ref: ObjectRef) -> None:
        event(env, ref)
        env.settle(*ref)
        assert env.runner.start(env.running_job(ref.name))

    assert moves.move_cluster(env, ref, start_job)
    assert uid_of(env.get(*ref)) != source_uid
    existing, runs = set(env.cloud.existing), len(env.cloud.runs)
    actions.run_normally(env)
    assert {run.op for run in list(env.cloud.runs.values())[runs:]} <= {"refresh", "drift"}
    assert set(env.cloud.existing) == existing
    for one in ALL_REFS:
        assert env.status_and_reason(*one, "Ready") == "True/Ready"
        assert set(env.cloud.tracked(one)) <= set(env.state_of(one).ids or ())


def test_move_succeeds_only_after_a_drain_has_ended(module_env: CheckedEnvironment, shape: Shape) -> None:
    fleet = Fleet(module_env, shape, size=1, members=2)
    (machine,), (drained, kept) = fleet.machines, fleet.members
    fleet.delete_machine(drained, drain_seconds=60)
    assert not moves.move_cluster(module_env, drained)

    fleet.wait_until_destroyed(drained)
    fleet.wait_until_pool_is_complete()
    fleet.run(60)
    members, existing = fleet.members, set(module_env.cloud.existing)
    assert moves.move_cluster(module_env, machine)
    fleet.run(600)
    assert kept in members
    assert (fleet.machines, fleet.members, set(module_env.cloud.existing)) == ([machine], members, existing)
