"""The guards keep VMs and their states in the simulation, and do not stop the deletions that a user means."""

from __future__ import annotations

from contextlib import nullcontext, suppress

import pytest
from tests.chaos import actions, backup_file, starting_points
from tests.chaos.actions import run_normally
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import ALL_REFS, CLUSTER_REF, MACHINE_REF, POOL_REF, ObjectRef
from tests.chaos.cloud_environment import kind_of
from tests.chaos.fleet import WITH_NETWORK, Fleet
from tests.support.environment import TEAM

from captf_controllers.api.annotations import DELETION_PROTECTION
from captf_controllers.api.kinds import CLUSTER, MACHINE, MACHINE_POOL
from captf_controllers.api.labels import CONTROL_PLANE
from captf_controllers.localenv.cluster_deletion import add_cluster_finalizer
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


@pytest.mark.parametrize("was_deleted", [False, True])
def test_restored_cluster_is_still_protected(module_env: CheckedEnvironment, was_deleted: bool) -> None:
    """The restore repeats only the deletion of the last control plane Machine, which a guard would now deny."""
    env, name = module_env, CLUSTER_REF.name
    fleet = Fleet(env, WITH_NETWORK, size=1)
    (machine,) = fleet.machines
    env.client.patch(MACHINE, machine.name, {"metadata": {"labels": {CONTROL_PLANE: ""}}}, TEAM)
    if was_deleted:
        add_cluster_finalizer(env.client, name, TEAM)
        env.remove(CLUSTER, name)
        fleet.delete_machine(machine)
    env.client.patch(CLUSTER, name, {"metadata": {"annotations": {DELETION_PROTECTION: "true"}}}, TEAM)
    fleet.run(1)
    file = backup_file.take(env)
    assert file is not None

    backup_file.restore(env, file)

    assert is_deleting(env.client.get(MACHINE, machine.name, TEAM)) == was_deleted
    with pytest.raises(Invalid, match="Cluster prod is protected"):
        env.remove(CLUSTER, name)


def test_restore_repeats_an_accepted_deletion_of_a_cluster_that_was_protected_too_late(
    env: CheckedEnvironment,
) -> None:
    starting_points.reset(env, starting_points.all_ready)
    name = CLUSTER_REF.name
    add_cluster_finalizer(env.client, name, TEAM)
    actions.delete_owner(env, CLUSTER_REF)
    actions.delete(env, CLUSTER_REF)
    env.checked_reconcile(CLUSTER_REF)
    env.client.patch(CLUSTER, name, {"metadata": {"annotations": {DELETION_PROTECTION: "true"}}}, TEAM)

    backup_file.restore(env, backup_file.take(env))

    assert is_deleting(env.client.get(CLUSTER, name, TEAM))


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
