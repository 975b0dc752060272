"""`captf restore` brings every object back, overwrites nothing, and resumes only a Cluster that matches its Nodes."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import yaml
from tests.integration.backup.claims import M1, add_claim
from tests.support.backup_site import Site, essentials, items_of
from tests.support.deletion_case import Case
from tests.support.environment import IDENTITY, OPERATOR, TEAM
from tests.support.environment.objects import secret
from tests.support.kubectl import Shell
from tests.support.pool_machines import NAME, POOL, MemberPool

from captf_controllers.api import labels, names
from captf_controllers.api.annotations import PAUSED
from captf_controllers.api.kinds import CLUSTER, IP_ADDRESS_CLAIM, MACHINE, MACHINE_POOL, TERRAFORM_MACHINE
from captf_controllers.cli import restore_command
from captf_controllers.ledger.marks import AFTER_RESTORE
from captf_runtime.objects import (
    JOB,
    NAMESPACE,
    NODE,
    SECRET,
    Object,
    annotations_of,
    is_deleting,
    labels_of,
    name_of,
    uid_of,
)
from captf_runtime.testing import faults
from captf_runtime.testing.faults import Match

pytestmark = pytest.mark.real_apiserver

SAMPLE = Path(__file__).with_name("format-1.json")
STATE = names.state_secret(names.state_suffix(TEAM, *M1))


def managers(obj: Object) -> set[str]:
    return {entry["manager"] for entry in obj["metadata"]["managedFields"] if "subresource" not in entry}


def assert_no_apply_or_destroy(site: Site) -> None:
    assert site.harness.jobs(op="apply") == site.harness.jobs(op="destroy") == []


def test_objects_come_back_with_their_owners_and_field_managers(site: Site) -> None:
    client = site.harness.client
    client.patch(NAMESPACE, TEAM, {"metadata": {"labels": {"tier": "production"}}})
    client.delete(SECRET, STATE, TEAM, propagation_policy="Background")
    before = items_of(site.back_up())
    site.lose()

    assert f"Cluster {TEAM}/prod is resumed: its Nodes match its Machines." in site.restore()

    after = items_of(site.back_up())
    assert essentials(after) == essentials(before)
    assert managers(after["TerraformMachine/m1"]) == managers(before["TerraformMachine/m1"])
    assert labels_of(after[f"Namespace/{TEAM}"])["tier"] == "production"
    assert not is_deleting(after[f"Secret/{STATE}"])
    assert AFTER_RESTORE.items() <= annotations_of(after["TerraformMachine/m1"]).items()
    site.reconcile()
    assert site.harness.status_and_reason(*M1, "StateReadable") == "True/StateRead"
    assert_no_apply_or_destroy(site)


def test_nothing_is_written_before_every_check_and_the_confirmation(site: Site) -> None:
    harness = site.harness
    file = site.back_up()
    harness.forget_requests()
    assert f"Cluster {TEAM}/prod is the original that was backed up" in site.restore(expect=1)
    site.lose()
    dry_run = site.restore("--dry-run")
    assert "nothing was changed" in dry_run
    assert "does not check whether another management cluster" in dry_run
    unconfirmed = site.captf("restore", file)
    assert "The old management cluster must never run again" in unconfirmed.stdout
    assert (unconfirmed.exit_code, "pass --yes" in unconfirmed.stderr) == (1, True)

    document = json.loads(file.read_text())
    for api_version, kind in (
        ("rbac.authorization.k8s.io/v1", "RoleBinding"),
        (CLUSTER.api_version, "Other"),
    ):
        metadata = {"name": "x", "namespace": TEAM, "uid": "x"}
        items = [*document["items"], {"apiVersion": api_version, "kind": kind, "metadata": metadata}]
        rejected = site.captf("restore", "-", "--yes", stdin=json.dumps(document | {"items": items}).encode())
        assert f"no provider of this management cluster serves {kind} ({api_version})" in rejected.stderr

    # Flux has applied the Cluster, and its first apply has written a state.
    harness.add("TerraformCluster", "prod")
    harness.create(SECRET, secret(STATE, {"tfstate": "another state"}), TEAM)
    output = site.restore(expect=1)
    assert f"Cluster {TEAM}/prod exists, and was not restored from this backup" in output
    assert f"Secret {TEAM}/{STATE} exists, and its data differs" in output
    assert site.writes() == []


def test_restore_that_is_interrupted_after_every_write_ends_like_any_other(site: Site) -> None:
    harness = site.harness
    add_claim(site)
    before = items_of(site.back_up())
    site.lose()
    for _ in range(200):
        fault = harness.server.faults.add(Match("create,patch"), faults.forbidden(), after=2)
        result = site.captf("restore", site.folder, "--yes")
        fault.remove()
        if result.exit_code == 0:
            break
        assert "captf restore" in result.output
        assert " safe " in result.output
        assert not harness.exists(CLUSTER, "prod") or site.is_paused
    after = items_of(site.back_up())
    assert essentials(after) == essentials(before)
    for key in ("Cluster/prod", "Machine/m1", "TerraformMachine/m1", "IPAddressClaim/m1-0"):
        assert managers(after[key]) - {"captf"} == managers(before[key])
    assert PAUSED not in annotations_of(after["IPAddressClaim/m1-0"])
    assert after["Machine/m1"]["status"] == {"nodeRef": {"name": "m1"}}


def test_cluster_stays_paused_until_a_user_who_may_patch_the_status_repeats_the_restore(site: Site) -> None:
    harness = site.harness
    site.back_up()
    site.lose()
    harness.server.faults.add(Match("patch", subresource="status"), faults.forbidden(), times=1)
    assert "The saved status of its objects cannot be written" in site.restore(expect=3)
    assert site.is_paused
    site.restore()
    assert harness.client.get(MACHINE, "m1", TEAM)["status"] == {"nodeRef": {"name": "m1"}}
    assert not site.is_paused


def test_claim_is_paused_until_the_end_and_belongs_to_the_new_machine(site: Site) -> None:
    harness = site.harness
    add_claim(site)
    site.back_up()
    site.lose()
    harness.server.faults.add(Match("create", "serviceaccounts"), faults.forbidden(), times=1)
    site.restore(expect=1)
    assert PAUSED in annotations_of(harness.client.get(IP_ADDRESS_CLAIM, "m1-0", TEAM))
    site.restore()
    claim = harness.client.get(IP_ADDRESS_CLAIM, "m1-0", TEAM)
    assert (annotations_of(claim), labels_of(claim)) == ({}, {labels.OWNER_UID: uid_of(harness.get(*M1))})


def test_finished_restore_brings_no_deleted_object_back_and_ends_no_pause(site: Site) -> None:
    client = site.harness.client
    site.back_up()
    site.lose()
    site.restore()
    client.delete(MACHINE, "m1", TEAM, propagation_policy="Background")
    client.patch(CLUSTER, "prod", {"spec": {"paused": True}}, TEAM)
    client.patch(SECRET, f"{IDENTITY}-credentials", {"stringData": {"TOKEN": "rotated"}}, OPERATOR)
    site.harness.forget_requests()
    assert "was restored earlier" in site.restore()
    assert site.writes() == []


@pytest.mark.parametrize("first", [(), ("-n", TEAM)], ids=["all at once", "one namespace first"])
def test_repeated_restore_does_not_bring_back_the_last_cluster_of_a_namespace(
    site: Site, first: tuple[str, ...]
) -> None:
    """A Cluster that was moved to another management cluster still matches its Nodes, and would be resumed."""
    harness = site.harness
    harness.create(CLUSTER, {"metadata": {"name": "unreachable"}, "spec": {"paused": False}}, "default")
    site.back_up()
    harness.client.delete(CLUSTER, "unreachable", "default", propagation_policy="Background")
    site.lose()
    site.restore(*first, expect=0 if first else 3)
    site.restore(expect=3)
    harness.client.delete(CLUSTER, "prod", TEAM, propagation_policy="Background")
    harness.forget_requests()

    output = site.restore(expect=3)

    assert site.writes() == []
    assert "add -n" in output
    assert f"Cluster {TEAM}/prod is resumed" in site.restore("-n", TEAM)


def test_one_namespace_of_a_backup_can_be_restored_first(site: Site) -> None:
    site.back_up()
    site.lose()
    output = site.restore("-n", "other", expect=1)
    assert "the backup has no objects in namespace other" in output
    assert "a file from before the loss" in output
    site.restore("-n", TEAM)
    assert not site.is_paused
    assert not site.harness.client.list(SECRET, OPERATOR).items
    site.restore()
    assert site.harness.exists(SECRET, f"{IDENTITY}-credentials", OPERATOR)


def test_cluster_that_was_paused_on_purpose_stays_paused(site: Site) -> None:
    site.harness.client.patch(CLUSTER, "prod", {"spec": {"paused": True}}, TEAM)
    site.back_up()
    site.lose()
    assert "stays paused, as it was in the backup" in site.restore()
    site.restore()
    assert site.is_paused


def test_cluster_stays_paused_until_its_nodes_can_be_read(site: Site) -> None:
    site.back_up()
    site.lose()
    site.harness.server.faults.add(Match("list", "nodes"), faults.forbidden(), times=1)
    assert "Its Nodes cannot be read" in site.restore(expect=3)
    site.reconcile()
    assert site.harness.status_and_reason(*M1, "Paused") == "True/Paused"
    assert site.harness.client.list(JOB, TEAM).items == []
    site.restore()
    assert not site.is_paused


def test_why_leads_back_to_the_restore_that_has_left_a_cluster_paused(site: Site) -> None:
    def first_option() -> str:
        site.reconcile()
        diagnosis = json.loads(site.captf("why", *M1, "-n", TEAM, "-o", "json").stdout)
        (paused,) = [one for one in diagnosis["findings"] if one["code"] == "Paused"]
        return str(paused["exits"][0]["purpose"])

    site.back_up()
    site.lose()
    site.harness.server.faults.add(Match("list", "nodes"), faults.forbidden(), times=1)
    site.restore(expect=3)
    assert first_option().startswith("repeat captf restore")
    site.restore()
    site.harness.client.patch(CLUSTER, "prod", {"spec": {"paused": True}}, TEAM)
    assert first_option().startswith("unpause the whole Cluster, unless it was moved")


def test_printed_command_continues_a_restore_from_a_pipe(site: Site) -> None:
    client = site.harness.client
    client.patch(MACHINE, "m1", {"metadata": {"finalizers": ["machine.cluster.x-k8s.io"]}}, TEAM)
    backup = site.back_up().read_bytes()
    site.lose()
    site.add_node("m2", "noop:///m2")
    held = site.captf("restore", "-", "--yes", stdin=backup)
    assert "Warning" not in held.output
    assert "current manifests" not in held.output
    client.delete(NODE, "m2", propagation_policy="Background")

    command = held.stdout.partition("pipe the same backup into:\n")[2].splitlines()[0]
    resumed = site.captf(*command.split()[1:], stdin=backup)

    assert resumed.exit_code == 0, resumed.output
    assert resumed.stdout.endswith("Apply its current manifests again.\n")


@pytest.mark.parametrize("more", [{}, {"tokenFile": "/home/admin/secret"}], ids=["inline", "with a file"])
def test_drain_command_is_printed_only_for_an_inline_kubeconfig(site: Site, more: Object) -> None:
    config = yaml.safe_load((site.directory / "workload.kubeconfig").read_text())
    config["users"][0]["user"] |= more
    site.harness.client.patch(SECRET, "prod-kubeconfig", {"stringData": {"value": json.dumps(config)}}, TEAM)
    site.back_up()
    site.lose()
    site.add_node("m2", "noop:///m2")
    output = site.restore(expect=3)
    assert "Drain the Node" in output
    assert ("prod.kubeconfig" in output) == (not more)


def test_node_matches_a_machine_that_has_not_copied_its_provider_id_yet(site: Site) -> None:
    site.harness.client.patch(MACHINE, "m1", {"spec": {"providerID": None}}, TEAM)
    site.back_up()
    site.lose()
    site.restore()
    assert not site.is_paused


@pytest.mark.parametrize("has_machines", [False, True])
def test_nodes_match_a_pool_whose_provider_ids_were_not_copied_yet(site: Site, has_machines: bool) -> None:
    if has_machines:
        MemberPool(site.harness).create(replicas=1)
    else:
        site.harness.provisioned(POOL, NAME)
    for index, provider_id in enumerate(site.harness.get(POOL, NAME)["spec"]["providerIDList"]):
        site.add_node(f"worker-{index}", provider_id)
    site.back_up()
    site.lose()
    site.restore()
    assert not site.is_paused


def test_backup_during_an_apply_holds_the_machine(site: Site) -> None:
    harness = site.harness
    harness.add("TerraformMachine", "m2")
    harness.settle("TerraformMachine", "m2")
    job = harness.running_job("m2", op="apply")
    harness.start_pod(job)
    assert f"Secret/{names.per_run_secret(name_of(job))}" not in items_of(site.back_up())
    site.lose()
    site.restore()
    site.reconcile()
    assert harness.status_and_reason("TerraformMachine", "m2", "StateReadable") == "False/ApplyOutcomeUnknown"
    assert_no_apply_or_destroy(site)


def first_listed_state(output: str, problem: str) -> str:
    """Return the object whose state the first step for a problem shows."""
    step, listed = output.partition(f"\n  {problem} ")[2].splitlines()[1:3]
    assert "keep the VM, skip its other steps" in step
    return listed.strip().partition(":")[0]


def test_user_can_keep_a_vm_that_only_the_state_of_a_finished_apply_names(site: Site) -> None:
    harness = site.harness
    harness.add("TerraformMachine", "m2")
    harness.settle("TerraformMachine", "m2")
    harness.finish_job(harness.running_job("m2", op="apply"))
    site.back_up()
    site.add_node("m2", "noop:///m2")
    site.lose()

    output = site.restore(expect=3)
    assert first_listed_state(output, "Node m2") == "TerraformMachine m2"

    harness.client.patch(CLUSTER, "prod", {"spec": {"paused": None}}, TEAM)
    site.reconcile()
    assert harness.status_and_reason("TerraformMachine", "m2", "StateReadable") == "True/StateRead"
    harness.finish_job(harness.running_job("m2", op="apply"))
    site.reconcile()
    assert "providerID" in harness.get("TerraformMachine", "m2")["spec"]
    assert harness.jobs(op="destroy") == []


def test_user_can_keep_the_vm_of_a_first_apply_that_had_failed(site: Site) -> None:
    harness = site.harness
    harness.add("TerraformMachine", "m2")
    harness.settle("TerraformMachine", "m2")
    harness.write_state("TerraformMachine", "m2", outputs={}, resources=1)
    harness.finish_job(harness.running_job("m2", op="apply"), "failed")
    harness.settle("TerraformMachine", "m2")
    site.back_up()
    site.add_node("m2", "noop:///m2")
    site.lose()

    output = site.restore(expect=3)
    assert first_listed_state(output, "Node m2") == "TerraformMachine m2"
    assert first_listed_state(output, "Machine m2") == "TerraformMachine m2"

    harness.client.patch(CLUSTER, "prod", {"spec": {"paused": None}}, TEAM)
    site.reconcile()
    assert harness.status_and_reason("TerraformMachine", "m2", "StateReadable") == "True/StateRead"
    harness.finish_job(harness.running_job("m2", op="apply"))
    site.reconcile()
    assert "providerID" in harness.get("TerraformMachine", "m2")["spec"]
    assert harness.jobs(op="destroy") == []


def test_first_step_shows_the_state_of_a_pool_whose_scale_up_had_failed(site: Site) -> None:
    harness = site.harness
    harness.provisioned(POOL, NAME)
    harness.client.patch(MACHINE_POOL, NAME, {"spec": {"replicas": 5}}, TEAM)
    harness.settle(POOL, NAME)
    harness.finish_job(harness.running_job(NAME, op="apply"), "failed")
    harness.settle(POOL, NAME)
    site.back_up()
    site.add_node("added", "noop:///added")
    site.lose()

    output = site.restore(expect=3)
    assert first_listed_state(output, "Node added") == f"{POOL} {NAME}"


def retain_machine(site: Site, machine_case: Case) -> None:
    machine_case.spec(deletionPolicy="Retain")
    delete_machine(site)
    machine_case.settle()
    site.harness.client.patch(MACHINE, "m1", {"metadata": {"finalizers": None}}, TEAM)


def test_first_step_shows_the_retained_state_of_a_vm_that_is_still_a_node(
    site: Site, machine_case: Case
) -> None:
    retain_machine(site, machine_case)
    site.back_up()
    site.lose()

    assert first_listed_state(site.restore(expect=3), "Node m1") == "TerraformMachine m1 (retained)"


def test_first_step_for_a_new_machine_shows_the_retained_state_that_it_could_adopt(
    site: Site, machine_case: Case
) -> None:
    retain_machine(site, machine_case)
    machine_case.add()
    machine_case.settle()
    site.back_up()
    site.lose()
    assert first_listed_state(site.restore(expect=3), "Machine m1") == "TerraformMachine m1 (retained)"


def test_pool_comes_back_with_its_members(site: Site) -> None:
    pool = MemberPool(site.harness)
    pool.create(replicas=2)
    members = set(pool.members())
    for member in members:
        site.join(member)
    site.back_up()
    site.lose()
    site.restore()
    site.reconcile()
    assert site.harness.status_and_reason(POOL, NAME, "StateReadable") == "True/StateRead"
    assert set(pool.members()) == pool.instances() == members
    assert pool.terminating() == []
    assert_no_apply_or_destroy(site)


def delete_machine(site: Site) -> None:
    """Delete the Machine, and then its TerraformMachine as Cluster API does."""
    client = site.harness.client
    client.patch(MACHINE, "m1", {"metadata": {"finalizers": ["machine.cluster.x-k8s.io"]}}, TEAM)
    for kind in (MACHINE, TERRAFORM_MACHINE):
        client.delete(kind, "m1", TEAM, propagation_policy="Background")


def test_held_deletion_comes_back(site: Site, machine_case: Case) -> None:
    machine_case.remove_secrets(machine_case.states())
    delete_machine(site)
    machine_case.settle()
    held = machine_case.status_and_reason("StateReadable"), machine_case.message("Deleting")
    site.back_up()
    site.lose()
    assert f"Machine {TEAM}/m1 was being deleted. That deletion will continue." in site.restore()
    assert is_deleting(site.harness.client.get(MACHINE, "m1", TEAM))
    delete_machine(site)
    site.reconcile()
    assert (machine_case.status_and_reason("StateReadable"), machine_case.message("Deleting")) == held
    assert_no_apply_or_destroy(site)


def test_deletion_that_the_manager_has_not_accepted_is_not_repeated(site: Site) -> None:
    """An uninstall stops the manager and deletes every object. A timer can take a backup at that moment."""
    delete_machine(site)
    site.back_up()
    site.lose()
    output = site.restore(expect=3)
    assert not is_deleting(site.harness.client.get(MACHINE, "m1", TEAM))
    assert not is_deleting(site.harness.get(*M1))
    assert site.is_paused
    (resume,) = (line for line in output.splitlines() if "kubectl patch cluster" in line)
    assert Shell(site.harness, site.directory).run(resume).code == 0
    assert not site.is_paused
    site.reconcile()
    assert_no_apply_or_destroy(site)


def test_printed_steps_prevent_the_destroy_of_a_machine_whose_id_was_reused(site: Site) -> None:
    site.back_up()
    site.nodes.clear()
    site.lose()
    steps = site.restore(expect=3).partition("Delete the Machine")[0]
    commands = [line for line in steps.splitlines() if line.startswith(" " * 8)]
    ran = Shell(site.harness, site.directory).run("\n".join(commands))
    assert ran.code == 0, ran.text
    delete_machine(site)
    site.restore()
    site.reconcile()
    assert not site.harness.exists(TERRAFORM_MACHINE, "m1")
    assert labels.RETAINED_FROM_UID in labels_of(site.harness.client.get(SECRET, STATE, TEAM))
    assert_no_apply_or_destroy(site)


def test_retained_state_comes_back_and_can_be_adopted(site: Site, machine_case: Case) -> None:
    machine_case.spec(deletionPolicy="Retain")
    machine_case.delete(keep=False)
    machine_case.settle()
    state = [one["data"] for one in machine_case.states()]
    site.back_up()
    site.lose()
    site.restore()
    machine_case.harness.add(*M1, adoptRetainedState=True)
    site.reconcile()
    assert machine_case.status_and_reason("StateReadable") == "True/StateRead"
    assert [one["data"] for one in machine_case.states()] == state != []
    assert_no_apply_or_destroy(site)


def test_file_of_kubectl_get_restores_and_accepts_edits(site: Site) -> None:
    """Up to v0.7.0, the manual had users pause their Clusters and run this command."""
    harness, shell = site.harness, Shell(site.harness, site.directory)
    harness.client.patch(CLUSTER, "prod", {"spec": {"paused": True}}, TEAM)
    assert shell.run(f"kubectl get cluster-api,secrets,configmaps -n {TEAM} -o json > backup.json").code == 0
    before = items_of(site.directory / "backup.json")
    site.lose()
    harness.create(SECRET, secret(f"{IDENTITY}-credentials", {"TOKEN": "t0p-s3cret"}), OPERATOR)

    result = site.captf("restore", "backup.json", "--yes")

    assert result.exit_code == 0, result.output
    (resume,) = (line for line in result.stdout.splitlines() if "kubectl patch" in line)
    assert shell.run(resume).code == 0
    assert not site.is_paused
    assert harness.client.get(SECRET, STATE, TEAM)["data"] == before[f"Secret/{STATE}"]["data"]
    site.reconcile()
    assert harness.status_and_reason(*M1, "StateReadable") == "True/StateRead"
    assert_no_apply_or_destroy(site)
    edit = {"spec": {"bootstrap": {"dataSecretName": "changed"}}}
    harness.client.patch(MACHINE, "m1", edit, TEAM, patch_type="apply", field_manager="kubectl")


def test_stored_sample_of_format_1_restores(site: Site) -> None:
    """Every later release must restore this file. Never regenerate it: add a sample for each new format."""
    site.lose()
    site.connect_workload_cluster()

    result = site.captf("restore", SAMPLE, "--yes")

    assert (result.exit_code, site.is_paused) == (0, False), result.output
    restored = essentials(items_of(site.back_up()))
    del restored["Secret/prod-kubeconfig"]
    assert restored == essentials(items_of(SAMPLE))
    site.reconcile()
    assert site.harness.status_and_reason(*M1, "StateReadable") == "True/StateRead"
    assert_no_apply_or_destroy(site)


def test_restore_stops_if_an_existing_object_is_deleted_during_the_question(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    saved = items_of(site.back_up())[f"Secret/{IDENTITY}-credentials"]
    site.lose()
    site.harness.client.create(SECRET, saved | {"metadata": {"name": name_of(saved)}}, OPERATOR)

    def delete_secret(_yes: bool, _question: str) -> None:
        site.harness.client.delete(SECRET, name_of(saved), OPERATOR, propagation_policy="Background")

    monkeypatch.setattr(restore_command, "ask", delete_secret)
    assert "changed after the preview" in site.restore(expect=1)
    assert not site.harness.find(*M1)
