"""The guards keep VMs and their states in the simulation, and do not stop the deletions that a user means."""

from __future__ import annotations

from contextlib import nullcontext, suppress

import pytest
from tests.chaos import actions, starting_points
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import ALL_REFS, CLUSTER_REF, MACHINE_REF, POOL_REF, ObjectRef
from tests.chaos.cloud_environment import kind_of
from tests.chaos.test_disasters import run_normally
from tests.support.environment import TEAM

from captf_controllers.api.annotations import DELETION_PROTECTION
from captf_controllers.api.kinds import CLUSTER, MACHINE_POOL
from captf_runtime.client import ApiError, Invalid
from captf_runtime.objects import NAMESPACE, is_deleting


@pytest.mark.parametrize("has_manager", [True, False])
@pytest.mark.parametrize("propagation", ["Background", "Foreground"])
def test_prune_of_a_protected_cluster_destroys_nothing(
    env: CheckedEnvironment, propagation: actions.Propagation, has_manager: bool
) -> None:
    starting_points.reset(env, starting_points.all_ready)
    resources = set(env.cloud.existing)
    env.client.patch(
        CLUSTER, CLUSTER_REF.name, {"metadata": {"annotations": {DELETION_PROTECTION: "true"}}}, TEAM
    )
    owners = [(CLUSTER, CLUSTER_REF.name), (MACHINE_POOL, POOL_REF.name)]
    with nullcontext() if has_manager else env.manager_down():
        for kind, name in (*owners, *((kind_of(ref), ref.name) for ref in ALL_REFS)):
            with suppress(ApiError):
                env.client.delete(kind, name, TEAM, propagation_policy=propagation)
        env.collect_garbage()
    run_normally(env, 2)
    assert not any(is_deleting(env.get(*ref)) for ref in ALL_REFS)
    assert set(env.cloud.existing) == resources


def delete_namespace(env: CheckedEnvironment) -> None:
    env.client.delete(NAMESPACE, TEAM, propagation_policy="Background")


def retain(env: CheckedEnvironment, ref: ObjectRef) -> None:
    actions.set_deletion_policy(env, ref, "Retain")
    actions.delete(env, ref)
    run_normally(env, 2)
    assert env.object_of(ref) is None


@pytest.mark.parametrize("ref", [MACHINE_REF, POOL_REF], ids=lambda ref: ref.kind)
def test_namespace_keeps_a_retained_state_until_it_is_discarded(
    env: CheckedEnvironment, ref: ObjectRef
) -> None:
    starting_points.reset(env, starting_points.all_ready)
    retain(env, ref)
    with pytest.raises(Invalid, match=f"the states of {ref.kind} {ref.name}, .*captf state destroy"):
        delete_namespace(env)
    actions.delete_retained_secrets(env, ref)
    delete_namespace(env)


def test_namespace_keeps_the_backup_of_a_lost_retained_state(env: CheckedEnvironment) -> None:
    starting_points.reset(env, starting_points.all_ready)
    retain(env, MACHINE_REF)
    actions.delete_secrets(env, MACHINE_REF, "state")
    with pytest.raises(Invalid, match="only record"):
        delete_namespace(env)


def test_namespace_keeps_a_state_whose_object_a_restore_has_skipped(env: CheckedEnvironment) -> None:
    starting_points.reset(env, starting_points.all_ready)
    env.server.objects.remove(kind_of(MACHINE_REF), env.get(*MACHINE_REF))
    with pytest.raises(Invalid, match=f"the states of {MACHINE_REF.kind} {MACHINE_REF.name},"):
        delete_namespace(env)


def test_namespace_with_a_retained_state_can_be_deleted_without_a_manager(env: CheckedEnvironment) -> None:
    starting_points.reset(env, starting_points.all_ready)
    retain(env, MACHINE_REF)
    with env.manager_down():
        delete_namespace(env)
    assert env.namespace_is_terminating()
