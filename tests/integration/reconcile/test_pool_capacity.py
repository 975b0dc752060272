"""Pools with Machines on a cloud that is short of capacity: one failing member does not affect the others."""

from __future__ import annotations

import random
from typing import get_args

import pytest
from tests.chaos.profile import chaos_profile
from tests.support.environment import Harness
from tests.support.pool_cloud import NO_CAPACITY, CloudPool, Failure
from tests.support.pool_machines import NAME, POOL
from tests.support.stuck_member import ready_pool, with_stuck_member

from captf_controllers.advice.classification import classify
from captf_controllers.api.annotations import REMEDIATE_MACHINE
from captf_runtime.objects import Object, annotations_of, is_deleting

FAILURES = get_args(Failure)


@pytest.mark.parametrize("failure", ["rejected", "tainted"])
def test_partly_failed_scale_out_publishes_the_running_instance(harness: Harness, failure: Failure) -> None:
    pool = ready_pool(harness, 1, "ab", failure)
    pool.full_zones = {"b"}
    pool.change(replicas=3)
    pool.run(3)
    assert (pool.zones(), pool.published()) == ("aa", pool.servers.keys())
    (failed,) = pool.failing()
    (ready,) = pool.members()[failed]["status"]["conditions"]
    assert (ready["status"], ready["reason"]) == ("False", "ApplyFailed")
    assert NO_CAPACITY in ready["message"]
    assert pool.condition()[1].startswith(f"The instance of member {failed} could not be created")

    pool.change(replicas=2)
    pool.run_until_ready(seconds=1)
    assert (pool.zones(), pool.destroyed) == ("aa", [])


def test_pool_reports_that_its_new_members_keep_failing(harness: Harness) -> None:
    pool = CloudPool(harness, "plan")
    pool.start(1, "a")
    pool.run_until_ready()
    pool.full_zones = {"a"}
    pool.change(replicas=2)
    pool.run(9, seconds=10)
    assert pool.condition("ApplyJobSucceeded")[0].startswith("True/")
    assert pool.condition()[0] == "False/MemberCreationFailed"
    status, message = pool.condition("Ready")
    found = classify(harness.get(POOL, NAME))
    assert (status, found.state) == ("False/NotReady", "failed")
    assert NO_CAPACITY in message
    assert NO_CAPACITY in found.summary

    pool.full_zones = set()
    pool.run_until_ready()
    assert pool.condition("Ready")[0] == "True/Ready"


@pytest.mark.parametrize("failure", FAILURES)
def test_new_pool_finds_the_only_zone_with_capacity(harness: Harness, failure: Failure) -> None:
    pool = CloudPool(harness, failure)
    pool.full_zones = {"a", "b"}
    pool.start(3, "abc")
    pool.run_until_ready(80)
    assert (pool.zones(), pool.destroyed) == ("ccc", [])


def test_failing_member_backs_off_until_the_variables_change(harness: Harness) -> None:
    pool = ready_pool(harness, 1, "a")
    pool.full_zones = {"a"}
    pool.change(replicas=2)
    pool.run(3)
    (failed,) = pool.failing()
    assert 50 < harness.reconcile(POOL, NAME) <= 60
    applies = pool.applies
    pool.run(12, seconds=9)
    assert (pool.applies - applies, pool.members()[failed]["status"]["failure"]["count"]) == (2, 2)

    pool.full_zones = set()
    harness.patch(POOL, NAME, {"spec": {"variables": {"size": "small"}}})
    pool.run_until_ready(6, seconds=1)
    assert (failed in pool.servers, pool.failing()) == (True, [])
    assert harness.get(POOL, NAME)["status"]["staleMembers"] == 1


def test_dead_member_is_replaced_while_another_keeps_failing(harness: Harness) -> None:
    pool = ready_pool(harness, 2, "a")
    dead, kept = pool.servers
    pool.change(replicas=3)
    harness.reconcile(POOL, NAME)
    pool.broken = pool.members().keys() - pool.servers
    pool.run(3)
    (failing,) = pool.failing()
    for backoff in (60, 120, 240):
        harness.advance(backoff)
        pool.run(4)
    assert pool.members()[failing]["status"]["failure"]["count"] == 4
    del pool.servers[dead]
    pool.run(4, seconds=30)
    harness.advance(180)  # The second check is due.
    pool.run(10, seconds=30)
    assert (dead in pool.machines(), kept in pool.servers, len(pool.published())) == (False, True, 2)
    assert set(pool.failing()) == pool.broken


@pytest.mark.parametrize("node", ["Unknown/NodeStatusUnknown", "True/NodeReady"])
def test_dead_member_that_is_exempt_is_not_created_again(harness: Harness, node: str) -> None:
    pool = CloudPool(harness, "tainted")
    pool.start(2, "a")
    pool.run_until_ready(seconds=1)
    dead, kept = pool.servers
    pool.exempt(dead)
    del pool.servers[dead]
    pool.full_zones = {"a"}
    pool.run(4, seconds=190)  # Two refreshes find that the instance is gone.
    pool.stale_nodes = {dead}
    harness.patch(POOL, NAME, {"spec": {"variables": {"size": "large"}}})
    pool.settle()
    assert harness.running_job(NAME, op="apply")
    pool.set_conditions(dead, NodeReady=node)
    pool.run(6)
    assert (pool.failing(), pool.condition("InputsApplied")[0]) == ([], "True/InputsApplied")
    assert pool.published() == {dead, kept}


def test_failed_refresh_and_incomplete_outputs_replace_no_member(harness: Harness) -> None:
    """A wrong key fails the refresh. A failed apply may write outputs that omit a running instance."""
    pool = ready_pool(harness, 2, "a")
    harness.advance(130)
    pool.settle()
    harness.finish_job(harness.running_job(NAME, op="refresh"), "failed", tail="Error: access denied")
    harness.patch(POOL, NAME, {"spec": {"variables": {"size": "large"}}})
    pool.settle()
    harness.finish_job(harness.running_job(NAME, op="apply"), "failed")
    pool.lose_instance(min(pool.servers))
    pool.settle()
    assert (harness.events.of("RemediationRequested"), pool.failing()) == ([], [])
    assert {one["status"]["conditions"][0]["status"] for one in pool.members().values()} == {"True"}


def test_instance_that_cannot_be_destroyed_does_not_affect_the_others(harness: Harness) -> None:
    pool = ready_pool(harness, 3, "a")
    stuck, removed, dead = pool.servers
    pool.protected, pool.full_zones = {stuck}, {"a"}
    pool.delete_machine(stuck)
    pool.delete_machine(removed)
    pool.run(6)
    assert (pool.terminating(), len(pool.failing())) == ([stuck], 3)

    pool.full_zones = set()
    pool.run(10, seconds=61)
    assert (len(pool.published() - {stuck}), pool.failing()) == (3, [stuck])
    assert pool.condition()[0] == "False/MemberDestroying"

    pool.protected = set()
    pool.run_until_ready(seconds=300)
    assert (pool.destroyed, dead in pool.servers) == ([removed, stuck], True)


def test_member_that_cannot_be_destroyed_backs_off_and_does_not_stop_a_rollout(harness: Harness) -> None:
    pool, stuck = with_stuck_member(harness)
    applies = pool.applies
    pool.run(14, seconds=9)
    assert (pool.applies - applies, pool.members()[stuck]["status"]["failure"]["count"]) == (2, 2)
    pool.change(template={"spec": {"version": "v1.34.0"}})
    pool.run(10)
    assert [one["kubernetes_version"] for one in pool.servers.values()] == ["v1.33.0", "v1.34.0"]


@pytest.mark.parametrize("ticks", [0, 2], ids=["before a refresh", "after a refresh"])
def test_stuck_member_that_is_deleted_by_hand_is_not_created_again(harness: Harness, ticks: int) -> None:
    pool, stuck = with_stuck_member(harness)
    harness.patch(POOL, NAME, {"spec": {"membershipRefreshIntervalSeconds": 15}})
    del pool.servers[stuck]
    pool.run(ticks, seconds=20)
    pool.change(replicas=2)
    pool.run_until_ready(20)
    assert (stuck in pool.servers, pool.destroyed) == (False, [])


def test_failed_apply_of_all_members_keeps_its_backoff(harness: Harness) -> None:
    """Members must not be retried or moved while the applies fail without them."""
    pool = ready_pool(harness, 1, "ab")
    pool.change(replicas=2)
    for _ in range(6):
        pool.settle()
        pool.create_machines()
        harness.advance(1)
        harness.finish_job(harness.running_job(NAME, op="apply"), "failed", tail="Error: access denied")
        harness.advance(700)
    (failed,) = pool.failing()
    assert (pool.members()[failed]["status"]["failure"]["count"], pool.terminating()) == (1, [])


def disturb(pool: CloudPool, rng: random.Random, replicas: int, version: int) -> tuple[int, int]:
    """Make one random change to the cloud or the MachinePool. Return the replicas and the minor version."""
    match rng.choice(["scale", "scale", "upgrade", "capacity", "capacity", "kill", "protect"]):
        case "scale":
            replicas = rng.randint(1, 4)
        case "upgrade":
            version += 1
        case "capacity":
            pool.full_zones = set(rng.sample("abc", rng.randint(0, 3)))
        case "kill" if pool.servers:
            del pool.servers[rng.choice(list(pool.servers))]
        case "protect" if pool.servers:
            pool.protected.add(rng.choice(list(pool.servers)))
    pool.change(replicas=replicas, template={"spec": {"version": f"v1.{version}.0"}})
    return replicas, version


def is_remediated(machine: Object) -> bool:
    """Return whether a replacement is requested. Cluster API's request outlasts CAPTF's annotation."""
    conditions = {one["type"] for one in machine.get("status", {}).get("conditions", ())}
    return REMEDIATE_MACHINE in annotations_of(machine) or "OwnerRemediated" in conditions


@pytest.mark.parametrize("seed", range(chaos_profile(2 * len(FAILURES)).max_examples))
def test_random_failures_destroy_no_working_instance_and_the_pool_converges(
    harness: Harness, seed: int
) -> None:
    rng, replicas, version = random.Random(seed), 2, 33
    pool = ready_pool(harness, replicas, "abc", FAILURES[seed % len(FAILURES)])
    pool.full_zones = {"c"}
    drained: set[str] = set()
    for _ in range(45):
        if rng.random() < 0.4:
            replicas, version = disturb(pool, rng, replicas, version)
        known, terminating = pool.members().keys(), set(pool.terminating())
        harness.reconcile(POOL, NAME)
        pool.broken |= {name for name in pool.members() if name not in known and rng.random() < 0.15}

        members, machines = pool.members(), pool.machines()
        drained |= {name for name, one in members.items() if one.get("status", {}).get("drained")}
        staying = {name for name in members if not is_deleting(machines.get(name, members[name]))}
        removed = {
            name
            for name in set(pool.terminating()) - terminating
            if name in pool.servers and not is_remediated(machines[name])
        }
        if removed:
            assert not staying & set(pool.failing()), "a failed member could have been removed instead"
            assert len(staying) >= replicas
        pool.tick(rng.choice([1, 30, 130]))
        assert set(pool.destroyed) <= drained, "an instance was destroyed without a drain"

    pool.full_zones, pool.protected = set(), set()
    harness.advance(700)
    pool.run(3)  # A refresh finds the instances that have died.
    pool.run_until_ready(90, seconds=130)
    assert pool.published() == pool.servers.keys() == pool.members().keys()
    assert [one["kubernetes_version"] for one in pool.servers.values()] == [f"v1.{version}.0"] * replicas


def test_lost_member_whose_plan_fails_does_not_block_the_pool(harness: Harness) -> None:
    pool = CloudPool(harness, "plan")
    pool.start(2, "ab")
    pool.run_until_ready(seconds=1)
    (lost,) = (name for name, one in pool.servers.items() if one["failure_domain"] == "a")
    del pool.servers[lost]
    pool.full_zones = {"a"}
    pool.run(12, seconds=61)

    pool.change(replicas=3)
    pool.run_until_ready()
    assert pool.zones() == "bbb"
