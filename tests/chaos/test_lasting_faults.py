"""Faults that last through a destroy, an apply, a health check or a move lose nothing.

The other sequences end their faults first, so that they can require a recovery. These require only the invariants,
and draw one value for each circumstance, so that a few sequences cover many combinations.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence

import pytest
from tests.chaos import actions, machine_pool, moves, starting_points
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import ALL_REFS, CLUSTER_REF, MACHINE_REF, POOL_REF, Module, ObjectRef
from tests.chaos.cluster_api import STARTUP_TIMEOUT
from tests.chaos.fleet import NODE_SECONDS, PLAIN_VMS, WITH_DATA, WITH_MACS, WITH_NETWORK, Fleet, Shape
from tests.chaos.fleet_events import (
    Event,
    check,
    delete_server,
    reuse_id_at_once,
    rotate_key,
    select_other_account,
)
from tests.chaos.fleet_faults import power_off, power_on
from tests.chaos.host_events import REFRESH_SECONDS, migrate
from tests.chaos.profile import chaos_profile
from tests.chaos.stateful_machines import OUTAGE_SECONDS
from tests.support.environment import TEAM

from captf_controllers.api import annotations as keys
from captf_controllers.api import labels, names
from captf_controllers.api.kinds import MACHINE
from captf_runtime.objects import LEASE

#: Longer than any sequence.
FOREVER = 10**6
#: The time for a first miss and for two retries.
RETRY_SECONDS = 300
WITH_SERVER_OF_CLUSTER = Shape("MAC addresses, and a cluster with a server", Module(), WITH_MACS.machine)


def nothing(*_: object) -> None:
    """The usual value of a circumstance."""


def draw(
    chance: random.Random, events: Sequence[Callable[..., object]], target: object, ref: ObjectRef
) -> None:
    """Run and print one of the events."""
    event = chance.choice(events)
    print(event.__name__, ref.name)
    event(target, ref)


# Destroys and applies


def deny_server(fleet: Fleet, ref: ObjectRef) -> None:
    actions.respond_not_found(fleet.env, ref, FOREVER, "server")


def miss_server(fleet: Fleet, ref: ObjectRef) -> None:
    deny_server(fleet, ref)
    check(fleet, ref)


def miss_disk(fleet: Fleet, ref: ObjectRef) -> None:
    actions.respond_not_found(fleet.env, ref, FOREVER, "disk")
    check(fleet, ref)


def miss_stopped_server(fleet: Fleet, ref: ObjectRef) -> None:
    power_off(fleet, ref)
    miss_server(fleet, ref)


def miss_server_that_starts(fleet: Fleet, ref: ObjectRef) -> None:
    """The Node becomes Ready after a check has missed its server."""
    miss_stopped_server(fleet, ref)
    power_on(fleet, ref)
    actions.update_node(fleet.env, ref)


def migrate_and_stop(fleet: Fleet, ref: ObjectRef) -> None:
    fleet.wait_for("no Job runs", lambda: not fleet.env.unfinished_jobs(ref), RETRY_SECONDS)
    migrate(fleet, ref)
    power_off(fleet, ref)


def reuse_id_after_a_miss(fleet: Fleet, ref: ObjectRef) -> None:
    power_off(fleet, ref)
    delete_server(fleet, ref)


def reuse_id_without_a_miss(fleet: Fleet, ref: ObjectRef) -> None:
    power_off(fleet, ref)
    reuse_id_at_once(fleet, ref)


def end_denials(fleet: Fleet, ref: ObjectRef) -> None:
    for name in fleet.env.cloud.tracked(ref):
        fleet.env.cloud.denied.pop(name, None)


def fail_lookup(fleet: Fleet, ref: ObjectRef) -> None:
    """Let a data source fail, so that the destroy runs without a refresh."""
    actions.retire_image(fleet.env, ref.workload)


def select_other_account_after_a_rotation(fleet: Fleet, ref: ObjectRef) -> None:
    rotate_key(fleet, ref)
    check(fleet, ref)
    select_other_account(fleet, ref)


MISSES: list[Event] = [nothing, deny_server, miss_server, miss_stopped_server, miss_server_that_starts]
KEYS: list[Event] = [*[nothing] * 3, select_other_account, select_other_account_after_a_rotation]


@pytest.mark.parametrize("seed", range(chaos_profile(24).max_examples))
def test_random_faults_during_the_destroy_of_machines(module_env: CheckedEnvironment, seed: int) -> None:
    chance = random.Random(seed)
    fleet = Fleet(module_env, WITH_SERVER_OF_CLUSTER, size=3)
    machines = fleet.machines
    for ref in machines:
        fleet.stop_remediation(ref)
        faults = [*MISSES, miss_disk, migrate_and_stop, reuse_id_after_a_miss, reuse_id_without_a_miss]
        draw(chance, faults, fleet, ref)
    draw(chance, KEYS, fleet, machines[0])
    for ref in machines:
        draw(chance, [nothing, nothing, end_denials], fleet, ref)
        draw(chance, [nothing, nothing, power_off], fleet, ref)
        draw(chance, [nothing, fail_lookup, fail_lookup], fleet, ref)
        fleet.delete_machine(ref)
    if fleet.run(RETRY_SECONDS, until=lambda: fleet.refs == [CLUSTER_REF]):
        deny_server(fleet, CLUSTER_REF)
        actions.delete(module_env, CLUSTER_REF)
        fleet.run(RETRY_SECONDS)
        assert module_env.has_finalizer(CLUSTER_REF), "the cluster's destroy has found none of its resources"


def scale_out(fleet: Fleet, ref: ObjectRef) -> None:
    machine_pool.scale(fleet.env, 3)


def delete_pool_without_a_refresh(fleet: Fleet, ref: ObjectRef) -> None:
    fail_lookup(fleet, ref)
    actions.delete(fleet.env, POOL_REF)


@pytest.mark.parametrize("seed", range(chaos_profile(10).max_examples))
def test_random_faults_during_the_change_of_a_pool(module_env: CheckedEnvironment, seed: int) -> None:
    chance = random.Random(seed)
    fleet = Fleet(module_env, chance.choice([PLAIN_VMS, WITH_DATA]), size=0, members=2)
    ref = fleet.members[0]
    draw(chance, MISSES[1:], fleet, ref)
    draw(chance, [scale_out, scale_out, delete_pool_without_a_refresh], fleet, ref)
    fleet.run(2 * RETRY_SECONDS)


# Health checks

#: None of these policies has a stopped server replaced within a sequence.
POLICIES = [
    {"annotateMachine": False, "unhealthyThreshold": 1},
    {"annotateMachine": True, "unhealthyThreshold": 1, "instances": "Terminated"},
    {"annotateMachine": True, "unhealthyThreshold": 99},
]


def stop_under_another_policy(fleet: Fleet, ref: ObjectRef, chance: random.Random) -> None:
    fleet.env.patch(*CLUSTER_REF, {"spec": {"defaults": {"remediation": chance.choice(POLICIES)}}})
    fleet.env.cloud.health_checks[ref] = "stateful"
    power_off(fleet, ref)
    fleet.run(NODE_SECONDS + REFRESH_SECONDS)


def stop_after_an_exemption_by_a_user(fleet: Fleet, ref: ObjectRef, chance: random.Random) -> None:
    actions.annotate_machine(fleet.env, ref, keys.SKIP_REMEDIATION, "")
    fleet.env.cloud.health_checks[ref] = "default"
    power_off(fleet, ref)
    fleet.run(OUTAGE_SECONDS)


def lose_node_reference(fleet: Fleet, ref: ObjectRef, chance: random.Random) -> None:
    """Drop the status of a Machine with etcd or data, as a move does if the target cannot reach the Node."""
    env = fleet.env
    if fleet.shape != WITH_DATA:
        env.client.patch(MACHINE, ref.name, {"metadata": {"labels": {labels.CONTROL_PLANE: ""}}}, TEAM)
        fleet.run(1)
    env.cloud.nodes.remove(ref)
    env.client.patch(
        MACHINE, ref.name, {"status": {"nodeRef": None, "conditions": None}}, TEAM, subresource="status"
    )
    fleet.run(60)
    actions.advance_time(env, ref, STARTUP_TIMEOUT.total_seconds())
    fleet.run(60)


@pytest.mark.parametrize("seed", range(chaos_profile(6).max_examples))
def test_random_outages_replace_no_machine_that_is_to_be_kept(
    module_env: CheckedEnvironment, seed: int
) -> None:
    chance = random.Random(seed)
    fleet = Fleet(module_env, chance.choice([WITH_NETWORK, WITH_NETWORK, WITH_DATA]), size=3)
    machines = fleet.machines
    events = [stop_under_another_policy, stop_after_an_exemption_by_a_user, lose_node_reference]
    for ref, event in zip(machines, chance.sample(events, len(events)), strict=True):
        print(event.__name__, ref.name)
        event(fleet, ref, chance)
    assert fleet.machines == machines


# Moves


def start_job(env: CheckedEnvironment, ref: ObjectRef) -> None:
    actions.request_run(env, ref, "refresh", "1")
    for _ in range(3):
        env.checked_reconcile(ref)
    actions.start_job(env, ref)


def start_job_and_lose_its_lease(env: CheckedEnvironment, ref: ObjectRef) -> None:
    start_job(env, ref)
    env.remove(LEASE, names.run_lease(ref.suffix))


def delete_job_whose_pod_stays(env: CheckedEnvironment, ref: ObjectRef) -> None:
    start_job(env, ref)
    actions.delete_running_job(env, ref, "unchanged", pod_stays=True)


def drain(env: CheckedEnvironment, ref: ObjectRef) -> None:
    actions.start_drain(env, MACHINE_REF)


def drain_behind_the_cache(env: CheckedEnvironment, ref: ObjectRef) -> None:
    env.cache.lag({MACHINE.kind: 100})
    drain(env, ref)


def drain_paused_objects(env: CheckedEnvironment, ref: ObjectRef) -> None:
    for one in ALL_REFS:
        actions.pause_object(env, one, True)
    actions.run_normally(env, 2)
    drain(env, ref)


@pytest.mark.parametrize("seed", range(chaos_profile(12).max_examples))
def test_random_work_before_the_pause_delays_a_move(module_env: CheckedEnvironment, seed: int) -> None:
    env = module_env
    chance = random.Random(seed)
    starting_points.reset(env, starting_points.all_ready)
    actions.run_normally(env, 2, seconds=1)
    ref = chance.choice(ALL_REFS)
    draw(chance, [nothing, nothing, nothing, drain_paused_objects], env, ref)
    events = [start_job_and_lose_its_lease, delete_job_whose_pod_stays, drain, drain_behind_the_cache]
    moves.move_cluster(env, ref, lambda env, ref: draw(chance, events, env, ref))
