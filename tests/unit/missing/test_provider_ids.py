"""Which provider IDs stay in a pool's list. Cluster API deletes the Node of any other one without a drain."""

from __future__ import annotations

from dataclasses import replace

import pytest
from tests.unit.missing.objects import NOW, Cluster, ago, applied, entry, inputs, state_with, vm_entry

from captf_controllers.controllers.machinepool import provider_ids_to_keep
from captf_controllers.ledger import transitions
from captf_controllers.missing.release import CheckSeries
from captf_controllers.missing.situation import Situation, read_situation
from captf_controllers.runner.missing.entries import Entry
from captf_runtime.objects import Object, format_time

ONE, TWO = "cloud:///1", "cloud:///2"
ABSENT = {ONE, TWO}
MEMBER, OTHER = "web-bbbbb", "web-ccccc"
TWO_CHECKS = CheckSeries(ago(180), NOW)


def situation_of(
    cluster: Cluster, pool: Object, *entries: Entry, checks: CheckSeries | None = None
) -> Situation:
    return read_situation(cluster.api, cluster.evidence(pool, state_with(*entries)), checks)


def test_absent_ids_leave_if_no_resource_is_missing(cluster: Cluster) -> None:
    assert provider_ids_to_keep(ABSENT, situation_of(cluster, cluster.add_pool())) == set()


def test_absent_ids_stay_in_a_terminating_pool(cluster: Cluster) -> None:
    pool = cluster.add_pool(deletionTimestamp=format_time(NOW))
    assert provider_ids_to_keep(ABSENT, situation_of(cluster, pool)) == ABSENT


def test_absent_ids_stay_while_checks_run_a_fallback_image(cluster: Cluster) -> None:
    situation = situation_of(cluster, cluster.add_pool())
    evidence, digest = situation.evidence, "image@sha256:1"
    ledger = transitions.inputs_applied(applied(evidence.ledger), "first", inputs(), digest)
    evidence.ledger = transitions.image_unpullable(ledger, digest)
    assert provider_ids_to_keep(ABSENT, situation) == ABSENT


@pytest.mark.parametrize(
    ("address", "kept"),
    [(f'vm.member["{MEMBER}"]', {ONE}), ("network.shared", ABSENT)],
    ids=["resource of a member", "shared resource"],
)
def test_member_keeps_its_id_while_it_may_miss_a_resource(
    cluster: Cluster, address: str, kept: set[str]
) -> None:
    lost = entry(900, address=address, machine=MEMBER, id="1", is_vm=True)
    machines = {MEMBER: {"spec": {"providerID": ONE}}, OTHER: {"spec": {"providerID": TWO}}}
    situation = situation_of(cluster, cluster.add_pool(), lost, checks=TWO_CHECKS)
    assert provider_ids_to_keep(ABSENT, replace(situation, machines=machines)) == kept


@pytest.mark.parametrize(
    ("is_second_confirmed", "checks", "kept"),
    [(True, None, ABSENT), (False, TWO_CHECKS, {TWO}), (True, TWO_CHECKS, set())],
    ids=["no second check", "one is lost", "both are lost"],
)
def test_pool_without_machines_keeps_an_id_until_its_vm_is_lost(
    cluster: Cluster, is_second_confirmed: bool, checks: CheckSeries | None, kept: set[str]
) -> None:
    first = vm_entry(900, "", id="1")._replace(address="vm.node[0]")
    second = first._replace(address="vm.node[1]", id="2", is_confirmed=is_second_confirmed)
    pool = cluster.add_pool(has_machines=False)
    assert provider_ids_to_keep(ABSENT, situation_of(cluster, pool, first, second, checks=checks)) == kept
