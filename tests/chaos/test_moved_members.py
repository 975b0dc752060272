"""A pool's member whose Node has outlived the loss of its VM is not replaced when that Node goes down."""

from __future__ import annotations

import pytest
from tests.chaos import actions
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import POOL_REF, ObjectRef
from tests.chaos.cluster_api import NODE_TIMEOUT
from tests.chaos.fleet import CONFIRM_SECONDS, NODE_SECONDS, PLAIN_VMS, SHAPES, Fleet, Shape
from tests.chaos.invariants import conditions_of
from tests.chaos.test_host_maintenance import OUTLIVE_SECONDS, migrate, servers
from tests.chaos.test_overlapping_faults import restore_management_cluster
from tests.chaos.test_workflows import BACKOFF_SECONDS, Event, check, crash, rotate_key

from captf_controllers.api import annotations as keys
from captf_controllers.api.kinds import MACHINE
from captf_controllers.runner.plan.missing import MAX_MISSING
from captf_runtime.objects import annotations_of

OUTAGE_SECONDS = NODE_SECONDS + BACKOFF_SECONDS + 2 * CONFIRM_SECONDS


@pytest.fixture(params=SHAPES, ids=lambda shape: shape.name)
def fleet(module_env: CheckedEnvironment, request: pytest.FixtureRequest) -> Fleet:
    shape: Shape = request.param
    return Fleet(module_env, shape, size=0, members=2)


def marks(fleet: Fleet, ref: ObjectRef) -> set[str]:
    return annotations_of(fleet.env.peek(MACHINE, ref.name)).keys() & {
        keys.INSTANCE_MISSED,
        keys.SKIP_REMEDIATION,
    }


def lose_node_of_moved_member(fleet: Fleet, event: Event = check) -> ObjectRef:
    ref = fleet.members[0]
    migrate(fleet, ref)
    fleet.run(5)
    event(fleet, ref)
    actions.cut_off_node(fleet.env, ref, True)
    fleet.run(OUTAGE_SECONDS)
    return ref


@pytest.mark.parametrize("event", [check, crash, rotate_key, restore_management_cluster])
def test_moved_member_survives_an_outage_of_its_node(fleet: Fleet, event: Event) -> None:
    cloud = fleet.env.cloud
    resources = cloud.tracked(fleet.members[0])
    ref = lose_node_of_moved_member(fleet, event)
    assert (cloud.tracked(ref), cloud.excused) == (resources, set())
    assert marks(fleet, ref) == {keys.INSTANCE_MISSED, keys.SKIP_REMEDIATION}
    assert not marks(fleet, fleet.members[1])

    cloud.migrated.clear()
    actions.cut_off_node(fleet.env, ref, False)
    fleet.wait_for("a check finds the VM", lambda: not marks(fleet, ref), 2 * BACKOFF_SECONDS)
    fleet.wait_until_pool_is_complete(within=BACKOFF_SECONDS)
    assert cloud.tracked(ref) == resources


def test_user_replaces_a_moved_member_by_deleting_its_machine(fleet: Fleet) -> None:
    ref = lose_node_of_moved_member(fleet)
    actions.delete_by_hand(fleet.env, ref, "server")
    fleet.delete_machine(ref)
    fleet.wait_until_destroyed(ref, within=3 * BACKOFF_SECONDS)
    fleet.wait_until_pool_is_complete(within=BACKOFF_SECONDS)


def test_deleted_vm_is_replaced_although_its_node_was_ready_at_the_first_miss(fleet: Fleet) -> None:
    ref = fleet.members[0]
    fleet.node_seconds = 300
    actions.delete_by_hand(fleet.env, ref, "server")
    check(fleet, ref)
    fleet.run(5)
    assert marks(fleet, ref) == {keys.INSTANCE_MISSED}
    fleet.wait_for("the member is replaced", lambda: ref not in fleet.members, 300 + OUTAGE_SECONDS)


def test_short_miss_leaves_no_record(fleet: Fleet) -> None:
    ref = fleet.members[0]
    fleet.env.cloud.migrated.update(servers(fleet, ref))
    check(fleet, ref)
    fleet.env.cloud.migrated.clear()
    fleet.run(BACKOFF_SECONDS)
    assert not marks(fleet, ref)


def test_move_is_recorded_while_a_job_hangs(fleet: Fleet) -> None:
    cloud, ref = fleet.env.cloud, fleet.members[0]
    resources = cloud.tracked(ref)
    cloud.migrated.update(servers(fleet, ref))
    check(fleet, ref)
    fleet.hanging.add(POOL_REF)
    fleet.run(OUTLIVE_SECONDS)
    actions.cut_off_node(fleet.env, ref, True)
    fleet.run(2 * NODE_SECONDS + NODE_TIMEOUT.seconds)
    fleet.hanging.clear()
    fleet.run(OUTAGE_SECONDS)
    assert ref in fleet.members
    assert cloud.tracked(ref) == resources


def test_moved_member_stays_exempt_if_the_result_lists_only_others(module_env: CheckedEnvironment) -> None:
    fleet = Fleet(module_env, PLAIN_VMS, size=0, members=MAX_MISSING + 1)
    ref = lose_node_of_moved_member(fleet)
    module_env.cloud.migrated.update(module_env.cloud.tracked(POOL_REF, "server"))
    check(fleet, ref)
    assert marks(fleet, ref) == {keys.INSTANCE_MISSED, keys.SKIP_REMEDIATION}


def test_condition_says_to_delete_the_moved_vm_before_its_machine(fleet: Fleet) -> None:
    lose_node_of_moved_member(fleet)
    message = conditions_of(fleet.env.get(*POOL_REF))["MembersReady"]["message"]
    assert "Move the VM back, or delete it on that host and then delete Machine" in message
