"""A pool with Machines keeps its working members through changes of the key, blocked applies and restores."""

from __future__ import annotations

import pytest
from tests.support.environment import IDENTITY, OPERATOR, Harness
from tests.support.pool_cloud import WRONG_KEY, CloudPool
from tests.support.pool_machines import NAME, POOL

from captf_runtime.objects import SECRET


@pytest.fixture
def pool(harness: Harness) -> CloudPool:
    """Return a pool with two ready members that requests the remediation of terminated ones."""
    pool = CloudPool(harness)
    pool.start(2, "a")
    defaults = {"remediation": {"annotateMachine": True}}
    harness.patch("TerraformCluster", "prod", {"spec": {"defaults": defaults}})
    pool.run_until_ready(seconds=1)
    return pool


def set_key(pool: CloudPool, key: str) -> None:
    pool.client.patch(SECRET, f"{IDENTITY}-credentials", {"stringData": {"TOKEN": key}}, OPERATOR)


def change_variables(pool: CloudPool) -> None:
    pool.harness.patch(POOL, NAME, {"spec": {"variables": {"size": "large"}}})


@pytest.mark.parametrize("meanwhile", ["nothing", "scale-out", "scale-in", "failed apply"])
def test_wrong_key_makes_no_member_look_terminated(pool: CloudPool, meanwhile: str) -> None:
    before, replicas = set(pool.servers), {"nothing": 2, "scale-in": 1}.get(meanwhile, 3)
    pool.change(replicas=replicas)
    if meanwhile == "failed apply":
        pool.full_zones = {"a"}
        pool.tick()
    set_key(pool, WRONG_KEY)
    pool.run(10, seconds=130)
    assert (pool.servers.keys(), pool.harness.events.of("RemediationRequested")) == (before, [])
    assert before <= pool.members().keys()

    pool.full_zones = set()
    set_key(pool, "rotated")
    pool.run_until_ready(15)
    assert (len(pool.servers), len(pool.destroyed)) == (replicas, max(0, 2 - replicas))


@pytest.mark.parametrize("meanwhile", ["key", "variables", "key and variables", "variables and full zone"])
def test_dead_member_needs_no_approval(pool: CloudPool, meanwhile: str) -> None:
    dead, kept = pool.servers
    del pool.servers[dead]
    if "key" in meanwhile:
        set_key(pool, "rotated")
    if "variables" in meanwhile:
        change_variables(pool)
    if "full zone" in meanwhile:
        pool.full_zones = {"a"}
        pool.run(24, seconds=30)
        assert pool.published() == {kept}
        pool.full_zones = set()
    pool.run(3, seconds=130)
    pool.run_until_ready(20)
    assert (len(pool.published()), kept in pool.servers) == (2, True)
    assert pool.condition("InputsApplied")[0] == "True/InputsApplied"


def test_member_that_dies_during_its_drain_is_removed_after_a_change_of_the_variables(
    pool: CloudPool,
) -> None:
    dead, kept = pool.servers
    pool.delete_machine(dead)
    pool.set_conditions(dead, Deleting="True/DrainingNode")
    pool.run(3)
    del pool.servers[dead]
    change_variables(pool)
    pool.run_until_ready(20)
    assert (dead in pool.members(), kept in pool.servers, len(pool.servers)) == (False, True, 2)


@pytest.mark.parametrize("ticks", [1, 3], ids=["after the failed apply", "during the backoff"])
def test_failing_member_survives_the_loss_of_uids_and_status(pool: CloudPool, ticks: int) -> None:
    harness, before = pool.harness, set(pool.servers)
    pool.change(replicas=4)
    harness.reconcile(POOL, NAME)
    pool.broken = {min(pool.members().keys() - before)}
    pool.run(ticks)
    harness.patch(POOL, NAME, {"metadata": {"annotations": {"cluster.x-k8s.io/paused": ""}}})
    harness.settle(POOL, NAME)
    pool.restore_and_unpause()
    pool.run(8)
    assert (len(pool.published()), set(pool.failing()), pool.destroyed) == (3, pool.broken, [])
    assert harness.events.of("RemediationRequested") == []

    pool.broken = set()
    pool.run_until_ready(10)
    assert (len(pool.servers), pool.destroyed) == (4, [])


@pytest.mark.parametrize("replicas", [1, 2, 3])
def test_member_with_a_ready_node_outlasts_false_responses(pool: CloudPool, replicas: int) -> None:
    before = set(pool.servers)
    pool.hidden = {max(before)}
    pool.change(replicas=replicas)
    pool.run(8, seconds=130)
    assert (max(before) in pool.published(), pool.harness.events.of("RemediationRequested")) == (True, [])
    assert pool.published() == pool.servers.keys()

    pool.hidden = set()
    pool.run_until_ready(15, seconds=301)
    assert (len(pool.servers), len(pool.destroyed)) == (replicas, max(0, 2 - replicas))


def miss_once(pool: CloudPool) -> str:
    """Let the Node of a member go down, and one check miss its instance. Return the member."""
    member = max(pool.servers)
    pool.set_conditions(member, NodeReady="Unknown/NodeReadyUnknown")
    pool.hidden = {member}
    pool.harness.advance(70)
    pool.run(2)
    (ready,) = pool.members()[member]["status"]["conditions"]
    assert (ready["status"], ready["reason"]) == ("Unknown", "HealthUnknown")
    return member


@pytest.mark.parametrize("ending", ["the instance is found", "the Node is Ready"])
def test_member_that_is_missed_for_a_while_keeps_its_machine_and_its_node(
    pool: CloudPool, ending: str
) -> None:
    """Cluster API would delete the Node of a member whose provider ID the pool no longer publishes."""
    before = set(pool.servers)
    member = miss_once(pool)
    pool.run(4, seconds=61)
    assert pool.published() == before
    if ending == "the instance is found":
        pool.hidden = set()
    else:
        pool.set_conditions(member, NodeReady="True/NodeReady")
    pool.run(8, seconds=130)
    assert (pool.published(), pool.harness.events.of("RemediationRequested")) == (before, [])
    assert pool.harness.get(POOL, NAME)["status"]["replicas"] == 2


def test_missing_member_is_replaced_after_a_scheduled_second_check(pool: CloudPool) -> None:
    member = miss_once(pool)
    del pool.servers[member]
    pool.hidden = set()
    pool.harness.patch(POOL, NAME, {"spec": {"membershipRefreshIntervalSeconds": 3600}})
    missed = pool.harness.clock.monotonic()
    for _ in range(2):  # The silent Node starts a check before the second one is due.
        assert not pool.terminating()
        pool.harness.advance(pool.harness.settle(POOL, NAME))
        pool.run(2, seconds=0)
    pool.settle()
    assert pool.harness.clock.monotonic() - missed == pytest.approx(180, abs=5)
    assert pool.terminating() == [member]


def test_silent_node_of_a_member_starts_a_refresh(pool: CloudPool) -> None:
    pool.edit(membershipRefreshIntervalSeconds=3600)
    pool.harness.advance(180)
    member = max(pool.servers)
    pool.set_conditions(member, NodeReady="False/NodeNotReady")
    pool.settle()
    assert pool.is_idle(), "a kubelet that reports a problem shows that the instance runs"
    pool.set_conditions(member, NodeReady="Unknown/NodeReadyUnknown")
    pool.settle()
    assert pool.harness.running_job(NAME, op="refresh")


def test_missing_member_is_neither_created_again_nor_spared_its_drain_before_the_second_check(
    pool: CloudPool,
) -> None:
    member = miss_once(pool)
    pool.delete_machine(member)
    pool.set_conditions(member, Deleting="True/DrainingNode")
    pool.run(4)
    assert pool.members()[member]["status"].get("drained") is None
    assert (len(pool.servers), member in pool.published()) == (3, True), "only its replacement is created"


@pytest.mark.parametrize("ending", ["the instance is found", "the instance is deleted"])
def test_missed_member_whose_node_returns_is_not_created_again(pool: CloudPool, ending: str) -> None:
    member = miss_once(pool)
    pool.set_conditions(member, NodeReady="True/NodeReady")
    pool.run(2, seconds=130)
    assert member in pool.condition()[1]
    pool.change(replicas=3)
    pool.run(4)  # `CloudPool` fails if an apply does not leave a hidden member out.
    assert (len(pool.servers), member in pool.published()) == (3, True)

    pool.hidden = set()
    if ending == "the instance is deleted":
        del pool.servers[member]
    pool.run_until_ready(25, seconds=130)
    assert (len(pool.servers), member in pool.servers) == (3, ending == "the instance is found")


@pytest.mark.parametrize(
    ("misses", "expected"), [(1, (2, "True/InputsApplied")), (9, (4, "False/InputsApplyFailed"))]
)
def test_edit_whose_apply_misses_a_member_is_retried_and_offers_no_plan(
    pool: CloudPool, misses: int, expected: tuple[int, str]
) -> None:
    change_variables(pool)
    applies = 0
    for _ in range(16):
        pool.settle()
        is_apply = pool.harness.get(POOL, NAME)["status"].get("activeJob", {}).get("operation") == "apply"
        applies += is_apply
        pool.hidden = {max(pool.servers)} if is_apply and applies <= misses else set()
        pool.run(1, seconds=130)
    assert (applies, pool.condition("InputsApplied")[0]) == expected


def test_new_miss_neither_restarts_nor_shares_the_wait_of_an_earlier_one(pool: CloudPool) -> None:
    first, second = miss_once(pool), min(pool.servers)
    pool.set_conditions(second, NodeReady="Unknown/NodeReadyUnknown")
    pool.hidden.add(second)
    pool.harness.advance(120)
    pool.run(2)
    pool.harness.patch(POOL, NAME, {"spec": {"membershipRefreshIntervalSeconds": 3600}})
    assert pool.harness.settle(POOL, NAME) == pytest.approx(60, abs=10)
    pool.harness.advance(60)
    pool.run(2)
    pool.settle()
    assert (pool.terminating(), second in pool.published()) == ([first], True)


def test_pool_that_keeps_losing_instances_creates_none_again_after_a_single_miss(pool: CloudPool) -> None:
    pool.change(replicas=6)
    pool.run_until_ready(seconds=1)
    clock = pool.harness.clock
    *lost, survivor = sorted(pool.servers)
    for member in (*lost, survivor):
        if member == survivor:  # `CloudPool` fails if an apply runs while an instance is hidden.
            pool.set_conditions(member, NodeReady="Unknown/NodeReadyUnknown")
            pool.hidden = {member}
        else:
            del pool.servers[member]
        next_loss = clock.monotonic() + 130
        while clock.monotonic() < next_loss:
            pool.tick(68)
    assert pool.servers.keys().isdisjoint(lost)
    assert pool.published().isdisjoint(lost[:3])

    pool.hidden = set()
    pool.set_conditions(survivor, NodeReady="True/NodeReady")
    pool.run_until_ready()
    assert (len(pool.servers), survivor in pool.servers) == (6, True)


def test_overdue_second_check_does_not_end_the_wait_of_a_newer_miss(pool: CloudPool) -> None:
    first, second = miss_once(pool), min(pool.servers)
    pool.set_conditions(second, NodeReady="Unknown/NodeReadyUnknown")
    pool.hidden.add(second)
    pool.harness.advance(600)
    pool.tick()
    pool.settle()
    assert pool.terminating() == [first]


def test_apply_does_not_wait_for_a_second_check_that_fails(pool: CloudPool) -> None:
    miss_once(pool)
    change_variables(pool)
    pool.harness.advance(180)
    pool.settle()
    pool.harness.finish_job(pool.harness.running_job(NAME, op="refresh"), "failed")
    pool.settle()
    assert pool.harness.running_job(NAME, op="apply")


def test_new_identity_is_applied_although_the_second_check_has_lost_its_credentials(pool: CloudPool) -> None:
    member = miss_once(pool)
    del pool.servers[member]
    pool.hidden = set()
    pool.harness.lose_credentials()
    pool.harness.add_identity("new")
    pool.harness.advance(180)
    pool.edit(identityRef={"name": "new"})
    pool.run_until_ready(15)
    assert (len(pool.servers), member in pool.servers) == (2, False)


@pytest.mark.parametrize("while_", ["running", "paused", "booting", "not found"])
def test_member_that_is_restored_under_another_name_stays_tracked(harness: Harness, while_: str) -> None:
    pool = CloudPool(harness)
    pool.start(2, "a")
    pool.run_until_ready(seconds=1)
    before, member = set(pool.servers), max(pool.servers)
    pool.exempt(member)
    pool.set_conditions(member, NodeReady="Unknown/NodeReadyUnknown")
    pool.hidden = {member}
    pool.run(6, seconds=301)

    if while_ == "not found":  # Checks still miss it after the Node has returned.
        pool.set_conditions(member, NodeReady="True/NodeReady")
        pool.run(4, seconds=301)
    pool.hidden = set()
    pool.new_names = {member: "restored"}
    if while_ == "booting":  # Checks run before the Node returns.
        pool.run(4, seconds=301)
    if while_ == "paused":  # A check is overdue before Cluster API reports the Node.
        harness.patch(POOL, NAME, {"metadata": {"annotations": {"cluster.x-k8s.io/paused": ""}}})
        pool.tick(seconds=3600)
        harness.patch(POOL, NAME, {"metadata": {"annotations": {"cluster.x-k8s.io/paused": None}}})
        pool.run(4)
    if while_ != "not found":
        pool.set_conditions(member, NodeReady="True/NodeReady")
    pool.change(replicas=3)
    pool.run(10, seconds=301)
    assert (len(pool.servers), pool.published(), pool.destroyed) == (3, set(pool.servers), [])

    pool.new_names = {}
    pool.run_until_ready(seconds=301)
    assert before < pool.servers.keys()


def test_other_members_follow_the_checks_while_one_is_renamed(harness: Harness) -> None:
    pool = CloudPool(harness)
    pool.start(3, "a")
    pool.run_until_ready(seconds=1)
    renamed, returns, dies = pool.servers
    pool.hidden = {renamed, returns}
    for member in pool.hidden:
        pool.exempt(member)
        pool.set_conditions(member, NodeReady="Unknown/NodeReadyUnknown")
    pool.run(6, seconds=301)

    pool.hidden = set()
    pool.new_names = {renamed: "other"}
    pool.set_conditions(returns, NodeReady="True/NodeReady")
    del pool.servers[dies]
    pool.run(16, seconds=301)
    assert (len(pool.servers), pool.published()) == (3, set(pool.servers))
    assert pool.members().keys() & {renamed, returns, dies} == {renamed, returns}


@pytest.mark.parametrize(("has_new_keys", "applies"), [(False, 1), (True, 5)])
def test_apply_that_keeps_missing_what_a_refresh_finds_does_not_loop(
    pool: CloudPool, has_new_keys: bool, applies: int
) -> None:
    """Each new key allows one more attempt. Otherwise the apply has the usual backoff."""
    pool.change(replicas=3)
    operations: list[str | None] = []
    for number in range(10):
        if has_new_keys and operations[-1:] != ["apply"]:
            set_key(pool, f"rotated-{number}")
        pool.settle()
        operations.append(pool.harness.get(POOL, NAME)["status"].get("activeJob", {}).get("operation"))
        pool.hidden = set(pool.servers) if operations[-1] == "apply" else set()
        pool.tick()
    assert operations.count("apply") == applies
