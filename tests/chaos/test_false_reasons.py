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
from tests.chaos.fleet_events import health
from tests.chaos.hidden_vms import lose_contact
from tests.chaos.host_events import REFRESH_SECONDS, joined_machine
from tests.support.environment import TEAM

from captf_controllers.api.annotations import REMEDIATE_MACHINE
from captf_controllers.api.kinds import MACHINE


@pytest.fixture
def fleet(module_env: CheckedEnvironment, shape: Shape) -> Fleet:
    return Fleet(module_env, shape, size=1)


@pytest.fixture
def plain_fleet(module_env: CheckedEnvironment) -> Fleet:
    return Fleet(module_env, PLAIN_VMS, size=1)


def assert_recovers(fleet: Fleet, ref: ObjectRef) -> None:
    actions.cut_off_node(fleet.env, ref, False)
    fleet.wait_until_ready(ref, within=NODE_SECONDS + REFRESH_SECONDS)
    assert (fleet.replaced, len(fleet.env.cloud.tracked(ref))) == ({}, 2)


@pytest.mark.parametrize("seconds", [JOB_SECONDS + 5, 900], ids=["one lookup", "many lookups"])
def test_host_that_responds_not_found_costs_no_machine(fleet: Fleet, seconds: int) -> None:
    ref = fleet.machines[0]
    lose_contact(fleet, ref, seconds)
    fleet.run(JOB_SECONDS + 10)
    assert health(fleet, ref) == "False/InstanceDegraded"
    fleet.run(seconds)
    assert_recovers(fleet, ref)


@pytest.mark.parametrize(("check", "is_replaced"), [("default", True), ("stateful", False)])
def test_deleted_vm_is_replaced_only_by_a_check_of_its_node(
    fleet: Fleet, check: HealthCheck, is_replaced: bool
) -> None:
    ref = fleet.machines[0]
    fleet.env.cloud.health_checks[ref] = check
    actions.delete_by_hand(fleet.env, ref, "server")
    assert fleet.run(900, until=lambda: ref not in fleet.refs) == is_replaced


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
