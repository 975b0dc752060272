"""``captf state destroy`` ends a retained state with an ordinary destroy, unless its resources are in use."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
from tests.integration.cli.retained_states import (
    OtherMachine,
    assert_rejected,
    destroy,
    finish_destroy,
    retain,
    retained_vm,
)
from tests.support.backup_site import Site
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case, CaseNamedProd, image_of
from tests.support.environment import IDENTITY, TEAM, Harness, secret
from tests.support.pool_machines import MemberPool
from tests.support.situations import disallow_namespace
from tests.support.vm_states import USER_DATA, VM, write_vm_state

from captf_controllers.api import labels, names
from captf_controllers.api.kinds import CLUSTER, MACHINE, TERRAFORM_CLUSTER_IDENTITY
from captf_runtime.objects import NAMESPACE, NODE, SECRET, labels_of
from captf_runtime.testing.faults import Match, forbidden

PROVIDER_ID = "noop:///m1"


def test_destroy_runs_with_the_applied_values_and_no_apply_starts(captf: CommandLine, case: Case) -> None:
    case.provision(variables={"size": 3})
    applied = case.files_of(case.inputs_secrets[1])
    write_vm_state(case)
    retain(case)
    (command,) = [
        line.strip() for line in captf.run("state", "retained").text.splitlines() if "e destroy" in line
    ]
    result = captf.run(*command.split()[1:], "--yes")
    assert result.code == 0, result.text
    assert f"{VM} (name {case.name}, ID 4711)" in result.text
    assert ("no Node is drained" in result.text, USER_DATA in result.text) == (True, False)

    case.settle()
    (job,) = case.jobs()
    assert case.run_files(job)["terraform.tfvars.json"] == applied["terraform.tfvars.json"]
    assert "@sha256:" in image_of(job)
    finish_destroy(case)


def test_nothing_changes_without_a_confirmation(captf: CommandLine, machine_case: Case) -> None:
    retained_vm(case := machine_case)
    result = captf.on(case, "state destroy")
    assert (result.code, "--yes" in result.text, VM in result.text) == (1, True, True)
    assert not case.harness.find(case.kind, case.name)


def test_policy_retain_of_the_cluster_is_not_inherited(captf: CommandLine, machine_case: Case) -> None:
    retained_vm(case := machine_case)
    CaseNamedProd(case.harness, "TerraformCluster").spec(deletionPolicy="Retain")
    destroy(captf, case)
    finish_destroy(case)


def test_pool_with_members_is_destroyed(captf: CommandLine, harness: Harness) -> None:
    class Workers(Case):
        name = "workers"

    pool, case = MemberPool(harness), Workers(harness, "TerraformMachinePool")
    pool.create()
    retain(case)
    for name in pool.machines():
        pool.delete(MACHINE, name)
    destroy(captf, case)
    finish_destroy(case)


def test_object_gets_the_watch_filter_of_its_cluster(captf: CommandLine, machine_case: Case) -> None:
    retained_vm(case := machine_case)
    case.harness.client.patch(CLUSTER, "prod", {"metadata": {"labels": {labels.WATCH_FILTER: "a"}}}, TEAM)
    destroy(captf, case)
    assert labels_of(case.object)[labels.WATCH_FILTER] == "a"


def test_manager_holds_the_destroy_of_an_instance_that_another_machine_has_taken_since(
    captf: CommandLine, machine_case: Case
) -> None:
    retained_vm(case := machine_case)
    destroy(captf, case)
    harness = case.harness
    harness.provisioned(case.kind, "twin")
    harness.restart()
    harness.env = replace(harness.env, same_instance=lambda *_: [case.name, "twin"])
    case.settle()
    assert (case.jobs(), "also belongs to TerraformMachine twin" in case.message("Deleting")) == ([], True)


def test_interrupted_command_starts_no_job_and_can_be_repeated(captf: CommandLine, case: Case) -> None:
    retained_vm(case)
    case.harness.server.faults.add(Match(verb="delete"), forbidden(), times=1)
    assert captf.on(case, "state destroy --yes").code == 1
    case.settle()
    assert case.jobs() == []
    destroy(captf, case)
    finish_destroy(case)


def test_lost_state_holds_the_destroy_until_a_backup_is_restored(captf: CommandLine, case: Case) -> None:
    retained_vm(case)
    case.remove_secrets(case.states())
    assert "captf state restore" in captf.on(case, "state destroy --yes").text
    case.settle()
    assert (case.status_and_reason("StateReadable"), case.jobs()) == ("False/StateLost", [])
    case.restore(case.status["stateBackups"][0]["serial"])
    case.settle()
    case.harness.finish_job(case.job("restore"))
    finish_destroy(case)


def test_wait_ends_when_the_destroy_has_finished(captf: CommandLine, machine_case: Case) -> None:
    retained_vm(case := machine_case)
    result = captf.on(case, "state destroy --yes --wait", between=lambda _: finish_destroy(case))
    assert (result.code, result.text.endswith("terraformmachine m1 is deleted.\n")) == (0, True), result.text


# Rejections


@pytest.mark.parametrize("has_retained_state", [False, True])
def test_existing_object_is_never_deleted(captf: CommandLine, case: Case, has_retained_state: bool) -> None:
    if has_retained_state:
        retained_vm(case)
    case.add()
    result = captf.on(case, "state destroy --yes")
    assert (result.code, "destroys only the state of a deleted object" in result.text) == (1, True)
    assert "deletionTimestamp" not in case.object["metadata"]


def test_name_without_a_retained_state_is_an_error(captf: CommandLine, machine_case: Case) -> None:
    assert_rejected(captf, machine_case, "has no retained state")


def test_owner_that_still_names_the_object_prevents_the_destroy(captf: CommandLine, case: Case) -> None:
    retained_vm(case, keep_owner=True)
    assert_rejected(captf, case, "in its infrastructureRef")


def test_cluster_is_destroyed_only_after_its_machines(captf: CommandLine, harness: Harness) -> None:
    machine, cluster = Case(harness, "TerraformMachine"), CaseNamedProd(harness, "TerraformCluster")
    retained_vm(machine)
    retain(cluster)
    assert_rejected(captf, cluster, "the retained state of TerraformMachine m1 belongs to Cluster prod")
    destroy(captf, machine)
    machine.settle()
    assert_rejected(captf, cluster, "TerraformMachine m1 belongs to Cluster prod")
    finish_destroy(machine)
    destroy(captf, cluster)
    finish_destroy(cluster)


def node_of_the_management_cluster(case: Case) -> str:
    case.harness.client.create(NODE, {"metadata": {"name": "n1"}, "spec": {"providerID": PROVIDER_ID}})
    return "Node n1 runs on"


def machine_on_the_instance(case: Case) -> str:
    OtherMachine(case.harness, case.kind).add()
    case.harness.client.patch(MACHINE, "m2", {"spec": {"providerID": PROVIDER_ID}}, TEAM)
    return f"Machine {TEAM}/m2 runs on"


def state_with_the_vm(case: Case) -> str:
    (other := OtherMachine(case.harness, case.kind)).provision()
    write_vm_state(other)
    return f"the state of TerraformMachine {TEAM}/m2 also has {VM}"


def copy_in_another_namespace(case: Case) -> str:
    (state,) = case.states()
    case.harness.client.create(NAMESPACE, {"metadata": {"name": "elsewhere"}})
    metadata = {"name": state["metadata"]["name"], "labels": labels_of(state)}
    case.harness.client.create(SECRET, {"metadata": metadata, "data": state["data"]}, "elsewhere")
    return "the state of TerraformMachine elsewhere/m1 also has"


def identity_deleted(case: Case) -> str:
    case.harness.client.delete(TERRAFORM_CLUSTER_IDENTITY, IDENTITY, propagation_policy="Background")
    return f"TerraformClusterIdentity {IDENTITY} does not exist"


def namespace_not_allowed(case: Case) -> str:
    disallow_namespace(case.harness)
    return f"does not allow namespace {TEAM}"


def inputs_lost(case: Case) -> str:
    case.remove_inputs()
    return "the stored inputs are missing"


def state_and_backups_lost(case: Case) -> str:
    case.remove_secrets([*case.states(), *case.backups()])
    return "neither the state nor a backup is readable"


@pytest.mark.parametrize(
    "blocker",
    [
        node_of_the_management_cluster,
        machine_on_the_instance,
        state_with_the_vm,
        copy_in_another_namespace,
        identity_deleted,
        namespace_not_allowed,
        inputs_lost,
        state_and_backups_lost,
    ],
)
def test_command_changes_nothing_and_names_the_blocker(
    captf: CommandLine, machine_case: Case, blocker: Callable[[Case], str]
) -> None:
    retained_vm(machine_case)
    assert_rejected(captf, machine_case, blocker(machine_case))


def test_deleted_credentials_secret_is_named(captf: CommandLine, machine_case: Case) -> None:
    (case := machine_case).harness.ensure_cluster()
    case.harness.create(SECRET, secret("key", {"TOKEN": "x"}), TEAM)
    case.provision(identityRef={"kind": "Secret", "name": "key"})
    retain(case)
    copy = names.reference_copy("Secret", "key")
    case.harness.client.patch(SECRET, copy, {"metadata": {"finalizers": None}}, TEAM)
    case.remove_secret(copy)
    case.remove_secret("key")
    assert_rejected(captf, case, "Secret key does not exist")
    case.harness.create(SECRET, secret("key", {"TOKEN": "x"}), TEAM)
    destroy(captf, case)
    finish_destroy(case)


def test_unreadable_nodes_need_a_flag(captf: CommandLine, machine_case: Case) -> None:
    retained_vm(case := machine_case)
    case.harness.create(SECRET, secret("prod-kubeconfig", {"value": "{}"}), TEAM)
    assert_rejected(captf, case, "--skip-nodes")
    destroy(captf, case, "--skip-nodes")


@pytest.mark.real_apiserver
def test_node_of_the_workload_cluster_prevents_the_destroy(
    captf: CommandLine, machine_case: Case, tmp_path: Path
) -> None:
    """One API server plays both clusters, so the first list of Nodes is denied."""
    retained_vm(case := machine_case)
    site = Site(case.harness, tmp_path)
    site.connect_workload_cluster()
    site.add_node("n1", PROVIDER_ID)
    case.harness.server.faults.add(Match(resource="nodes"), forbidden(), times=1)
    assert_rejected(captf, case, "Node n1 of Cluster prod runs on")
    case.harness.client.delete(NODE, "n1", propagation_policy="Background")
    destroy(captf, case)
