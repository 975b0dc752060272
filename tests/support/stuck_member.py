"""A pool with a member whose destroy fails."""

from __future__ import annotations

from tests.support.environment import Harness
from tests.support.pool_cloud import CloudPool, Failure


def ready_pool(harness: Harness, replicas: int, zones: str, failure: Failure = "rejected") -> CloudPool:
    pool = CloudPool(harness, failure)
    pool.start(replicas, zones)
    harness.patch(
        "TerraformCluster", "prod", {"spec": {"defaults": {"remediation": {"annotateMachine": True}}}}
    )
    pool.run_until_ready()
    return pool


def with_stuck_member(harness: Harness) -> tuple[CloudPool, str]:
    """Return a pool of one member, and a second member whose first destroy has just failed."""
    pool = ready_pool(harness, 1, "a")
    (stuck,) = pool.protected = set(pool.servers)
    pool.delete_machine(stuck)
    pool.run(6)
    assert pool.condition()[1].startswith(f"The instance of member {stuck} could not be destroyed")
    assert pool.condition("InputsApplied")[0] == "True/InputsApplied"
    return pool, stuck
