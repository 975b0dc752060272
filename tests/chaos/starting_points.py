"""The situations in which a random sequence starts. Each would take the search many steps to reach by chance."""

from __future__ import annotations

from collections.abc import Callable

from tests.chaos import actions
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import ALL_REFS, CLUSTER_REF, MACHINE_REF, POOL_REF, Module
from tests.chaos.fleet import REMEDIATION

StartingPoint = Callable[[CheckedEnvironment], None]


def reset(env: CheckedEnvironment, start: StartingPoint) -> None:
    env.start_from(start.__name__, lambda: start(env))


def no_objects(env: CheckedEnvironment) -> None:
    """The namespace is empty."""


def cluster_ready(env: CheckedEnvironment) -> None:
    env.provisioned(*CLUSTER_REF)


def all_ready(env: CheckedEnvironment) -> None:
    for ref in ALL_REFS:
        env.provisioned(*ref)


def all_ready_with_parts(env: CheckedEnvironment) -> None:
    """The modules have several resources and providers, and the machine has a Ready Node."""
    env.cloud.modules = {
        CLUSTER_REF: Module(parts=("role", "record")),
        MACHINE_REF: Module(parts=("record", "timer")),
        POOL_REF: Module(parts=("role",)),
    }
    env.cloud.nodes.add(MACHINE_REF)
    all_ready(env)
    actions.update_node(env, MACHINE_REF)


def stateful_machine_cut_off(env: CheckedEnvironment) -> None:
    """The machine has an inventory record and a MachineHealthCheck. Its server runs, but its Node has gone silent."""
    parts = ("inventory_virtual_machine",)
    env.cloud.modules[MACHINE_REF] = Module(parts=parts, reads_health=False, server_type="hcloud_server")
    env.cloud.nodes.add(MACHINE_REF)
    env.cloud.health_checks[MACHINE_REF] = "stateful"
    env.provisioned(*CLUSTER_REF, defaults={"remediation": REMEDIATION})
    env.provisioned(*MACHINE_REF)
    actions.update_node(env, MACHINE_REF)
    actions.cut_off_node(env, MACHINE_REF, True)
    actions.advance_time(env, MACHINE_REF, 120)
    actions.update_node(env, MACHINE_REF)


def cluster_applying(env: CheckedEnvironment) -> None:
    env.add(*CLUSTER_REF)
    env.settle(*CLUSTER_REF)


def machine_and_pool_applying(env: CheckedEnvironment) -> None:
    cluster_ready(env)
    for ref in (MACHINE_REF, POOL_REF):
        env.add(*ref)
        env.settle(*ref)


def pool_replacing(env: CheckedEnvironment) -> None:
    """The Job of an approved apply that replaces the pool's resource has been created."""
    all_ready(env)
    actions.change_zone(env, POOL_REF, "b")
    for _ in range(5):
        env.advance(1)
        env.settle(*POOL_REF)
        actions.approve_plans(env, POOL_REF)
        env.settle(*POOL_REF)
        if env.run_of(job := env.running_job(POOL_REF.name)).op == "apply" and env.cloud.approved_plans:
            return
        env.runner.finish(job)
    raise AssertionError("the apply of the pool did not start")


def cluster_change_blocked(env: CheckedEnvironment) -> None:
    """A change of zone waits for an approval."""
    cluster_ready(env)
    actions.change_zone(env, CLUSTER_REF, "b")
    env.advance(1)
    env.settle(*CLUSTER_REF)
    env.runner.finish(env.running_job(CLUSTER_REF.name, op="apply"))
    env.settle(*CLUSTER_REF)


def cluster_deleted_with_blocked_change(env: CheckedEnvironment) -> None:
    cluster_change_blocked(env)
    actions.delete(env, CLUSTER_REF)
    env.settle(*CLUSTER_REF)


def all_with_wrong_key(env: CheckedEnvironment) -> None:
    """The identity's Secret has just got a key of another account."""
    all_ready(env)
    actions.replace_key(env, CLUSTER_REF, actions.OTHER_ACCOUNT)


def state_restore_failed(env: CheckedEnvironment) -> None:
    """The cluster still has the annotation that requested a state restore, whose Job failed."""
    cluster_ready(env)
    actions.request_state_restore(env, CLUSTER_REF, "oldest")
    env.advance(1)
    env.settle(*CLUSTER_REF)
    env.runner.finish(env.running_job(CLUSTER_REF.name, op="restore"), "failed")
    env.settle(*CLUSTER_REF)
    env.cloud.requested_restores.clear()


def all_deleting(env: CheckedEnvironment) -> None:
    all_ready(env)
    for ref in ALL_REFS:
        actions.delete(env, ref)
    for ref in reversed(ALL_REFS):
        env.settle(*ref)


ALL: list[StartingPoint] = [
    all_ready,
    cluster_ready,
    cluster_applying,
    machine_and_pool_applying,
    pool_replacing,
    cluster_change_blocked,
    cluster_deleted_with_blocked_change,
    all_with_wrong_key,
    state_restore_failed,
    all_deleting,
    stateful_machine_cut_off,
    no_objects,
]
