"""A member whose Node was alive ten minutes after a Job missed its VM keeps its resources until a user decides."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.chaos import actions, machine_pool
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import CLUSTER_REF, POOL_REF, ObjectRef
from tests.chaos.cluster_api import NODE_TIMEOUT
from tests.chaos.fleet import (
    JOB_SECONDS,
    MEMBERSHIP_SECONDS,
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
    rolling_pool,
    rotate_key,
    use_wrong_key,
)
from tests.chaos.fleet_faults import is_applying, power_off, power_on, restore_management_cluster
from tests.chaos.hidden_vms import OUTAGE_SECONDS, destroy_retained, end_move, lose_node_of_moved_member
from tests.chaos.host_events import OUTLIVE_SECONDS, REFRESH_SECONDS, migrate, servers
from tests.chaos.invariants import conditions_of
from tests.chaos.rollout_rules import created_sizes
from tests.support.command_line import CommandLine
from tests.support.environment import TEAM

from captf_controllers.advice.classification import classify
from captf_controllers.api import annotations as keys
from captf_controllers.api.kinds import MACHINE, MACHINE_POOL, TERRAFORM_MACHINE_POOL_MACHINE, TERRAFORM_PLAN
from captf_controllers.api.ledger_keys import MOVED_MEMBERS
from captf_controllers.api.names import durable_inputs_secret
from captf_controllers.observe.exemptions import HAS_MOVED
from captf_controllers.runner.missing.states import list_in
from captf_runtime.objects import SECRET, annotations_of, name_of, uid_of


@pytest.fixture(params=SHAPES, ids=lambda shape: shape.name)
def fleet(module_env: CheckedEnvironment, request: pytest.FixtureRequest) -> Fleet:
    shape: Shape = request.param
    return Fleet(module_env, shape, size=0, members=2)


def missing_vms(fleet: Fleet) -> set[str]:
    """Return the members whose VM the state lists as missing."""
    return {entry.machine for entry in list_in(fleet.env.state_of(POOL_REF).document).entries if entry.is_vm}


def needs_person(fleet: Fleet) -> bool:
    return classify(fleet.env.get(*POOL_REF)).needs_person


def published(fleet: Fleet) -> set[str]:
    """Return the members in `spec.providerIDList`."""
    return {one.removeprefix("noop:///") for one in fleet.env.get(*POOL_REF)["spec"]["providerIDList"]}


def why(fleet: Fleet, folder: Path) -> str:
    captf = CommandLine(fleet.env, fleet.env.server.kubeconfig(folder / "config"))
    return " ".join(captf.run("why", *POOL_REF).text.split())


@pytest.mark.parametrize("event", [check, crash, rotate_key, restore_management_cluster])
def test_moved_member_survives_an_outage_of_its_node(fleet: Fleet, event: Event) -> None:
    cloud = fleet.env.cloud
    resources = cloud.tracked(fleet.members[0])
    ref = lose_node_of_moved_member(fleet, event)
    assert (cloud.tracked(ref), cloud.excused) == (resources, set())
    assert missing_vms(fleet) == {ref.name}
    assert ref.name in published(fleet)
    has_failed_check = fleet.shape.pool_health_check == "default"
    assert (ref not in fleet.members) == has_failed_check

    cloud.migrated.clear()
    actions.cut_off_node(fleet.env, ref, False)
    fleet.wait_for("a check finds the VM", lambda: not missing_vms(fleet), 2 * BACKOFF_SECONDS)
    fleet.wait_until_pool_is_complete(within=BACKOFF_SECONDS)
    assert cloud.tracked(ref) == ([] if has_failed_check else resources)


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
    assert ref.name in published(fleet)
    assert len(fleet.env.ready_machines() & {*fleet.members}) == 2, "the pool has no replacement"
    assert f"={uid_of(fleet.env.object_of(ref))}/allow-missing" in members_message(fleet)

    end_move(fleet, ref, end, ref)
    fleet.wait_until_destroyed(ref, within=3 * BACKOFF_SECONDS)
    fleet.wait_until_pool_is_complete(within=BACKOFF_SECONDS)
    assert (cloud.tracked(ref), cloud.left_running) == ([], set())
    assert (missing_vms(fleet), published(fleet)) == (set(), {one.name for one in fleet.members})


@pytest.mark.parametrize("deleted", ["Machine", "pool"])
def test_member_that_is_first_missed_after_its_deletion_is_kept(fleet: Fleet, deleted: str) -> None:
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
    assert needs_person(fleet)

    end_move(fleet, ref, end, POOL_REF)
    fleet.wait_until_destroyed(POOL_REF, within=3 * BACKOFF_SECONDS)
    assert not env.cloud.left_running


@pytest.mark.parametrize("successor", ["adoption", "command"])
def test_retained_state_keeps_a_moved_member(fleet: Fleet, successor: str, tmp_path) -> None:
    env = fleet.env
    fleet.stop_remediation(fleet.members[0])
    fleet.shape = fleet.shape._replace(pool_health_check="stateful")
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
    assert missing_vms(fleet) == {ref.name}
    if successor == "command":
        assert needs_person(fleet)
        return

    # The member has no provider ID, because the outputs lack its VM.
    machine_pool.scale(env, 3)
    fleet.run(2 * JOB_SECONDS)
    assert not env.stored(TERRAFORM_PLAN), "a plan offers a second VM for the member"
    assert len(env.cloud.tracked(POOL_REF, "server")) == 3


def exemption(fleet: Fleet, ref: ObjectRef) -> str | None:
    return annotations_of(fleet.env.peek(MACHINE, ref.name)).get(keys.SKIP_REMEDIATION)


def record_move_as_v0_12(fleet: Fleet, ref: ObjectRef, place: str) -> None:
    """Move a member whose Node is down. Without the record, it would look deleted."""
    env = fleet.env
    env.cloud.migrated.update(servers(fleet, ref))
    power_off(fleet, ref)
    if "Machine" in place:
        actions.annotate_machine(env, ref, keys.INSTANCE_MISSED, "moved")
    if "ledger" in place:
        record = {"metadata": {"annotations": {MOVED_MEMBERS: f'["{ref.name[-5:]}"]'}}}
        env.client.patch(SECRET, durable_inputs_secret(*POOL_REF), record, TEAM)


def is_recorded_as_moved(fleet: Fleet) -> bool:
    objects = (fleet.env.peek(SECRET, durable_inputs_secret(*POOL_REF)), *fleet.env.stored(MACHINE))
    return any(annotations_of(one).keys() & {MOVED_MEMBERS, keys.INSTANCE_MISSED} for one in objects)


@pytest.mark.parametrize("lag", [0, 8])
def test_member_that_v0_12_has_recorded_as_moved_is_exempt_until_a_job_finds_it(
    module_env: CheckedEnvironment, lag: int
) -> None:
    fleet = Fleet(module_env, WITH_NETWORK, size=0, members=2)
    ref = fleet.members[0]
    record_move_as_v0_12(fleet, ref, "Machine and ledger")
    fleet.run(OUTAGE_SECONDS)
    assert (ref in fleet.members, exemption(fleet, ref)) == (True, HAS_MOVED)

    module_env.cache.lag({MACHINE.kind: lag})
    module_env.cloud.migrated.clear()
    power_on(fleet, ref)
    fleet.run(REFRESH_SECONDS + MEMBERSHIP_SECONDS)
    assert (ref in fleet.members, exemption(fleet, ref), is_recorded_as_moved(fleet)) == (True, None, False)


@pytest.mark.parametrize("place", ["Machine", "ledger"])
def test_removal_of_a_member_that_v0_12_has_recorded_as_moved_asks(
    module_env: CheckedEnvironment, place: str
) -> None:
    fleet = Fleet(module_env, PLAIN_VMS, size=0, members=2)
    ref = fleet.members[0]
    resources = module_env.cloud.tracked(ref)
    record_move_as_v0_12(fleet, ref, place)
    fleet.delete_machine(ref)
    fleet.run(OUTAGE_SECONDS)
    assert (module_env.cloud.tracked(ref), needs_person(fleet)) == (resources, True)

    end_move(fleet, ref, "allow-missing", ref)
    fleet.wait_until_destroyed(ref, within=BACKOFF_SECONDS)
    assert not is_recorded_as_moved(fleet)


def test_apply_that_sees_another_name_keeps_the_record_of_v0_12(module_env: CheckedEnvironment) -> None:
    """Such an apply stores no list, so the absence of an entry does not show that it has found the VM."""
    fleet = Fleet(module_env, PLAIN_VMS, size=0, members=2)
    ref = fleet.members[0]
    machine_pool.scale(module_env, 3)
    fleet.wait_for("an apply starts", lambda: is_applying(fleet), 300)
    record_move_as_v0_12(fleet, ref, "Machine and ledger")
    module_env.cloud.reused_ids.update(servers(fleet, ref))
    fleet.run(JOB_SECONDS + 5)
    assert (exemption(fleet, ref), is_recorded_as_moved(fleet)) == (HAS_MOVED, True)


def test_deleted_vm_is_replaced_although_its_node_was_ready_at_the_first_miss(fleet: Fleet) -> None:
    ref = fleet.members[0]
    fleet.node_seconds = 300
    actions.delete_by_hand(fleet.env, ref, "server")
    check(fleet, ref)
    assert missing_vms(fleet) == {ref.name}
    fleet.wait_until_destroyed(ref, within=300 + OUTAGE_SECONDS)


def test_miss_with_an_untested_key_starts_the_ten_minutes(module_env: CheckedEnvironment) -> None:
    fleet = Fleet(module_env, WITH_NETWORK, size=0, members=1)
    (ref,) = fleet.members
    module_env.cloud.migrated.update(servers(fleet, ref))
    rotate_key(fleet, ref)
    check(fleet, ref)
    (entry,) = list_in(module_env.state_of(POOL_REF).document).entries
    assert (entry.machine, entry.is_confirmed) == (ref.name, False)


@pytest.mark.parametrize(
    ("part", "account"),
    [("role", actions.HOME_ACCOUNT), ("record", actions.OTHER_ACCOUNT)],
    ids=["region", "account"],
)
def test_wrong_key_that_finds_a_global_resource_confirms_nothing(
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
    assert not any(entry.is_confirmed for entry in list_in(module_env.state_of(POOL_REF).document).entries)

    actions.delete_by_hand(module_env, ref, "server")
    fleet.rotate_key()
    fleet.wait_for("the Machine is deleted", lambda: ref not in fleet.members, 2 * OUTAGE_SECONDS)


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
    env, ref = fleet.env, fleet.members[0]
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
    assert (missing_vms(fleet), needs_person(fleet)) == ({ref.name}, True)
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
    assert missing_vms(fleet) == {returned.name, moved.name}

    env.cloud.migrated.difference_update(servers(fleet, returned))
    fleet.run(OUTLIVE_SECONDS + BACKOFF_SECONDS)
    assert missing_vms(fleet) == {moved.name}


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
    assert env.cloud.tracked(ref) == resources


def test_renamed_member_is_missing_until_its_name_is_restored(fleet: Fleet) -> None:
    members = fleet.members
    actions.rename_server(fleet.env, members[0])
    check(fleet, members[0])
    fleet.run(OUTLIVE_SECONDS + BACKOFF_SECONDS)
    assert (missing_vms(fleet), fleet.members) == ({members[0].name}, members)

    fleet.env.cloud.new_names.clear()
    fleet.wait_for("a check finds the VM", lambda: not missing_vms(fleet), BACKOFF_SECONDS)


def test_short_miss_leaves_no_entry(fleet: Fleet) -> None:
    ref = fleet.members[0]
    fleet.env.cloud.migrated.update(servers(fleet, ref))
    check(fleet, ref)
    fleet.env.cloud.migrated.clear()
    fleet.run(BACKOFF_SECONDS)
    assert not any(list_in(fleet.env.state_of(POOL_REF).document))


def test_ten_minutes_pass_while_a_job_hangs(fleet: Fleet) -> None:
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
    assert cloud.tracked(ref) == resources


def test_many_moved_members_are_kept(module_env: CheckedEnvironment) -> None:
    fleet = Fleet(module_env, PLAIN_VMS, size=0, members=18)
    cloud, members = module_env.cloud, fleet.members
    resources = cloud.tracked(POOL_REF)
    cloud.migrated.update(cloud.tracked(POOL_REF, "server"))
    check(fleet, members[0])
    fleet.run(OUTLIVE_SECONDS)
    for ref in members:
        actions.cut_off_node(module_env, ref, True)
    fleet.run(OUTAGE_SECONDS)
    assert missing_vms(fleet) == published(fleet) == {ref.name for ref in members}
    assert (fleet.members, cloud.tracked(POOL_REF)) == (members, resources)

    cloud.migrated.clear()
    fleet.wait_for("a check finds the VMs", lambda: not missing_vms(fleet), 2 * BACKOFF_SECONDS)


def test_why_offers_allow_missing_only_after_the_drain(module_env: CheckedEnvironment, tmp_path) -> None:
    fleet = Fleet(module_env, WITH_DATA, size=0, members=2)
    ref = lose_node_of_moved_member(fleet)
    override = f"{keys.DESTROY_INFRASTRUCTURE}={uid_of(module_env.object_of(ref))}/allow-missing"
    before_drain = why(fleet, tmp_path)
    assert ref.name in before_drain
    assert override not in before_drain

    fleet.delete_machine(ref)
    fleet.run(BACKOFF_SECONDS)
    assert override in why(fleet, tmp_path)
    assert needs_person(fleet)


@pytest.mark.parametrize("machine", ["live", "deleted"])
@pytest.mark.parametrize("members", [1, 2])
def test_edit_offers_no_plan_that_creates_or_drops_a_moved_member(
    module_env: CheckedEnvironment, members: int, machine: str
) -> None:
    env, fleet = module_env, Fleet(module_env, WITH_DATA, size=0, members=members)
    resources = env.cloud.tracked(fleet.members[0])
    ref = lose_node_of_moved_member(fleet)
    if machine == "deleted":
        fleet.delete_machine(ref)
    actions.change_size(env, POOL_REF, 2)
    fleet.run(BACKOFF_SECONDS)
    assert not env.stored(TERRAFORM_PLAN)
    assert env.cloud.tracked(ref) == resources

    env.cloud.migrated.clear()
    actions.cut_off_node(env, ref, False)
    fleet.wait_for(
        "the edit is applied",
        lambda: env.status_and_reason(*POOL_REF, "InputsApplied").startswith("True"),
        2 * BACKOFF_SECONDS,
    )


@pytest.mark.parametrize("problem", ["none", "Node is down", "refresh fails"])
def test_override_for_a_moved_member_names_a_second_one_that_is_missed(
    module_env: CheckedEnvironment, problem: str, tmp_path
) -> None:
    fleet = Fleet(module_env, WITH_DATA, size=0, members=2)
    env, second = fleet.env, fleet.members[1]
    lose_node_of_moved_member(fleet)
    env.cloud.migrated.update(servers(fleet, second))
    if problem == "Node is down":
        actions.cut_off_node(env, second, True)
        fleet.run(NODE_SECONDS + 5)
    if problem == "refresh fails":
        env.cloud.failing_lookups.add(POOL_REF)
    actions.delete(env, POOL_REF)
    fleet.run(2 * JOB_SECONDS)
    report = why(fleet, tmp_path)
    assert keys.ALLOW_MISSING in report
    assert second.name in report


def test_destroy_lists_each_moved_member_and_no_other(module_env: CheckedEnvironment) -> None:
    fleet = Fleet(module_env, PLAIN_VMS, size=0, members=5)
    *moved, _ = fleet.members
    for ref in moved:
        module_env.cloud.migrated.update(servers(fleet, ref))
    migrate(fleet, moved[0])
    actions.delete(module_env, POOL_REF)
    fleet.run(BACKOFF_SECONDS)
    assert (missing_vms(fleet), needs_person(fleet)) == ({ref.name for ref in moved}, True)


def test_destroy_with_a_wrong_key_lists_no_other_member(fleet: Fleet, tmp_path) -> None:
    ref = lose_node_of_moved_member(fleet)
    actions.delete(fleet.env, POOL_REF)
    fleet.run(BACKOFF_SECONDS)
    use_wrong_key(fleet)
    fleet.run(2 * BACKOFF_SECONDS)
    assert missing_vms(fleet) == {ref.name}
    assert "another cloud account" in why(fleet, tmp_path)


@pytest.mark.parametrize("replicas", [2, 4])
def test_moved_member_does_not_stop_the_scaling(module_env: CheckedEnvironment, replicas: int) -> None:
    fleet = Fleet(module_env, WITH_DATA, size=0, members=3)
    ref, marked, _ = fleet.members
    resources = module_env.cloud.tracked(ref)
    actions.annotate_machine(module_env, marked, keys.DELETE_MACHINE, "")
    migrate(fleet, ref)
    machine_pool.scale(module_env, replicas)
    fleet.wait_until_pool_is_complete()
    assert (ref in fleet.members, module_env.cloud.tracked(ref)) == (True, resources)
    assert published(fleet) == {one.name for one in fleet.members}


def test_rollout_asks_before_it_erases_a_moved_member(module_env: CheckedEnvironment) -> None:
    fleet = rolling_pool(module_env, WITH_DATA)
    ref = fleet.members[0]
    resources = module_env.cloud.tracked(ref)
    migrate(fleet, ref)
    actions.change_size(module_env, POOL_REF, 2)
    fleet.run(BACKOFF_SECONDS)
    assert (ref in fleet.members, module_env.cloud.tracked(ref), needs_person(fleet)) == (
        False,
        resources,
        True,
    )

    module_env.cloud.migrated.clear()
    fleet.wait_for(
        "the rollout ends", lambda: created_sizes(module_env, POOL_REF) == {2}, 2 * BACKOFF_SECONDS
    )


@pytest.mark.parametrize("has_moved", [True, False])
def test_message_for_a_member_with_data_says_whether_its_removal_asks(
    module_env: CheckedEnvironment, has_moved: bool
) -> None:
    fleet = Fleet(module_env, WITH_DATA, size=0, members=2)
    ref = fleet.members[0]
    if has_moved:
        lose_node_of_moved_member(fleet)
    else:
        power_off(fleet, ref)
        fleet.run(OUTAGE_SECONDS)
    message = members_message(fleet)
    assert ("delete the Machine, which erases its disks" in message) != has_moved
    assert ("the removal asks you before it erases" in message) == has_moved

    fleet.delete_machine(ref)
    fleet.run(3 * BACKOFF_SECONDS)
    assert bool(module_env.cloud.tracked(ref)) == has_moved
    assert ("/allow-missing" in members_message(fleet)) == has_moved
