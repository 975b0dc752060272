"""A pool with Machines follows the settings of its MachinePool, as a MachineDeployment follows its own."""

from __future__ import annotations

from typing import Any

import pytest
from tests.support.environment import TEAM, Harness
from tests.support.pool_cloud import BROKEN_OS, CloudPool
from tests.support.pool_machines import MEMBER, NAME, POOL

from captf_controllers.api.kinds import MACHINE
from captf_controllers.capi.node_health import is_node_ready
from captf_runtime.objects import SECRET, is_deleting


@pytest.fixture
def pool(harness: Harness) -> CloudPool:
    """Return a pool with one ready member in each of the zones a and b."""
    pool = CloudPool(harness)
    pool.start(2, "ab")
    pool.run_until_ready(seconds=1)
    return pool


def use_new_bootstrap_config(pool: CloudPool) -> None:
    pool.client.create(SECRET, {"metadata": {"name": "v2"}, "stringData": {"value": "#cloud-config\n"}}, TEAM)
    pool.change(template={"spec": {"bootstrap": {"dataSecretName": "v2"}}})


def test_old_member_stays_until_the_new_node_was_ready_for_min_ready_seconds(pool: CloudPool) -> None:
    pool.harness.advance(40)
    pool.change(template={"spec": {"version": "v1.34.0", "minReadySeconds": 40}})
    pool.run(3)
    assert (len(pool.published()), pool.terminating()) == (3, [])
    assert "has been Ready for minReadySeconds" in pool.condition()[1]
    delay = pool.harness.reconcile(POOL, NAME)
    assert 30 < delay <= 40
    pool.harness.advance(delay - 1)
    pool.harness.reconcile(POOL, NAME)
    assert pool.terminating() == []
    pool.harness.advance(1)
    pool.harness.reconcile(POOL, NAME)
    assert len(pool.terminating()) == 1


def test_new_bootstrap_configuration_replaces_the_members_one_at_a_time(pool: CloudPool) -> None:
    old = set(pool.servers)
    use_new_bootstrap_config(pool)
    for _ in range(14):
        pool.tick()
        assert 2 <= len(pool.servers) <= 3
    assert (set(pool.destroyed), pool.zones(), pool.condition()[0]) == (old, "ab", "True/MembersReady")


@pytest.mark.parametrize(
    ("domains", "zones", "replaced"), [("ba", "ab", 0), ("a", "aa", 1), ("cd", "cd", 2), ("abc", "ab", 2)]
)
def test_change_of_the_failure_domains(pool: CloudPool, domains: str, zones: str, replaced: int) -> None:
    pool.change(failureDomains=list(domains))
    pool.run_until_ready()
    assert (pool.zones(), len(pool.destroyed)) == (zones, replaced)


def test_max_surge_starts_no_apply_and_no_rollout(pool: CloudPool) -> None:
    before, applies = set(pool.servers), pool.applies
    pool.edit(maxSurge="100%")
    pool.run(3)
    assert (pool.members().keys(), pool.applies) == (before, applies)


@pytest.mark.parametrize("failure", ["not created", "never joins"])
def test_failure_inside_a_batch_keeps_the_replicas_working(harness: Harness, failure: str) -> None:
    pool = CloudPool(harness)
    pool.start(5, "a", fields={"maxSurge": "60%"})
    pool.run_until_ready(seconds=1)
    old = set(pool.servers)

    def tick() -> None:
        pool.tick()
        working = [one for one in pool.machines().values() if is_node_ready(one) and not is_deleting(one)]
        assert len(working) >= 5
        assert len(pool.servers) <= 8

    pool.change(template={"spec": {"version": "v1.34.0"}})
    for _ in range(12):
        harness.reconcile(POOL, NAME)
        if len(batch := sorted(pool.members().keys() - pool.servers.keys() - old)) > 1:
            break
        tick()
    assert (len(batch), len(pool.destroyed)) == (3, 1)

    if failure == "not created":
        pool.broken = {batch[0]}
    else:
        tick()
        pool.os[batch[0]] = BROKEN_OS
    for _ in range(6):
        tick()
    assert (len(pool.destroyed), pool.terminating()) == (1, [])

    pool.set_conditions(
        batch[0], HealthCheckSucceeded="False/NodeStartupTimeout", OwnerRemediated="False/Wait"
    )
    for _ in range(16):
        tick()
    assert old <= set(pool.destroyed)
    assert (len(pool.servers), pool.condition()[0]) == (5, "True/MembersReady")


def test_renewed_bootstrap_token_replaces_no_member(pool: CloudPool) -> None:
    before, applies = set(pool.servers), pool.applies
    pool.client.patch(
        SECRET, f"{NAME}-bootstrap", {"stringData": {"value": "#cloud-config\n# token\n"}}, TEAM
    )
    pool.run(3)
    assert (pool.members().keys(), pool.applies) == (before, applies)
    assert "staleMembers" not in pool.harness.get(POOL, NAME)["status"]


def test_members_of_an_earlier_release_are_not_replaced(pool: CloudPool) -> None:
    """Their MachinePool has changed since their creation, which that release ignored."""
    use_new_bootstrap_config(pool)
    pool.change(failureDomains=["c"])
    for name in pool.servers:
        pool.client.patch(MEMBER, name, {"spec": {"origin": None}}, TEAM)
    pool.run(4)
    assert (pool.zones(), pool.members().keys()) == ("ab", pool.servers.keys())


@pytest.mark.parametrize(
    "spec", [{"variables": {"size": "large"}}, {"source": {"image": "example.com/pool:v2"}}]
)
def test_status_counts_the_members_that_predate_a_change(pool: CloudPool, spec: dict[str, Any]) -> None:
    first, second = pool.servers
    pool.harness.patch(POOL, NAME, {"spec": spec})
    pool.change(replicas=3)
    for stale, replaced in ((2, first), (1, second)):
        pool.run_until_ready()
        assert pool.harness.get(POOL, NAME)["status"]["staleMembers"] == stale
        assert f"configuration has changed since the creation of {stale} member" in pool.condition()[1]
        pool.delete_machine(replaced)
    pool.run_until_ready()
    assert "staleMembers" not in pool.harness.get(POOL, NAME)["status"]


def test_machines_get_the_deletion_timeouts(pool: CloudPool) -> None:
    def timeouts() -> dict[str, Any]:
        pool.settle()
        return {name: machine["spec"].get("deletion") for name, machine in pool.machines().items()}

    draining, live = pool.servers
    wanted = {"nodeDrainTimeoutSeconds": 90, "nodeVolumeDetachTimeoutSeconds": 30}
    pool.change(replicas=1, template={"spec": {"deletion": wanted}})
    pool.delete(MACHINE, draining)
    assert timeouts() == {draining: wanted, live: wanted}

    pool.change(template={"spec": {"deletion": {"nodeDrainTimeoutSeconds": None}}})
    assert timeouts() == {draining: wanted, live: {"nodeVolumeDetachTimeoutSeconds": 30}}

    pool.harness.delete(POOL, NAME)
    pool.change(template={"spec": {"deletion": {"nodeDrainTimeoutSeconds": 5}}})
    assert [one["nodeDrainTimeoutSeconds"] for one in timeouts().values()] == [5, 5]
