"""Cluster API acts on what CAPTF reports, and deletes no machine that it would keep with the true facts.

`invariants.check_no_false_reason_to_delete` fails these tests at the moment of such a deletion.
"""

from __future__ import annotations

import pytest
from tests.chaos import actions
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import HealthCheck, Module, ObjectRef
from tests.chaos.cluster_api import NODE_TIMEOUT, STARTUP_TIMEOUT
from tests.chaos.fleet import CONFIRM_SECONDS, JOB_SECONDS, NODE_SECONDS, PLAIN_VMS, Fleet, Shape
from tests.chaos.known_issues import KnownIssue
from tests.chaos.test_host_maintenance import REFRESH_SECONDS, joined_machine
from tests.chaos.test_workflows import health
from tests.support.environment import TEAM

from captf_controllers.api.annotations import REMEDIATE_MACHINE
from captf_controllers.api.kinds import MACHINE
from captf_controllers.observe.classification import classify


@pytest.fixture
def fleet(module_env: CheckedEnvironment, shape: Shape) -> Fleet:
    return Fleet(module_env, shape, size=1)


@pytest.fixture
def plain_fleet(module_env: CheckedEnvironment) -> Fleet:
    return Fleet(module_env, PLAIN_VMS, size=1)


def lose_contact(fleet: Fleet, ref: ObjectRef, not_found_seconds: float) -> None:
    """Cut off the Node. From the start of the refresh that this causes, the host denies that the server exists."""
    actions.cut_off_node(fleet.env, ref, True)
    fleet.wait_for("a refresh starts", lambda: fleet.env.unfinished_jobs(ref), NODE_SECONDS + REFRESH_SECONDS)
    actions.respond_not_found(fleet.env, ref, not_found_seconds, "server")


def find_in_second_check(fleet: Fleet, ref: ObjectRef, *, succeeds: bool) -> None:
    """Let the second check find the server. Unless it `succeeds`, it then fails before it stores the state."""
    env = fleet.env
    fleet.wait_for("the second check starts", lambda: env.unfinished_jobs(ref), CONFIRM_SECONDS)
    (job,) = env.unfinished_jobs(ref)
    env.runner.start(job)
    assert not env.run_of(job).observation.missing
    env.runner.finish(job, "succeeded" if succeeds else "failed")


def assert_recovers(fleet: Fleet, ref: ObjectRef) -> None:
    actions.cut_off_node(fleet.env, ref, False)
    fleet.wait_until_ready(ref, within=NODE_SECONDS + REFRESH_SECONDS)
    assert (fleet.replaced, len(fleet.env.cloud.tracked(ref))) == ({}, 2)


@pytest.mark.parametrize("seconds", [JOB_SECONDS + 5, 180], ids=["one lookup", "three minutes"])
def test_host_that_responds_not_found_for_a_while_costs_no_machine(fleet: Fleet, seconds: int) -> None:
    ref = fleet.machines[0]
    lose_contact(fleet, ref, seconds)
    fleet.run(JOB_SECONDS + 10)
    assert health(fleet, ref) == "Unknown/HealthUnknown"
    fleet.run(CONFIRM_SECONDS + 10)
    assert_recovers(fleet, ref)


def test_wait_for_the_second_check_needs_no_person(fleet: Fleet) -> None:
    ref = fleet.machines[0]
    lose_contact(fleet, ref, 600)
    fleet.run(JOB_SECONDS + 10)
    assert classify(fleet.env.get(*ref))[:2] == ("waiting", "HealthUnknown")
    fleet.wait_for("the second check starts", lambda: fleet.env.unfinished_jobs(ref), CONFIRM_SECONDS)
    assert classify(fleet.env.get(*ref)).state == "running"


def test_host_that_is_wrong_for_longer_costs_the_machine(fleet: Fleet) -> None:
    ref = fleet.machines[0]
    lose_contact(fleet, ref, 600)
    known = len(fleet.env.cloud.runs)
    fleet.wait_for(
        "the request", lambda: health(fleet, ref).startswith("False"), JOB_SECONDS + CONFIRM_SECONDS + 5
    )
    assert len(fleet.env.cloud.runs) == known + 1, "one more check is enough"
    fleet.wait_for("the replacement", lambda: ref in fleet.replaced, 5)
    fleet.wait_until_destroyed(ref)
    assert fleet.env.cloud.excused == {(KnownIssue.LONG_NOT_FOUND, ref.name)}


@pytest.mark.parametrize(
    ("check_succeeds", "expected"), [(True, "Unknown/HealthUnknown"), (False, "False/InstanceTerminated")]
)
def test_two_short_faults_of_a_host_add_up_only_if_the_check_between_them_fails(
    plain_fleet: Fleet, check_succeeds: bool, expected: str
) -> None:
    """A known issue: a check that stores no state does not restart the wait for a second check."""
    env, ref = plain_fleet.env, plain_fleet.machines[0]
    lose_contact(plain_fleet, ref, JOB_SECONDS + 5)
    plain_fleet.run(JOB_SECONDS + 10)
    find_in_second_check(plain_fleet, ref, succeeds=check_succeeds)
    plain_fleet.run(1)
    actions.request_run(env, ref, "refresh", "1")
    plain_fleet.wait_for("the third check starts", lambda: env.unfinished_jobs(ref), CONFIRM_SECONDS)
    actions.respond_not_found(env, ref, JOB_SECONDS + 5, "server")
    plain_fleet.run(JOB_SECONDS + 10)
    assert health(plain_fleet, ref) == expected
    assert env.cloud.excused == (set() if check_succeeds else {(KnownIssue.TWO_SHORT_FAULTS, ref.name)})
    assert env.cloud.excuse_misses(ref) != check_succeeds


def test_deleted_vm_is_replaced_although_the_jobs_of_its_second_check_are_deleted_unread(
    fleet: Fleet,
) -> None:
    ref = fleet.machines[0]
    actions.delete_by_hand(fleet.env, ref, "server")
    fleet.wait_for("the first miss", lambda: health(fleet, ref) == "Unknown/HealthUnknown", 120)
    fleet.short_ttl.add(ref)
    fleet.wait_for("the replacement", lambda: ref in fleet.replaced, CONFIRM_SECONDS + 120)


def test_second_check_that_is_deleted_before_it_reads_the_instance_does_not_agree(plain_fleet: Fleet) -> None:
    env, ref = plain_fleet.env, plain_fleet.machines[0]
    lose_contact(plain_fleet, ref, JOB_SECONDS + 5)
    plain_fleet.run(JOB_SECONDS + 10)
    plain_fleet.hanging.add(ref)
    for _ in range(3):
        plain_fleet.wait_for("a check starts", lambda: env.unfinished_jobs(ref), CONFIRM_SECONDS)
        plain_fleet.run(70)
        actions.delete_running_job(env, ref, "unchanged", pod_stays=False)
    plain_fleet.run(5)
    assert health(plain_fleet, ref) == "Unknown/HealthUnknown"
    plain_fleet.hanging.clear()
    assert_recovers(plain_fleet, ref)


def test_request_ends_if_the_node_returns_while_the_health_check_waits(fleet: Fleet) -> None:
    ref = fleet.machines[0]
    fleet.stop_remediation(ref)
    lose_contact(fleet, ref, 600)
    fleet.run(JOB_SECONDS + CONFIRM_SECONDS + 5)
    assert health(fleet, ref) == "False/InstanceTerminated"
    actions.cut_off_node(fleet.env, ref, False)
    fleet.run(NODE_SECONDS + 1)
    fleet.env.cloud.health_checks[ref] = "stateful"
    fleet.run(60)
    assert fleet.replaced == {}


@pytest.mark.parametrize("server_type", ["hcloud_server", "libvirt_domain", "acme_vm", "linode_instance"])
def test_lost_inventory_record_does_not_replace_a_server_that_was_found(
    plain_fleet: Fleet, server_type: str
) -> None:
    module = Module(("server", "disk"), ("inventory_virtual_machine",), False, server_type=server_type)
    ref = joined_machine(plain_fleet, module)
    actions.delete_inventory_record(plain_fleet.env, ref)
    actions.cut_off_node(plain_fleet.env, ref, True)
    plain_fleet.run(NODE_SECONDS + REFRESH_SECONDS + CONFIRM_SECONDS)
    assert health(plain_fleet, ref) == "False/InstanceDegraded"
    assert_recovers(plain_fleet, ref)


# The simulated Cluster API


@pytest.mark.parametrize(("check", "is_replaced"), [("default", True), ("stateful", False)])
def test_silent_node_replaces_a_machine_only_if_its_group_checks_the_node(
    plain_fleet: Fleet, check: HealthCheck, is_replaced: bool
) -> None:
    ref = plain_fleet.machines[0]
    plain_fleet.env.cloud.health_checks[ref] = check
    actions.cut_off_node(plain_fleet.env, ref, True)
    plain_fleet.run(NODE_SECONDS + NODE_TIMEOUT.total_seconds() + 5)
    assert (ref in plain_fleet.replaced) is is_replaced


def test_machine_without_a_node_is_replaced_after_the_startup_timeout(plain_fleet: Fleet) -> None:
    ref = plain_fleet.add_machine(joins=False)
    plain_fleet.wait_until_ready(ref)
    actions.advance_time(plain_fleet.env, ref, STARTUP_TIMEOUT.total_seconds() - 60)
    assert not actions.check_health(plain_fleet.env, ref)
    actions.advance_time(plain_fleet.env, ref, 60)
    assert actions.check_health(plain_fleet.env, ref)


def test_request_without_a_cause_breaks_the_invariant(plain_fleet: Fleet) -> None:
    ref = plain_fleet.machines[0]
    request = {"metadata": {"annotations": {REMEDIATE_MACHINE: ""}}}
    plain_fleet.env.client.patch(MACHINE, ref.name, request, TEAM)
    with pytest.raises(AssertionError, match="for a false reason: annotation"):
        plain_fleet.run(5)
