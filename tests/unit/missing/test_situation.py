"""The facts that the table gets for each kind of object, and the summaries of its verdicts."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from tests.support.job_objects import at
from tests.unit.missing.objects import AGE, GROUP, NOW, Cluster, ago, applied, entry, state_with, vm_entry

from captf_controllers.api import annotations as keys
from captf_controllers.api.kinds import TERRAFORM_MACHINE_POOL_MACHINE
from captf_controllers.api.owner import Owner
from captf_controllers.ledger import transitions
from captf_controllers.ledger.model import Ledger
from captf_controllers.missing.release import CheckSeries, Row
from captf_controllers.missing.situation import Situation, cluster_of, machines_of, read_situation
from captf_controllers.runner.missing.entries import ANY_MEMBER, Entry
from captf_runtime.objects import Object, format_time

MEMBER, OTHER = "web-bbbbb", "web-ccccc"
DELETING = {"deletionTimestamp": format_time(NOW)}
TWO_CHECKS = CheckSeries(ago(180), NOW)


def situation_of(
    cluster: Cluster, obj: Object, *entries: Entry, checks: CheckSeries | None = None, **listed: Any
) -> Situation:
    return read_situation(cluster.api, cluster.evidence(obj, state_with(*entries, **listed)), checks)


def rows(situation: Situation, op: str = "destroy", *in_use: str) -> list[Row]:
    return [verdict.row for verdict in situation.verdicts(op, in_use).values()]


def allowing(name: str) -> Object:
    return {keys.DESTROY_INFRASTRUCTURE: f"uid-{name}{keys.ALLOW_MISSING}"}


def test_object_without_missing_resources_reads_nothing(cluster: Cluster) -> None:
    evidence = cluster.evidence(cluster.add_pool(), state_with())
    cluster.api.requests.clear()
    situation = read_situation(cluster.api, evidence, None)
    assert (situation.for_destroy, situation.next_change(), cluster.api.requests) == ({}, None, [])


@pytest.mark.parametrize(("down_for", "row"), [(None, Row.ALIVE), (100, Row.RECENT), (180, Row.DELETED)])
def test_machine_is_judged_by_its_node(cluster: Cluster, down_for: float | None, row: Row) -> None:
    situation = situation_of(cluster, cluster.add_machine(down_for=down_for), vm_entry())
    assert rows(situation) == rows(situation, "apply") == [row]
    assert rows(situation, "apply", "web") == [Row.IN_USE]


@pytest.mark.parametrize("gone", ["owner", "cluster"])
def test_node_is_unknown_without_a_machine_or_a_cluster(cluster: Cluster, gone: str) -> None:
    evidence = cluster.evidence(cluster.add_machine(down_for=900), state_with(vm_entry()))
    evidence.owners = replace(evidence.owners, **{gone: None})
    assert rows(read_situation(cluster.api, evidence, None)) == [Row.NO_MACHINE]


def test_vm_waits_for_a_minute_after_a_pause(cluster: Cluster) -> None:
    machine = cluster.add_machine(down_for=900, status={"pause": {"changedAt": format_time(ago(10))}})
    assert situation_of(cluster, machine, vm_entry()).next_change() == at(50)


def test_each_member_is_judged_by_its_own_node(cluster: Cluster) -> None:
    cluster.add_member(MEMBER, 900)
    cluster.add_member(OTHER)
    entries = (vm_entry(machine=name) for name in (MEMBER, OTHER, "web-ddddd", ANY_MEMBER))
    situation = situation_of(cluster, cluster.add_pool(), *entries)
    assert rows(situation) == rows(situation, "apply") == [Row.DELETED, Row.ALIVE, Row.NO_MACHINE, Row.ALIVE]


def test_vm_that_names_no_member_is_not_created_again_while_any_member_is_in_use(cluster: Cluster) -> None:
    cluster.add_member(MEMBER, 900)
    situation = situation_of(cluster, cluster.add_pool(), vm_entry(machine=ANY_MEMBER))
    assert (rows(situation, "apply"), rows(situation, "apply", MEMBER)) == ([Row.DELETED], [Row.IN_USE])


@pytest.mark.parametrize(("has_machines", "names"), [(True, [MEMBER]), (False, [])])
def test_pool_has_only_the_machines_of_its_members(
    cluster: Cluster, has_machines: bool, names: list[str]
) -> None:
    cluster.add_member(MEMBER)
    cluster.add_member("other-bbbbb")
    assert [*machines_of(cluster.api, cluster.evidence(cluster.add_pool(has_machines=has_machines)))] == names


def test_only_the_destroy_of_a_cluster_asks_if_it_misses_everything(cluster: Cluster) -> None:
    missing = entry(misses_everything=True)
    situation = situation_of(cluster, cluster.obj, missing)
    assert (rows(situation), rows(situation, "apply")) == ([Row.NOTHING_FOUND], [Row.DELETED])
    assert rows(situation_of(cluster, cluster.add_machine(), missing)) == [Row.DELETED]


def test_only_an_apply_of_a_pool_without_machines_waits_for_checks(cluster: Cluster) -> None:
    situation = situation_of(cluster, cluster.add_pool(has_machines=False), entry())
    assert (rows(situation), rows(situation, "apply")) == ([Row.DELETED], [Row.NOT_LOST])


@pytest.mark.parametrize(
    ("metadata", "op", "row"),
    [
        (DELETING | {"annotations": allowing("web")}, "destroy", Row.ALLOWED),
        (DELETING | {"annotations": allowing("web")}, "apply", Row.ALIVE),
        (DELETING | {"annotations": allowing("another")}, "destroy", Row.ALIVE),
        ({"annotations": allowing("web")}, "destroy", Row.ALIVE),
    ],
)
def test_allow_missing_covers_only_the_destroy_of_that_terminating_object(
    cluster: Cluster, metadata: Object, op: str, row: Row
) -> None:
    assert rows(situation_of(cluster, cluster.add_machine(**metadata), vm_entry()), op) == [row]


@pytest.mark.parametrize(
    ("machine", "uid_of", "in_use", "row"),
    [
        (DELETING, MEMBER, (), Row.ALLOWED),
        (None, MEMBER, (), Row.ALLOWED),
        ({}, MEMBER, (), Row.ALIVE),
        (DELETING, OTHER, (), Row.ALIVE),
        (DELETING, MEMBER, (MEMBER,), Row.IN_USE),
    ],
    ids=["terminating", "Machine is gone", "live", "another UID", "still in the inputs"],
)
def test_allow_missing_covers_only_the_removal_of_that_member(
    cluster: Cluster, machine: Object | None, uid_of: str, in_use: tuple[str, ...], row: Row
) -> None:
    if machine is not None:
        cluster.add_member(MEMBER, **machine)
    cluster.add(TERRAFORM_MACHINE_POOL_MACHINE, MEMBER, annotations=allowing(uid_of))
    situation = situation_of(cluster, cluster.add_pool(), vm_entry(machine=MEMBER))
    assert rows(situation, "apply", *in_use) == [row]


@pytest.mark.parametrize(("has_machines", "name"), [(True, "../secrets"), (True, ""), (False, MEMBER)])
def test_name_in_a_list_is_looked_up_only_if_it_may_be_a_member(
    cluster: Cluster, has_machines: bool, name: str
) -> None:
    situation_of(cluster, cluster.add_pool(has_machines=has_machines), vm_entry(machine=name))
    assert not any(request[-1] == name and request[0] == "get" for request in cluster.api.requests)


def test_member_that_an_earlier_release_has_recorded_as_moved_needs_a_person(cluster: Cluster) -> None:
    pool = cluster.add_pool()
    cluster.store(transitions.with_durable(applied(Ledger(Owner.of(pool))), moved_members=("ddddd",)))
    cluster.add_member(MEMBER, 900, annotations={keys.INSTANCE_MISSED: "moved"})
    cluster.add_member(OTHER, 900, annotations={keys.INSTANCE_MISSED: "2026-01-01T00:00:00Z"})
    cluster.add_member("web-ddddd", 900)
    situation = situation_of(
        cluster, pool, *(vm_entry(machine=name) for name in (MEMBER, OTHER, "web-ddddd"))
    )
    assert rows(situation) == [Row.EARLIER_RELEASE, Row.DELETED, Row.EARLIER_RELEASE]


@pytest.mark.parametrize(
    ("providers", "group", "row"),
    [(("vms",), GROUP, Row.DELETED), (("vms",), None, Row.EARLIER_RELEASE), (None, None, Row.DELETED)],
    ids=["same group", "another group", "no record"],
)
def test_object_outside_the_account_group_of_its_cluster_needs_a_person(
    cluster: Cluster, providers: tuple[str, ...] | None, group: Any, row: Row
) -> None:
    cluster.store(transitions.providers_reported(applied(Ledger(cluster.owner)), (), GROUP))
    assert rows(situation_of(cluster, cluster.add_tester("web", providers, group=group), entry())) == [row]


def test_object_without_a_terraform_cluster_is_judged_too(cluster: Cluster) -> None:
    evidence = cluster.evidence(cluster.add_machine(), state_with(entry()))
    evidence.owners = replace(evidence.owners, terraform_cluster=None)
    assert cluster_of(evidence) is None
    assert rows(read_situation(cluster.api, evidence, None)) == [Row.DELETED]


def test_terraform_cluster_without_owners_is_its_own_cluster(cluster: Cluster) -> None:
    evidence = cluster.evidence(cluster.obj)
    evidence.owners = replace(evidence.owners, terraform_cluster=None)
    assert cluster_of(evidence) == evidence.owner


def test_outputs_are_complete_only_if_everything_that_they_lack_is_lost(cluster: Cluster) -> None:
    pool, lost, recent = cluster.add_pool(has_machines=False), entry(), entry(10, address="recent")
    situation = situation_of(cluster, pool, lost, recent, checks=TWO_CHECKS)
    assert (situation.lost, situation.is_all_lost) == ([lost], False)
    assert situation_of(cluster, pool, lost, checks=TWO_CHECKS).is_all_lost
    assert not situation_of(cluster, pool, lost, checks=TWO_CHECKS, reported=("found again",)).is_all_lost


def test_member_is_described_by_its_most_serious_verdict(cluster: Cluster) -> None:
    cluster.add_member(MEMBER)
    cluster.add_member(OTHER)
    situation = situation_of(
        cluster,
        cluster.add_pool(),
        entry(machine=MEMBER, is_confirmed=False),
        vm_entry(machine=MEMBER),
        vm_entry(machine=OTHER),
        entry(0, machine=OTHER),
        entry(machine="web-ddddd"),
    )
    found = {name: verdict.row for name, verdict in situation.unreleased_members.items()}
    assert found == {MEMBER: Row.UNCONFIRMED, OTHER: Row.ALIVE}


@pytest.mark.parametrize(
    ("missing", "checks", "last_refresh", "seconds"),
    [
        (entry(), None, 20, 160),
        (entry(), None, None, -AGE),
        (entry(), CheckSeries(ago(20), ago(30)), 20, 160),
        (entry(10), CheckSeries(ago(900), ago(30)), 20, 170),
        (entry(since=""), CheckSeries(ago(20), ago(30)), 20, 160),
        (entry(), TWO_CHECKS, 0, None),
        (entry(is_confirmed=False), None, 20, None),
    ],
    ids=["no series", "never checked", "one check", "later miss", "entry of 0.12.0", "lost", "unconfirmed"],
)
def test_pool_checks_again_when_that_can_show_a_loss(
    cluster: Cluster,
    missing: Entry,
    checks: CheckSeries | None,
    last_refresh: float | None,
    seconds: float | None,
) -> None:
    status = {} if last_refresh is None else {"lastRefresh": format_time(ago(last_refresh))}
    situation = situation_of(cluster, cluster.add_pool(status=status), missing, checks=checks)
    assert situation.second_check_time == (None if seconds is None else at(seconds))


def test_machine_needs_no_second_check(cluster: Cluster) -> None:
    assert situation_of(cluster, cluster.add_machine(), entry()).second_check_time is None


@pytest.mark.parametrize(
    ("missing", "delays"),
    [
        (entry(179), True),
        (entry(180), False),
        (entry(179, machine=MEMBER), False),
        (entry(179, is_confirmed=False), False),
        (entry(since=""), False),
    ],
    ids=["recent", "released", "of a member", "needs a person", "needs a Job"],
)
def test_apply_is_delayed_only_for_a_wait_that_ends_by_itself(
    cluster: Cluster, missing: Entry, delays: bool
) -> None:
    assert situation_of(cluster, cluster.add_pool(), missing).delays_apply is delays


def test_next_change_is_the_first_time_in_the_future(cluster: Cluster) -> None:
    entries = entry(900), entry(100), entry(10), entry(is_confirmed=False)
    assert situation_of(cluster, cluster.obj, *entries).next_change() == at(80)
