"""No Job of a pool drops or changes a member's VM whose new name is in doubt, and no plan offers that."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from tests.support.environment import TEAM, Harness
from tests.support.pool_cloud import CloudPool
from tests.support.pool_machines import NAME, POOL

from captf_controllers.api.kinds import TERRAFORM_PLAN

DOWN = "Unknown/NodeReadyUnknown"
READY = "True/NodeReady"


@pytest.fixture
def pool(harness: Harness) -> CloudPool:
    pool = CloudPool(harness)
    pool.start(3, "a")
    defaults = {"remediation": {"annotateMachine": True}}
    harness.patch("TerraformCluster", "prod", {"spec": {"defaults": defaults}})
    pool.run_until_ready(seconds=1)
    return pool


def miss_once(pool: CloudPool, member: str) -> None:
    pool.set_conditions(member, NodeReady=DOWN)
    pool.hidden = {member}
    pool.harness.advance(3600)
    pool.run(3)
    pool.hidden = set()


def node_was_back(pool: CloudPool, member: str) -> None:
    miss_once(pool, member)
    pool.set_conditions(member, NodeReady=READY)
    pool.harness.reconcile(POOL, NAME)
    if pool.harness.get(POOL, NAME)["status"].get("activeJob"):
        pool.harness.finish_job(pool.harness.running_job(NAME), "failed")
    pool.set_conditions(member, NodeReady=DOWN)


def restored(pool: CloudPool, member: str) -> None:
    pool.set_conditions(member, NodeReady=DOWN)
    pool.harness.patch(POOL, NAME, {"metadata": {"annotations": {"captf.io/restored": "true"}}})


@pytest.mark.parametrize("situation", [node_was_back, restored])
def test_renamed_member_is_kept_until_its_name_is_restored(
    pool: CloudPool, situation: Callable[[CloudPool, str], None]
) -> None:
    harness = pool.harness
    member = max(pool.servers)
    situation(pool, member)
    pool.new_names = {member: "database"}
    pool.run(6, seconds=301)
    pool.change(replicas=4)
    pool.run(8, seconds=301)
    pool.run(3)
    assert f'"{member}" is now "database"' in pool.condition("DriftJobSucceeded")[1]
    assert (pool.terminating(), pool.failing(), pool.published()) == ([], [], set(pool.servers))
    assert not harness.events.of("RemediationRequested")
    assert not list(harness.reader.list(TERRAFORM_PLAN, TEAM))

    pool.new_names = {}
    pool.set_conditions(member, NodeReady=READY)
    pool.run_until_ready(seconds=301)
    assert (len(pool.servers), pool.destroyed) == (4, [])


def test_members_that_were_deleted_need_no_person_although_an_id_is_reused(pool: CloudPool) -> None:
    reused, deleted, kept = pool.servers
    del pool.servers[reused]
    miss_once(pool, reused)
    pool.reused_ids = {reused}
    pool.new_names = {reused: "another-customer"}
    for _ in range(20):
        pool.harness.reconcile(POOL, NAME)
        if pool.harness.get(POOL, NAME)["status"].get("activeJob", {}).get("operation") == "apply":
            break
        pool.tick(seconds=61)
    del pool.servers[deleted]
    pool.run(2)
    assert not list(pool.harness.reader.list(TERRAFORM_PLAN, TEAM))

    pool.run_until_ready(ticks=60)
    assert len(pool.servers) == 3
    assert kept in pool.servers
