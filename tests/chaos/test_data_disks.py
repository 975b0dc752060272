"""Neither a silent Node nor "not found" erases a data disk. The price is a wait for a person, which CAPTF reports.

`invariants.check_no_erased_data` fails these tests at the moment of a replacement that no user has asked for.
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from tests.chaos import actions, cluster_api
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import POOL_REF, ObjectRef
from tests.chaos.cluster_api import STARTUP_TIMEOUT
from tests.chaos.fleet import NODE_SECONDS, WITH_DATA, WITH_NETWORK, Fleet
from tests.chaos.fleet_events import BACKOFF_SECONDS, delete_cluster, play, scale_up
from tests.chaos.fleet_faults import FAULTS, end_faults, power_off, power_on, resize_pool
from tests.chaos.host_events import REFRESH_SECONDS, servers
from tests.chaos.profile import chaos_profile
from tests.chaos.stateful_machines import (
    OUTAGE_SECONDS,
    is_exempt,
    is_kept,
    move_without_node_ref,
    with_checked_machines,
)
from tests.support.command_line import CommandLine
from tests.support.environment import TEAM

from captf_controllers.api import annotations as keys
from captf_controllers.api.kinds import MACHINE
from captf_controllers.api.labels import CLUSTER_NAME


@pytest.fixture(params=["machine", "member"])
def fleet(request: pytest.FixtureRequest, module_env: CheckedEnvironment) -> Fleet:
    if request.param == "member":
        return Fleet(module_env, WITH_DATA, size=0, members=2)
    return with_checked_machines(module_env, 1)


@pytest.fixture
def ref(fleet: Fleet) -> ObjectRef:
    return (fleet.members or fleet.machines)[0]


def alerts(fleet: Fleet) -> list[str]:
    """Return the names of the objects for which `CAPTFNeedsAttention` would fire."""
    gauges = b"".join(fleet.env.env.metrics.gauges()).decode()
    return re.findall(r'^captf_needs_attention\{.*\bname="([^"]+)".* 1', gauges, re.MULTILINE)


@pytest.mark.parametrize("is_found", [True, False], ids=["powered off", "migrated offline"])
def test_machine_outlasts_its_health_check_and_returns(fleet: Fleet, ref: ObjectRef, is_found: bool) -> None:
    env = fleet.env
    resources, listed = env.cloud.tracked(ref), env.get(*ref.workload)["spec"].get("providerIDList")
    power_off(fleet, ref)
    env.cloud.migrated.update(() if is_found else servers(fleet, ref))
    fleet.run(OUTAGE_SECONDS)
    assert env.get(*ref.workload)["spec"].get("providerIDList") == listed, "Cluster API deletes the Node"
    assert alerts(fleet) == [ref.workload.name]

    env.cloud.migrated.clear()
    power_on(fleet, ref)
    fleet.wait_for("the alert ends", lambda: not alerts(fleet), NODE_SECONDS + REFRESH_SECONDS)
    assert (is_kept(fleet, ref), env.cloud.tracked(ref)) == (True, resources)


def test_why_offers_a_restart_and_then_the_deletion_of_a_dead_machine(
    fleet: Fleet, ref: ObjectRef, tmp_path: Path
) -> None:
    env = fleet.env
    env.client.patch(MACHINE, ref.name, {"metadata": {"labels": {CLUSTER_NAME: ref.cluster}}}, TEAM)
    actions.delete_by_hand(env, ref, "server")
    fleet.run(OUTAGE_SECONDS)
    captf = CommandLine(env, env.server.kubeconfig(tmp_path / "config"))
    steps = rf"restart the VM.*erases its data disks.*kubectl delete machine\S* -n {TEAM} {ref.name}\b"
    for target in (ref.workload, ("cluster", ref.cluster)):
        assert re.search(steps, captf.run("why", *target).text, re.DOTALL | re.IGNORECASE)
    assert re.search(rf"{ref.workload.name} .*attention", captf.run("top").text)

    fleet.delete_machine(ref)
    fleet.wait_until_destroyed(ref, within=BACKOFF_SECONDS)
    assert not env.cloud.tracked(ref)


def test_user_can_request_the_replacement(fleet: Fleet, ref: ObjectRef) -> None:
    actions.request_remediation(fleet.env, ref)
    fleet.wait_until_destroyed(ref, within=300)


def test_machine_that_has_opted_out_is_replaced_only_when_its_node_fails(
    fleet: Fleet, ref: ObjectRef
) -> None:
    actions.opt_out_of_keeping_data(fleet.env, ref)
    fleet.run(60)
    assert is_kept(fleet, ref)
    power_off(fleet, ref)
    fleet.wait_until_destroyed(ref, within=OUTAGE_SECONDS)


def test_machine_that_failed_its_check_before_an_upgrade_is_exempt_once_it_passes(
    fleet: Fleet, ref: ObjectRef
) -> None:
    """Cluster API never updates the condition of an exempt Machine, which would then never be Ready again."""
    env = fleet.env
    cluster_api.set_limit(env, 0)
    power_off(fleet, ref)
    actions.annotate_machine(env, ref, keys.SKIP_REMEDIATION, None)
    actions.set_machine_condition(env, ref, "HealthCheckSucceeded", "False", "UnhealthyNode")
    fleet.run(120)
    assert not is_exempt(fleet, ref)
    power_on(fleet, ref)
    fleet.run(NODE_SECONDS + 10)
    assert (cluster_api.has_failed(env, ref), is_exempt(fleet, ref)) == (False, True)


# The limit of the templates


def test_failed_new_machine_is_replaced_while_exempt_ones_are_down(module_env: CheckedEnvironment) -> None:
    fleet = with_checked_machines(module_env, 2)
    cluster_api.set_limit(module_env, 1)
    for ref in fleet.machines:
        power_off(fleet, ref)
    new = fleet.add_machine(joins=False, health_check="default")
    fleet.wait_until_ready(new)
    actions.advance_time(module_env, new, STARTUP_TIMEOUT.total_seconds())
    fleet.run(10)
    assert [*fleet.replaced] == [new]


def test_exempt_machines_do_not_let_a_check_replace_more_than_its_limit(
    module_env: CheckedEnvironment,
) -> None:
    fleet = with_checked_machines(module_env, 2)
    cluster_api.set_limit(module_env, 1)
    for _ in range(2):
        fleet.wait_until_ready(fleet.add_machine(module=WITH_NETWORK.machine, health_check="default"))
    fleet.run(NODE_SECONDS + 1)
    for ref in fleet.machines:
        power_off(fleet, ref)
    fleet.run(OUTAGE_SECONDS)
    assert not fleet.replaced


# A move


@pytest.mark.parametrize("role", ["control plane", "worker with data disks"])
def test_startup_timeout_spares_a_machine_whose_node_is_unknown_after_a_move(
    module_env: CheckedEnvironment, role: str
) -> None:
    env = module_env
    fleet = Fleet(env, WITH_NETWORK if role == "control plane" else WITH_DATA, size=1)
    (ref,) = fleet.machines
    move_without_node_ref(fleet, ref, is_control_plane=role == "control plane")
    fleet.run(60)
    actions.advance_time(env, ref, STARTUP_TIMEOUT.total_seconds())
    fleet.run(60)
    assert is_kept(fleet, ref)

    env.cloud.nodes.add(ref)
    fleet.run(NODE_SECONDS + 5)
    assert is_exempt(fleet, ref) == (role != "control plane")


# Random sequences


def long_outage(fleet: Fleet, ref: ObjectRef) -> None:
    """Take the machine's host down for longer than its health check allows."""
    power_off(fleet, ref)
    actions.respond_not_found(fleet.env, ref, OUTAGE_SECONDS, "server")
    fleet.run(OUTAGE_SECONDS)
    power_on(fleet, ref)


def opt_out(fleet: Fleet, ref: ObjectRef) -> None:
    actions.opt_out_of_keeping_data(fleet.env, ref)


def delete_dead_machines(fleet: Fleet) -> None:
    """Play the user for whom a machine with data disks waits once its VM is lost."""
    cloud = fleet.env.cloud
    for ref in sorted(cloud.keeps_data):
        if not servers(fleet, ref):
            cloud.waits_for_person.add("a lost VM with data disks")
            fleet.delete_machine(ref)


@pytest.mark.parametrize("seed", range(chaos_profile(4).max_examples))
def test_random_faults_erase_no_data_of_a_machine(module_env: CheckedEnvironment, seed: int) -> None:
    fleet = with_checked_machines(module_env, 2)
    play(fleet, [*FAULTS, *[long_outage] * 3, opt_out, scale_up], seed)
    end_faults(fleet)
    delete_dead_machines(fleet)
    delete_cluster(fleet, within=3 * BACKOFF_SECONDS)


@pytest.mark.parametrize("seed", range(chaos_profile(4).max_examples))
def test_random_faults_erase_no_data_of_a_pool_member(module_env: CheckedEnvironment, seed: int) -> None:
    fleet = Fleet(module_env, WITH_DATA, size=0, members=2)
    play(fleet, [*FAULTS, *[long_outage, resize_pool] * 3, opt_out], seed)
    end_faults(fleet)
    delete_dead_machines(fleet)
    fleet.wait_until_pool_is_complete(within=3 * BACKOFF_SECONDS)
    actions.delete(module_env, POOL_REF)
    delete_cluster(fleet, within=3 * BACKOFF_SECONDS)
