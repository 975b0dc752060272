"""No step of a deletion lists all machines, and a stale cache can only delay such a step."""

from __future__ import annotations

import pytest
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import TEAM, Harness
from tests.support.lost_owners import OTHER, RESTORED_WITHOUT_CLUSTER, delete_namespace
from tests.support.steps import run_steps

from captf_controllers.api import labels, names
from captf_controllers.api.annotations import DELETE_FOR_MOVE
from captf_controllers.state.protection import release_if_orphaned
from captf_runtime.objects import ROLE_BINDING, SECRET, SERVICE_ACCOUNT

MACHINE = "TerraformMachine"


def machine_lists(harness: Harness) -> int:
    return len(harness.server.requests.select(verb="list", resource="terraformmachines"))


def test_cluster_waits_for_its_machines_without_listing_them(cluster_case: Case) -> None:
    case, harness = cluster_case, cluster_case.harness
    case.provision()
    harness.add(MACHINE, "m1", cluster=case.cluster)
    case.delete()
    harness.forget_requests()
    case.settle()
    assert (case.status_and_reason("DeletionBlocked"), machine_lists(harness)) == ("True/DependentsExist", 0)


def test_cluster_waits_for_a_machine_that_the_cache_does_not_show(cluster_case: Case) -> None:
    case, harness = cluster_case, cluster_case.harness
    case.provision()
    harness.cache.lag({MACHINE: 600})
    harness.add(MACHINE, "late", cluster=case.cluster)
    case.delete()
    case.settle()
    assert (case.status_and_reason("DeletionBlocked"), case.jobs("destroy")) == ("True/DependentsExist", [])


@pytest.mark.parametrize("is_machine_deleted", [False, True])
def test_retained_cluster_waits_for_a_deletion_that_the_cache_does_not_show(
    cluster_case: Case, is_machine_deleted: bool
) -> None:
    """After a move, Retain waits only for terminating machines, because they inherit the cluster's policy."""
    case, harness = cluster_case, cluster_case.harness
    case.provision()
    harness.add(MACHINE, "m1", cluster=case.cluster)
    harness.provision(MACHINE, "m1")
    harness.cache.lag({MACHINE: 600})
    if is_machine_deleted:
        harness.delete(MACHINE, "m1")
    case.patch({"metadata": {"annotations": {DELETE_FOR_MOVE: ""}}, "spec": {"deletionPolicy": "Retain"}})
    case.delete()
    case.settle()
    assert case.released != is_machine_deleted


@pytest.mark.parametrize("is_needed", [False, True])
@pytest.mark.parametrize(
    ("lost", "lists"),
    [
        ({}, False),
        ({"ownerReferences": None}, False),
        ({"labels": {labels.OWNER_NAME: "other"}}, False),
        ({"ownerReferences": None, "labels": {labels.OWNER_NAME: "other"}}, True),
    ],
)
def test_deleted_state_lists_machines_only_if_nothing_names_its_owner(
    machine_case: Case, lost: dict, lists: bool, is_needed: bool
) -> None:
    case, harness = machine_case, machine_case.harness
    case.provision()
    name = names.state_secret(case.suffix)
    harness.client.patch(SECRET, name, {"metadata": lost}, TEAM)
    if not is_needed:
        case.delete(keep=False)
        case.patch({"metadata": {"finalizers": None}})
    secret = harness.client.delete(SECRET, name, TEAM, propagation_policy="Background")
    harness.forget_requests()
    assert release_if_orphaned(harness.client, harness.client, secret, harness.clock) == is_needed
    assert (case.has_secret(name), machine_lists(harness) > 0) == (is_needed, lists)


@pytest.mark.parametrize("is_shared", [False, True])
def test_machines_are_listed_only_after_the_last_user_of_a_service_account(
    machine_case: Case, is_shared: bool
) -> None:
    case, harness = machine_case, machine_case.harness
    harness.ensure_cluster()
    harness.create(SERVICE_ACCOUNT, {"metadata": {"name": "own", "labels": {labels.RUNNER: "true"}}}, TEAM)
    for name in (case.name, "other") if is_shared else (case.name,):
        harness.add(MACHINE, name, jobs={"serviceAccountName": "own"})
        harness.provision(MACHINE, name)
    case.delete(keep=False)
    case.settle()
    case.end()
    harness.forget_requests()
    case.settle()
    assert (machine_lists(harness) == 0) == is_shared
    subjects = harness.client.get(ROLE_BINDING, "captf-runner", TEAM)["subjects"]
    assert ("own" in [subject["name"] for subject in subjects]) == is_shared


@pytest.mark.parametrize("further_machines", [0, 2])
def test_rescue_sends_the_same_lists_for_any_number_of_objects(
    captf: CommandLine, machine_case: Case, further_machines: int
) -> None:
    harness = machine_case.harness
    machine_case.provision()
    for number in range(further_machines):
        harness.add(MACHINE, f"further-{number}")
        harness.provision(MACHINE, f"further-{number}")
    delete_namespace(machine_case)
    harness.forget_requests()
    assert captf.run("rescue", TEAM, "--to", OTHER, "--yes").code == 0
    lists = [
        len(harness.server.requests.select(verb="list", resource=resource))
        for resource in ("jobs", "secrets", "terraformclusters")
    ]
    assert lists == [1, 11, 8]


def test_inspection_without_a_cluster_lists_terraform_clusters_once(
    captf: CommandLine, member_case: Case
) -> None:
    member_case.provision()
    run_steps(member_case, RESTORED_WITHOUT_CLUSTER)
    member_case.harness.forget_requests()
    captf.why(member_case)
    assert len(member_case.harness.server.requests.select(verb="list", resource="terraformclusters")) == 1
