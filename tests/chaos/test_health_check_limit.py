"""A pool deletes no member while the limit of its MachineHealthCheck forbids that."""

from __future__ import annotations

import pytest
from tests.chaos import actions, cluster_api
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import ObjectRef
from tests.chaos.fleet import NODE_SECONDS, WITH_NETWORK, Fleet

TIMEOUT_SECONDS = cluster_api.NODE_TIMEOUT.total_seconds()


@pytest.fixture
def fleet(module_env: CheckedEnvironment) -> Fleet:
    fleet = Fleet(module_env, WITH_NETWORK, size=0, members=2)
    cluster_api.set_limit(module_env, 1)
    return fleet


def report_nodes(env: CheckedEnvironment, members: list[ObjectRef], *, silent: bool) -> None:
    """Change the Nodes of the members, and let the health check act on that while no manager runs."""
    for ref in members:
        actions.cut_off_node(env, ref, silent)
        actions.update_node(env, ref)
    env.advance(TIMEOUT_SECONDS + 1)
    for ref in members:
        actions.check_health(env, ref)


@pytest.mark.parametrize("manager_sees_the_recovery", [True, False])
def test_member_that_has_recovered_is_kept_in_a_later_outage(
    fleet: Fleet, manager_sees_the_recovery: bool
) -> None:
    env, members = fleet.env, fleet.members
    report_nodes(env, members[:1], silent=True)
    assert cluster_api.machine_condition(env, members[0], "OwnerRemediated")
    report_nodes(env, members[:1], silent=False)
    if manager_sees_the_recovery:
        fleet.run(1)
    report_nodes(env, members, silent=True)
    fleet.run(TIMEOUT_SECONDS)
    assert fleet.members == members

    actions.cut_off_node(env, members[1], False)
    fleet.wait_for("the silent member is replaced", lambda: members[0] not in fleet.members, 2 * NODE_SECONDS)
    fleet.wait_until_pool_is_complete()
    assert members[1] in fleet.members
