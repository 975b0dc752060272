"""A pool's member whose Node has outlived the loss of its VM is not replaced when that Node goes down."""

from __future__ import annotations

import pytest
from tests.chaos import actions, machine_pool
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import CLUSTER_REF, POOL_REF, ObjectRef
from tests.chaos.cluster_api import NODE_TIMEOUT
from tests.chaos.fleet import (
    JOB_SECONDS,
    NODE_SECONDS,
    PLAIN_VMS,
    SHAPES,
    WITH_DATA,
    WITH_NETWORK,
    Fleet,
    Shape,
)
from tests.chaos.fleet_events import (
    BACKOFF_SECONDS,
    Event,
    check,
    crash,
    fail_next_job,
    rotate_key,
    use_wrong_key,
)
from tests.chaos.fleet_faults import power_off, power_on, restore_management_cluster
from tests.chaos.hidden_vms import OUTAGE_SECONDS, destroy_retained, end_move, lose_node_of_moved_member
from tests.chaos.host_events import OUTLIVE_SECONDS, REFRESH_SECONDS, migrate, servers
from tests.chaos.invariants import conditions_of
from tests.support.command_line import CommandLine
from tests.support.environment import TEAM

from captf_controllers.advice.classification import classify
from captf_controllers.api import annotations as keys
from captf_controllers.api.kinds import MACHINE, MACHINE_POOL, TERRAFORM_MACHINE_POOL_MACHINE
from captf_controllers.api.ledger_keys import MOVED_MEMBERS
from captf_controllers.api.names import durable_inputs_secret
from captf_controllers.runner.plan.missing import MAX_MISSING
from captf_runtime.objects import SECRET, annotations_of, name_of, uid_of

OVERRIDE_FOR_MOVED_VM = "after you have deleted the VM and any copies of its disks on its new host"


@pytest.fixture(params=SHAPES, ids=lambda shape: shape.name)
def fleet(module_env: CheckedEnvironment, request: pytest.FixtureRequest) -> Fleet:
    shape: Shape = request.param
    return Fleet(module_env, shape, size=0, members=2)


def marks(fleet: Fleet, ref: ObjectRef) -> set[str]:
    return annotations_of(fleet.env.peek(MACHINE, ref.name)).keys() & {
        keys.INSTANCE_MISSED,
        keys.SKIP_REMEDIATION,
    }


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


def members_message(fleet: Fleet) -> str:
    return str(conditions_of(fleet.env.get(*POOL_REF))["MembersReady"]["message"])


@pytest.mark.parametrize("end", ["moves back", "allow-missing"])
@pytest.mark.parametrize("event", [check, crash, fail_next_job, rotate_key, restore_management_cluster])
def test_destroy_of_a_moved_member_waits_while_its_node_is_down(fleet: Fleet, event: Event, end: str) -> None:
    cloud = fleet.env.cloud
    resources = cloud.tracked(fleet.members[0])
    ref = lose_node_of_moved_member(fleet)
    event(fleet, ref)
    fleet.run(NODE_SECONDS + JOB_SECONDS)
    fleet.delete_machine(ref)
    fleet.run(3 * BACKOFF_SECONDS)
    assert cloud.tracked(ref) == resources
    assert f"={uid_of(fleet.env.object_of(ref))}/allow-missing" in members_message(fleet)

    end_move(fleet, ref, end, ref)
    fleet.wait_until_destroyed(ref, within=3 * BACKOFF_SECONDS)
    fleet.wait_until_pool_is_complete(within=BACKOFF_SECONDS)
    assert (cloud.tracked(ref), cloud.left_running) == ([], set())
    assert MOVED_MEMBERS not in annotations_of(fleet.env.peek(SECRET, durable_inputs_secret(*POOL_REF)))


@pytest.mark.parametrize("deleted", ["Machine", "pool"])
def test_move_is_recorded_after_the_deletion(fleet: Fleet, deleted: str) -> None:
    env, ref = fleet.env, fleet.members[0]
    resources = env.cloud.tracked(ref)
    env.cloud.migrated.update(servers(fleet, ref))
    if deleted == "pool":
        actions.delete(env, POOL_REF)
    else:
        fleet.delete_machine(ref)
    fleet.run(REFRESH_SECONDS + OUTLIVE_SECONDS)
    actions.cut_off_node(env, ref, True)
    fleet.run(3 * BACKOFF_SECONDS)
    assert env.cloud.tracked(ref) == resources


@pytest.mark.parametrize("end", ["moves back", "allow-missing"])
@pytest.mark.parametrize("can_refresh", [True, False])
def test_destroy_of_the_pool_waits_for_a_moved_member(fleet: Fleet, can_refresh: bool, end: str) -> None:
    env = fleet.env
    ref = lose_node_of_moved_member(fleet)
    resources = env.cloud.tracked(POOL_REF)
    if not can_refresh:
        env.cloud.failing_lookups.add(POOL_REF)
    actions.delete(env, POOL_REF)
    for member in fleet.members:
        actions.cut_off_node(env, member, True)
    fleet.run(3 * BACKOFF_SECONDS)
    assert env.cloud.tracked(POOL_REF) == resources
    assert "moved to another host" in env.condition(*POOL_REF, "ApplyJobSucceeded")["message"]

    end_move(fleet, ref, end, POOL_REF)
    fleet.wait_until_destroyed(POOL_REF, within=3 * BACKOFF_SECONDS)
    assert not env.cloud.left_running


@pytest.mark.parametrize("successor", ["adoption", "command"])
def test_retained_state_keeps_the_record_of_a_moved_member(fleet: Fleet, successor: str, tmp_path) -> None:
    env = fleet.env
    ref = lose_node_of_moved_member(fleet)
    resources = {*env.cloud.existing}
    actions.set_deletion_policy(env, POOL_REF, "Retain")
    actions.delete(env, POOL_REF)
    fleet.wait_for("the state is retained", lambda: not env.object_of(POOL_REF), 300)
    for member in fleet.members:
        fleet.delete_machine(member)
    fleet.run(NODE_SECONDS)
    # The fleet does not run the controller that releases the members of a deleted pool.
    for name in map(name_of, env.stored(TERRAFORM_MACHINE_POOL_MACHINE)):
        env.client.patch(TERRAFORM_MACHINE_POOL_MACHINE, name, {"metadata": {"finalizers": None}}, TEAM)
    fleet.wait_for("the Machines are deleted", lambda: not env.stored(MACHINE), 300)
    env.cloud.cut_off |= env.cloud.nodes

    if successor == "command":
        env.remove(MACHINE_POOL, POOL_REF.name)
        destroy_retained(fleet, POOL_REF, tmp_path)
    else:
        env.add(*POOL_REF, machinePoolMachines=True, adoptRetainedState=True)
        machine_pool.scale(env, 2)
    fleet.run(3 * BACKOFF_SECONDS)
    assert {*env.cloud.existing} == resources
    if successor == "command":
        assert "moved to another host" in env.condition(*POOL_REF, "ApplyJobSucceeded")["message"]
    else:
        assert marks(fleet, ref) == {keys.INSTANCE_MISSED, keys.SKIP_REMEDIATION}


def test_move_that_only_the_machine_records_is_added_to_the_ledger(fleet: Fleet) -> None:
    env, secret = fleet.env, durable_inputs_secret(*POOL_REF)
    ref = lose_node_of_moved_member(fleet)
    env.client.patch(SECRET, secret, {"metadata": {"annotations": {MOVED_MEMBERS: None}}}, TEAM)
    fleet.run(5)
    assert annotations_of(env.peek(SECRET, secret))[MOVED_MEMBERS] == f'["{ref.name[-5:]}"]'


def test_deleted_vm_is_replaced_although_its_node_was_ready_at_the_first_miss(fleet: Fleet) -> None:
    ref = fleet.members[0]
    fleet.node_seconds = 300
    actions.delete_by_hand(fleet.env, ref, "server")
    check(fleet, ref)
    fleet.run(5)
    assert marks(fleet, ref) == {keys.INSTANCE_MISSED}
    fleet.wait_for("the member is replaced", lambda: ref not in fleet.members, 300 + OUTAGE_SECONDS)


def test_miss_with_an_untested_key_starts_the_ten_minutes(module_env: CheckedEnvironment) -> None:
    fleet = Fleet(module_env, WITH_NETWORK, size=0, members=1)
    (ref,) = fleet.members
    module_env.cloud.migrated.update(servers(fleet, ref))
    rotate_key(fleet, ref)
    check(fleet, ref)
    assert (
        "may select another cloud account" in module_env.condition(*POOL_REF, "DriftJobSucceeded")["message"]
    )
    assert marks(fleet, ref) == {keys.INSTANCE_MISSED}


@pytest.mark.parametrize(
    ("part", "account"),
    [("role", actions.HOME_ACCOUNT), ("record", actions.OTHER_ACCOUNT)],
    ids=["region", "account"],
)
def test_wrong_key_that_finds_a_global_resource_marks_no_member_as_moved(
    module_env: CheckedEnvironment, part: str, account: str
) -> None:
    module = WITH_NETWORK.machine._replace(parts=(part,))
    fleet = Fleet(
        module_env, WITH_NETWORK._replace(name=f"pool with a {part}", machine=module), size=0, members=2
    )
    ref = fleet.members[0]
    actions.replace_key(module_env, CLUSTER_REF, account, region="south")
    check(fleet, ref)
    fleet.run(OUTLIVE_SECONDS)
    assert not marks(fleet, ref)

    actions.delete_by_hand(module_env, ref, "server")
    fleet.rotate_key()
    fleet.wait_for("the member is replaced", lambda: ref not in fleet.members, 2 * OUTAGE_SECONDS)


def test_destroy_waits_for_a_member_that_has_moved_while_it_was_off(fleet: Fleet) -> None:
    env, ref = fleet.env, fleet.members[0]
    resources = env.cloud.tracked(ref)
    power_off(fleet, ref)
    env.cloud.migrated.update(servers(fleet, ref))
    check(fleet, ref)
    power_on(fleet, ref)
    fleet.run(NODE_SECONDS + 5)
    check(fleet, ref)
    actions.delete(env, POOL_REF)
    fleet.run(3 * BACKOFF_SECONDS)
    assert env.cloud.tracked(ref) == resources


@pytest.mark.parametrize("was_off", [True, False])
def test_destroy_that_cannot_refresh_starts_the_ten_minutes(fleet: Fleet, was_off: bool) -> None:
    env = fleet.env
    ref, other = fleet.members
    resources = env.cloud.tracked(ref)
    env.cloud.migrated.update(servers(fleet, ref))
    if was_off:
        power_off(fleet, ref)
        check(fleet, ref)
        power_on(fleet, ref)
        fleet.run(NODE_SECONDS + 5)
    env.cloud.failing_lookups.add(POOL_REF)
    actions.delete(env, POOL_REF)
    fleet.run(OUTLIVE_SECONDS + 2 * JOB_SECONDS)
    actions.cut_off_node(env, ref, True)
    fleet.run(3 * BACKOFF_SECONDS)
    assert annotations_of(env.peek(MACHINE, ref.name))[keys.INSTANCE_MISSED] == "moved"
    assert not marks(fleet, other)
    assert env.cloud.tracked(ref) == resources

    env.cloud.migrated.clear()
    env.cloud.failing_lookups.clear()
    fleet.wait_until_destroyed(POOL_REF, within=3 * BACKOFF_SECONDS)


def test_destroy_that_cannot_refresh_ends_the_ten_minutes_of_a_member_that_it_reads(fleet: Fleet) -> None:
    env = fleet.env
    returned, moved = fleet.members
    env.cloud.migrated.update(env.cloud.tracked(POOL_REF, "server"))
    env.cloud.failing_lookups.add(POOL_REF)
    actions.delete(env, POOL_REF)
    fleet.run(3 * JOB_SECONDS)
    assert marks(fleet, returned) == {keys.INSTANCE_MISSED}

    env.cloud.migrated.difference_update(servers(fleet, returned))
    fleet.run(OUTLIVE_SECONDS + BACKOFF_SECONDS)
    assert not marks(fleet, returned)
    assert annotations_of(env.peek(MACHINE, moved.name))[keys.INSTANCE_MISSED] == "moved"


def test_destroy_that_cannot_refresh_proceeds_if_it_reads_a_vm_that_a_check_has_missed(fleet: Fleet) -> None:
    env, ref = fleet.env, fleet.members[0]
    power_off(fleet, ref)
    env.cloud.migrated.update(servers(fleet, ref))
    check(fleet, ref)
    env.cloud.failing_lookups.add(POOL_REF)
    env.cloud.migrated.clear()
    power_on(fleet, ref)
    fleet.run(NODE_SECONDS + 5)
    actions.delete(env, POOL_REF)
    fleet.wait_until_destroyed(POOL_REF, within=BACKOFF_SECONDS)
    assert not env.cloud.left_running


def test_destroy_that_cannot_refresh_spares_the_vm_that_got_the_id_of_a_moved_member(fleet: Fleet) -> None:
    env, ref = fleet.env, fleet.members[0]
    resources = env.cloud.tracked(ref)
    power_off(fleet, ref)
    env.cloud.migrated.update(servers(fleet, ref))
    check(fleet, ref)
    env.cloud.failing_lookups.add(POOL_REF)
    power_on(fleet, ref)
    fleet.run(NODE_SECONDS + 5)
    env.cloud.reused_ids.update(servers(fleet, ref))
    actions.delete(env, POOL_REF)
    fleet.run(OUTLIVE_SECONDS + BACKOFF_SECONDS)
    assert env.object_of(POOL_REF)
    assert env.cloud.tracked(ref) == resources


@pytest.mark.parametrize("can_refresh", [True, False])
def test_destroy_does_not_wait_for_the_node_of_a_member_that_it_finds(
    fleet: Fleet, can_refresh: bool
) -> None:
    env = fleet.env
    actions.delete_by_hand(env, fleet.members[0], "server")
    if not can_refresh:
        env.cloud.failing_lookups.add(POOL_REF)
    actions.delete(env, POOL_REF)
    fleet.wait_until_destroyed(POOL_REF, within=3 * BACKOFF_SECONDS)
    assert not env.cloud.left_running


def test_moved_member_is_kept_although_its_id_was_reused_before_a_miss(fleet: Fleet) -> None:
    env, ref = fleet.env, fleet.members[0]
    resources, ids = env.cloud.tracked(ref), servers(fleet, ref)
    env.cloud.migrated.update(ids)
    env.cloud.reused_ids.update(ids)
    env.cloud.reused_before_a_miss.update(ids)
    check(fleet, ref)
    fleet.run(OUTLIVE_SECONDS)
    actions.cut_off_node(env, ref, True)
    fleet.run(NODE_SECONDS + 5)
    env.cloud.reused_ids.clear()
    fleet.run(2 * OUTAGE_SECONDS)
    assert ref in fleet.members
    assert env.cloud.tracked(ref) == resources


def test_renamed_member_counts_as_moved_until_its_name_is_accepted(fleet: Fleet) -> None:
    ref = fleet.members[0]
    actions.rename_server(fleet.env, ref)
    check(fleet, ref)
    fleet.run(OUTLIVE_SECONDS)
    assert marks(fleet, ref) == {keys.INSTANCE_MISSED, keys.SKIP_REMEDIATION}
    fleet.wait_for("a check accepts the name", lambda: not marks(fleet, ref), BACKOFF_SECONDS)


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


def test_more_moved_members_than_a_result_can_name_are_kept(module_env: CheckedEnvironment) -> None:
    fleet = Fleet(module_env, PLAIN_VMS, size=0, members=MAX_MISSING + 2)
    cloud, members = module_env.cloud, fleet.members
    resources = cloud.tracked(POOL_REF)
    cloud.migrated.update(cloud.tracked(POOL_REF, "server"))
    check(fleet, members[0])
    fleet.run(OUTLIVE_SECONDS)
    for ref in members:
        actions.cut_off_node(module_env, ref, True)
    fleet.run(OUTAGE_SECONDS)
    assert all(marks(fleet, ref) == {keys.INSTANCE_MISSED, keys.SKIP_REMEDIATION} for ref in members)
    assert cloud.tracked(POOL_REF) == resources

    cloud.migrated.clear()
    fleet.wait_for(
        "a check finds the VMs", lambda: not any(marks(fleet, ref) for ref in members), 2 * BACKOFF_SECONDS
    )


def test_why_leads_through_the_removal_of_a_moved_member(fleet: Fleet, tmp_path) -> None:
    env = fleet.env
    captf = CommandLine(env, env.server.kubeconfig(tmp_path / "config"))
    ref = lose_node_of_moved_member(fleet)
    assert f"delete Machine {ref.name}, which drains its Node" in members_message(fleet)
    before_drain = " ".join(captf.run("why", *POOL_REF).text.split())
    assert "No MachineHealthCheck replaces a Machine whose VM has moved" in before_drain
    assert "allow-missing" not in before_drain

    fleet.delete_machine(ref)
    fleet.run(BACKOFF_SECONDS)
    after_drain = " ".join(captf.run("why", *POOL_REF).text.split())
    assert f"{keys.DESTROY_INFRASTRUCTURE}={uid_of(env.object_of(ref))}/allow-missing" in after_drain
    assert classify(env.get(*POOL_REF)).needs_person


@pytest.mark.parametrize("lag", [3, 8])
def test_outdated_machine_in_the_cache_does_not_restore_the_record(fleet: Fleet, lag: int) -> None:
    env, ref = fleet.env, fleet.members[0]
    migrate(fleet, ref)
    fleet.run(5)
    env.cache.lag({MACHINE.kind: lag})
    env.cloud.migrated.clear()
    fleet.run(2 * BACKOFF_SECONDS)
    assert not marks(fleet, ref)
    assert MOVED_MEMBERS not in annotations_of(env.peek(SECRET, durable_inputs_secret(*POOL_REF)))


@pytest.mark.parametrize("machine", ["live", "deleted"])
def test_edit_offers_no_plan_that_creates_or_drops_a_moved_member(fleet: Fleet, machine: str) -> None:
    env = fleet.env
    resources = env.cloud.tracked(fleet.members[0])
    ref = lose_node_of_moved_member(fleet)
    if machine == "deleted":
        fleet.delete_machine(ref)
    actions.change_size(env, POOL_REF, 2)
    fleet.run(BACKOFF_SECONDS)
    assert env.status_and_reason(*POOL_REF, "ApplyJobSucceeded") == "False/ApplyFailed"
    actions.approve_plans(env, POOL_REF)
    fleet.run(BACKOFF_SECONDS)
    assert env.cloud.tracked(ref) == resources

    env.cloud.migrated.clear()
    actions.cut_off_node(env, ref, False)
    fleet.wait_for(
        "the edit is applied",
        lambda: env.status_and_reason(*POOL_REF, "ApplyJobSucceeded").startswith("True"),
        2 * BACKOFF_SECONDS,
    )


@pytest.mark.parametrize("problem", ["none", "Node is down", "refresh fails"])
def test_override_for_a_moved_member_names_a_second_one_that_is_missed(
    module_env: CheckedEnvironment, problem: str, tmp_path
) -> None:
    fleet = Fleet(module_env, WITH_DATA, size=0, members=2)
    env, second = fleet.env, fleet.members[1]
    captf = CommandLine(env, env.server.kubeconfig(tmp_path / "config"))
    lose_node_of_moved_member(fleet)
    env.cloud.migrated.update(servers(fleet, second))
    if problem == "Node is down":
        actions.cut_off_node(env, second, True)
        fleet.run(NODE_SECONDS + 5)
    if problem == "refresh fails":
        env.cloud.failing_lookups.add(POOL_REF)
    actions.delete(env, POOL_REF)
    fleet.run(2 * JOB_SECONDS)
    report = " ".join(captf.run("why", *POOL_REF).text.split())
    assert OVERRIDE_FOR_MOVED_VM in report
    assert second.name in report


def test_override_names_more_moved_members_than_addresses(module_env: CheckedEnvironment) -> None:
    fleet = Fleet(module_env, PLAIN_VMS, size=0, members=5)
    *moved, other = fleet.members
    for ref in moved:
        module_env.cloud.migrated.update(servers(fleet, ref))
    migrate(fleet, moved[0])
    actions.delete(module_env, POOL_REF)
    fleet.run(BACKOFF_SECONDS)
    message = module_env.condition(*POOL_REF, "ApplyJobSucceeded")["message"]
    assert [ref for ref in (*moved, other) if ref.name in message] == moved


def test_why_does_not_blame_a_move_if_the_destroy_has_a_wrong_key(fleet: Fleet, tmp_path) -> None:
    env = fleet.env
    captf = CommandLine(env, env.server.kubeconfig(tmp_path / "config"))
    lose_node_of_moved_member(fleet)
    actions.delete(env, POOL_REF)
    fleet.run(BACKOFF_SECONDS)
    assert OVERRIDE_FOR_MOVED_VM in " ".join(captf.run("why", *POOL_REF).text.split())

    use_wrong_key(fleet)
    fleet.run(2 * BACKOFF_SECONDS)
    report = " ".join(captf.run("why", *POOL_REF).text.split())
    assert "may select another cloud account" in report
    assert OVERRIDE_FOR_MOVED_VM not in report


@pytest.mark.parametrize("replicas", [1, 3])
def test_condition_names_the_moved_member_that_stops_the_scaling(fleet: Fleet, replicas: int) -> None:
    ref, other = fleet.members
    actions.annotate_machine(fleet.env, other, keys.DELETE_MACHINE, "")
    migrate(fleet, ref)
    fleet.run(5)
    assert members_message(fleet) == "2 of 2 members are ready"

    machine_pool.scale(fleet.env, replicas)
    fleet.run(BACKOFF_SECONDS)
    assert members_message(fleet).startswith(f"The VM of member {ref.name} has probably moved")
    assert classify(fleet.env.get(*POOL_REF)).needs_person
