"""Which objects of a cluster can test new credentials, and which of them are asked."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from tests.unit.missing.objects import GROUP, NAMESPACE, NOW, Cluster, ago, applied, inputs

from captf_controllers.api import annotations as keys
from captf_controllers.api.kinds import MACHINE, TERRAFORM_MACHINE
from captf_controllers.api.owner import Owner
from captf_controllers.ledger import transitions
from captf_controllers.ledger.model import Ledger
from captf_controllers.missing import testers
from captf_controllers.missing.testers import UNKNOWN_PROVIDER
from captf_runtime.objects import Object, format_time

REQUEST = f"access-{int(ago(30).timestamp())}"


def other(name: str, *providers: str, asked: float | None = None, **fields: Any) -> testers.Tester:
    owner = Owner("TerraformMachine", NAMESPACE, name, name)
    asked_at = None if asked is None else ago(asked)
    return testers.Tester(owner, frozenset(providers or ["vms"]), asked_at=asked_at, **fields)


def chosen(*others: testers.Tester, providers: tuple[str, ...] = ("vms",)) -> list[str]:
    """Return the objects to ask for a Job that was created 20 seconds ago."""
    return [one.owner.name for one in testers.choose(others, providers, ago(20), NOW)]


def test_ready_machines_are_asked_first_and_failing_ones_last() -> None:
    assert chosen(
        other("failing", is_in_use=True, check_error="step"),
        other("no-node"),
        other("paused", is_in_use=True, can_test=False),
        other("other-provider", "dns", is_in_use=True),
        other("ready-1", is_in_use=True),
        other("ready-2", is_in_use=True),
    ) == ["ready-1", "ready-2", "no-node"]


def test_each_provider_gets_its_own_three_objects() -> None:
    assert chosen(*map(other, "abcd"), other("e", "dns"), providers=("dns", "vms")) == list("abce")


def test_object_without_recorded_providers_is_asked_but_one_without_resources_is_not() -> None:
    assert chosen(other("a")._replace(providers=frozenset()), other("b", UNKNOWN_PROVIDER)) == ["b"]


def test_waiting_jobs_share_their_requests() -> None:
    assert chosen(other("running", asked=60, is_open=True), other("done", asked=10), *map(other, "cd")) == [
        "c"
    ]


def test_object_is_asked_once_for_a_job() -> None:
    assert chosen(other("a", asked=10)) == []


def test_three_failed_checks_end_the_test() -> None:
    assert chosen(*(other(name, asked=10, check_error="step") for name in "abc"), other("d")) == []


def test_hanging_objects_are_replaced_but_not_by_one_whose_check_has_stopped() -> None:
    hanging = [other(name, asked=300, is_open=True) for name in "abc"]
    assert chosen(*hanging, other("d", check_error="blocked"), other("e", check_error="step")) == ["e"]


def test_objects_whose_checks_proved_nothing_take_turns() -> None:
    assert chosen(other("a", asked=200), other("b", asked=300), other("c", asked=100), other("d")) == list(
        "dba"
    )


@pytest.mark.parametrize(
    ("one", "is_awaited"),
    [
        (other("a", asked=119, is_open=True), True),
        (other("a", asked=120, is_open=True), False),
        (other("a", asked=0), False),
        (other("a", asked=0, is_open=True, can_test=False), False),
        (other("a", is_open=True), False),
    ],
)
def test_open_request_is_awaited_for_two_minutes(one: testers.Tester, is_awaited: bool) -> None:
    assert one.is_awaited(NOW) is is_awaited


def read(cluster: Cluster, obj: Object | None = None) -> list[testers.Tester]:
    return list(testers.read_testers(cluster.api, cluster.evidence(obj or cluster.add_machine()), inputs()))


def test_others_with_the_same_identity_and_job_environment_are_read_oldest_first(cluster: Cluster) -> None:
    cluster.store(applied(Ledger(cluster.owner)))
    cluster.add_tester("a", run=replace(inputs(), environment=""))
    cluster.add_tester("b", creationTimestamp=format_time(ago(9999)))
    cluster.add_tester("other-identity", run=replace(inputs(), identity="other"))
    cluster.add_tester("other-environment", run=replace(inputs(), environment='{"env":[]}'))
    cluster.add_tester("other-cluster", labels={})
    cluster.add_machine("never-applied")
    assert [one.owner.name for one in read(cluster, cluster.add_tester("self"))] == ["prod", "b", "a"]
    assert [one.owner.name for one in read(cluster, cluster.obj)] == ["b", "a", "self"]


def test_identity_of_an_edit_counts_only_once_it_is_applied(cluster: Cluster) -> None:
    ledger = applied(Ledger(cluster.owner))
    cluster.store(transitions.apply_started(ledger, replace(inputs("second"), identity="other")))
    assert [one.owner.name for one in read(cluster)] == ["prod"]


def test_object_without_a_cluster_has_no_others(cluster: Cluster) -> None:
    cluster.add_tester("a", labels={"cluster.x-k8s.io/cluster-name": ""})
    evidence = cluster.evidence(cluster.add_machine(labels={}))
    evidence.owners = replace(evidence.owners, terraform_cluster=None)
    assert list(testers.read_testers(cluster.api, evidence, inputs())) == []


@pytest.mark.parametrize(
    ("fields", "can_test"),
    [
        ({}, True),
        ({"providers": None}, True),
        ({"deletionTimestamp": format_time(NOW)}, False),
        ({"annotations": {keys.PAUSED: ""}}, False),
        ({"annotations": {keys.MANAGED_BY: ""}}, False),
        ({"status": {"initialization": {}}}, False),
        ({"group": GROUP}, False),
    ],
    ids=str,
)
def test_object_can_test_if_it_runs_checks_in_the_account_of_the_cluster(
    cluster: Cluster, fields: Object, can_test: bool
) -> None:
    cluster.add_tester("a", **fields)
    assert [one.can_test for one in read(cluster)] == [can_test]


def test_cluster_and_machines_with_a_ready_node_are_in_use(cluster: Cluster) -> None:
    cluster.store(applied(Ledger(cluster.owner)))
    cluster.add_tester("ready")
    cluster.add_tester("down", down_for=1)
    cluster.add_tester("orphan")
    cluster.api.delete(MACHINE, "orphan", NAMESPACE)
    of_another_kind = {"apiVersion": "v1", "kind": "ConfigMap", "name": "ready", "uid": "uid"}
    cluster.add_tester("unowned", ownerReferences=[of_another_kind])
    assert [one.owner.name for one in read(cluster) if one.is_in_use] == ["prod", "ready"]


@pytest.mark.parametrize(("op", "error"), [("refresh", "step"), ("drift", "step"), ("apply", "")])
def test_only_the_error_of_a_check_lowers_the_priority(cluster: Cluster, op: str, error: str) -> None:
    cluster.add_tester("a", status={"lastRun": {"operation": op, "error": {"kind": "step"}}})
    assert [one.check_error for one in read(cluster)] == [error]


@pytest.mark.parametrize(
    ("history", "reported", "is_applying", "providers"),
    [
        ("applied", ("vms",), False, {"vms"}),
        ("applied", ("vms",), True, {"vms"}),
        ("applied", (), False, set()),
        ("applied", (), True, {UNKNOWN_PROVIDER}),
        ("applied", None, False, {UNKNOWN_PROVIDER}),
        ("started", None, False, set()),
        ("started", None, True, {UNKNOWN_PROVIDER}),
        ("changed", None, False, {UNKNOWN_PROVIDER}),
        ("unread", None, False, {UNKNOWN_PROVIDER}),
    ],
)
def test_providers_are_unknown_while_an_apply_may_have_created_unreported_resources(
    cluster: Cluster, history: str, reported: tuple[str, ...] | None, is_applying: bool, providers: set[str]
) -> None:
    obj = cluster.add_machine("a", status={"activeJob": {"operation": "apply"}} if is_applying else {})
    started = transitions.apply_started(Ledger(Owner.of(obj)), inputs())
    ledger = {
        "started": started,
        "applied": applied(started),
        "changed": transitions.resources_changed(started, "first"),
        "unread": transitions.outcome_unknown(started, "first"),
    }[history]
    cluster.store(transitions.providers_reported(ledger, reported, None))
    assert [one.providers for one in read(cluster)] == [providers]


def test_request_is_read_back_as_open(cluster: Cluster) -> None:
    testers.request_refresh(cluster.api, Owner.of(cluster.add_tester("a")), ago(30))
    assert [(one.asked_at, one.is_open) for one in read(cluster)] == [(ago(30), True)]


@pytest.mark.parametrize(("phase", "is_open"), [("Running", True), ("Succeeded", False)])
def test_request_that_a_gitops_tool_has_reverted_is_read_from_the_status(
    cluster: Cluster, phase: str, is_open: bool
) -> None:
    cluster.add_tester(
        "a", status={"runRequests": [{"type": "refresh", "requestedAt": REQUEST, "phase": phase}]}
    )
    assert [(one.asked_at, one.is_open) for one in read(cluster)] == [(ago(30), is_open)]


@pytest.mark.parametrize(
    "value", ["now", "access-", "access--1", "access-" + "9" * 30, "access-٣"], ids=ascii
)
def test_request_of_a_user_is_no_test(cluster: Cluster, value: str) -> None:
    cluster.add_tester("a", annotations={keys.REFRESH_REQUESTED_AT: value})
    assert [(one.asked_at, one.is_open) for one in read(cluster)] == [(None, False)]


def test_only_a_provisioned_object_can_have_lost_its_inputs(cluster: Cluster) -> None:
    evidence = cluster.evidence(cluster.add_machine())
    cluster.add_tester("a")
    assert not testers.has_object_without_inputs(cluster.api, evidence)
    cluster.add(TERRAFORM_MACHINE, "b", status={"initialization": {"provisioned": True}})
    assert testers.has_object_without_inputs(cluster.api, evidence)
