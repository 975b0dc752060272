"""Tests of the limit on the replicas of a pool. The other limits are tested in `tests/unit/test_limits.py`."""

from __future__ import annotations

import pytest
from tests.support.environment import TEAM, Harness
from tests.support.pool_machines import NAME, POOL, MemberPool

from captf_controllers.api.kinds import MACHINE_POOL

REFUSAL = "requests 10001 replicas, but a pool can have 10000"


@pytest.mark.parametrize(("replicas", "applies"), [(10_000, True), (10_001, False)])
def test_pool_applies_at_most_10000_replicas_and_stays_deletable(
    harness: Harness, replicas: int, applies: bool
) -> None:
    harness.provisioned(POOL, NAME)
    harness.client.patch(MACHINE_POOL, NAME, {"spec": {"replicas": replicas}}, TEAM)
    harness.settle(POOL, NAME)
    assert len(harness.jobs(NAME, op="apply")) == 1 + applies
    if not applies:
        assert REFUSAL in harness.condition(POOL, NAME, "DependenciesReady")["message"]
        harness.delete(POOL, NAME)
        harness.settle(POOL, NAME)
        assert harness.running_job(NAME, op="destroy")


def test_pool_with_too_many_replicas_adds_no_member(harness: Harness) -> None:
    pool = MemberPool(harness)
    pool.create(replicas=2)
    pool.change(replicas=10_001)
    pool.settle()
    assert len(pool.members()) == 2
    assert REFUSAL in pool.condition()[1]
