"""`kubectl replace` drops a pool's `spec.providerIDList`, which has the IDs that its outputs lack."""

from __future__ import annotations

import pytest
from tests.chaos import actions
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import POOL_REF, ObjectRef
from tests.chaos.fleet import JOB_SECONDS, NODE_SECONDS, PLAIN_VMS, Fleet
from tests.chaos.fleet_events import Event
from tests.chaos.fleet_faults import check_with_another_module
from tests.support.environment import TEAM

from captf_controllers.api.kinds import MACHINE_POOL


def start_check_that_misses_a_silent_member(fleet: Fleet, ref: ObjectRef) -> None:
    actions.delete_by_hand(fleet.env, ref, "server")
    fleet.run(NODE_SECONDS + 5)


@pytest.mark.parametrize("doubt", [start_check_that_misses_a_silent_member, check_with_another_module])
def test_replaced_manifest_keeps_the_provider_ids(module_env: CheckedEnvironment, doubt: Event) -> None:
    env = module_env
    fleet = Fleet(env, PLAIN_VMS, size=0, members=2)
    members = fleet.members
    listed = env.get(*POOL_REF)["spec"]["providerIDList"]
    env.client.patch(MACHINE_POOL, POOL_REF.name, {"spec": {"providerIDList": listed}}, TEAM)
    doubt(fleet, members[0])

    assert actions.replace_with_manifest(env, POOL_REF)
    fleet.run(JOB_SECONDS + 5)
    assert fleet.members == members
    assert {*listed} <= {*env.get(*POOL_REF)["spec"]["providerIDList"]}
