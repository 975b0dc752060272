"""An edit of the state that no Job has stored yet, combined with other events."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from tests.integration.cli.state_edits import edit, grow_state, store_edit
from tests.support import situations
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case, arguments_of
from tests.support.environment import TEAM
from tests.support.pool_machines import NAME, POOL
from tests.support.stuck_member import with_stuck_member

from captf_controllers.api import annotations as keys
from captf_runtime.objects import NAMESPACE


def start_restore_after_edit(captf: CommandLine, case: Case) -> None:
    situations.failed_destroy(case)
    edit(captf, case)
    case.remove_secrets(case.states())
    case.settle()
    assert captf.on(case, "state restore --serial 1 --yes --no-wait").code == 0
    case.settle()


def delete_backups(case: Case) -> None:
    case.remove_secrets(case.backups())


@pytest.mark.parametrize("disturb", [grow_state, delete_backups])
@pytest.mark.parametrize("repeat", [True, False])
def test_destroy_waits_until_an_outdated_edit_is_repeated_or_withdrawn(
    captf: CommandLine, case: Case, disturb: situations.Situation, repeat: bool
) -> None:
    situations.failed_destroy(case)
    assert edit(captf, case).code == 0
    disturb(case)
    case.advance(600)
    case.settle()
    assert not case.unfinished_jobs()
    assert "No destroy runs meanwhile" in case.message("Deleting")
    assert f"{keys.STATE_EDIT}-" in captf.commands(case)[0]
    if repeat:
        edit(captf, case)
    else:
        case.annotate(state_edit=None)
    case.settle()
    assert ("--store-edit" in arguments_of(case.job("destroy"))) == repeat


def test_ignored_restore_request_does_not_cancel_an_edit(captf: CommandLine, case: Case) -> None:
    situations.failed_destroy(case)
    edit(captf, case)
    case.restore(1)
    store_edit(case)
    assert case.event_messages("ResourcesForgotten")
    assert keys.STATE_EDIT not in case.annotations


def test_edit_outlives_the_restore_of_a_lost_state(captf: CommandLine, case: Case) -> None:
    start_restore_after_edit(captf, case)
    case.harness.finish_job(case.job("restore"))
    case.advance(600)
    case.settle()
    assert case.annotations.keys() & {keys.STATE_EDIT, keys.RESTORE_STATE} == {keys.STATE_EDIT}
    assert all("--store-edit" in arguments_of(job) for job in case.unfinished_jobs())


def test_second_rm_adds_to_the_first(captf: CommandLine, case: Case) -> None:
    situations.failed_destroy(case)
    case.harness.write_state(case.kind, case.name, cluster=case.cluster, resources=3)
    edit(captf, case)
    assert "untracked: 2\n    x.r0\n    x.r1\n" in edit(captf, case, address="x.r1").text
    store_edit(case)
    assert captf.on(case, "state list").text == "x.r2\n"
    assert case.event_messages("ResourcesForgotten")[0].endswith("x.r0, x.r1")


def test_rm_keeps_the_apply_of_a_pending_taint(captf: CommandLine, mutable_case: Case) -> None:
    (case := mutable_case).add()
    case.settle()
    case.end(resources=2)
    case.settle()
    edit(captf, case, "taint")
    assert edit(captf, case, address="x.r1").code == 0
    store_edit(case)
    assert case.job("apply")


def test_withdrawn_edit_is_not_the_advised_backup(captf: CommandLine, case: Case) -> None:
    case.provision()
    grow_state(case)
    case.settle()
    edit(captf, case)
    serial = json.loads(case.annotations[keys.STATE_EDIT])["serial"]
    case.annotate(state_edit=None)
    case.remove_secrets(case.states())
    case.settle()
    (command,) = [one for one in captf.commands(case) if "restore-state=" in one]
    assert f"restore-state={serial} " not in command


def test_pull_and_push_show_a_pending_rm(captf: CommandLine, mutable_case: Case, tmp_path: Path) -> None:
    situations.paused_by_annotation(case := mutable_case)
    grow_state(case)
    edit(captf, case)
    note, _, pulled = captf.on(case, "state pull").text.partition("\n")
    assert "includes an earlier edit" in note
    assert [one["name"] for one in json.loads(pulled)["resources"]] == ["r1"]
    (file := tmp_path / "copy").write_text(pulled)
    assert "This replaces an edit" in captf.on(case, f"state push -y --no-wait -f {file}").text


def test_why_names_the_way_to_give_up_a_stuck_member(captf: CommandLine) -> None:
    with_stuck_member(captf.harness)
    assert "captf state rm" in captf.run("why", POOL, NAME).text


def test_taint_promises_no_approval_after_a_failed_first_apply(
    captf: CommandLine, cluster_case: Case
) -> None:
    case = cluster_case
    case.add()
    case.settle()
    grow_state(case)
    case.end("failed")
    case.settle()
    promised = "waits for approval" in edit(captf, case, "taint").text
    store_edit(case)
    may_delete = any(one.startswith("--allow-deletes-hash") for one in arguments_of(case.job("apply")))
    assert (promised, may_delete) == (False, True)


def test_rescue_keeps_a_pending_edit(captf: CommandLine, case: Case) -> None:
    harness = case.harness
    situations.failed_destroy(case)
    assert edit(captf, case).code == 0
    harness.create(NAMESPACE, {"metadata": {"name": "other"}})
    harness.client.delete(NAMESPACE, TEAM, propagation_policy="Background")
    harness.step()
    case.settle()
    assert captf.run("rescue", TEAM, "--to", "other", "--yes").code == 0
    harness.step()
    harness.settle("TerraformCluster", case.cluster, "other")
    harness.settle(case.kind, case.name, "other")
    (job,) = harness.jobs(op="destroy", namespace="other")
    assert "--store-edit" in arguments_of(job)


def test_edit_of_a_paused_deletion_survives_a_restart(captf: CommandLine, case: Case) -> None:
    situations.paused_deletion(case)
    assert edit(captf, case).code == 0
    case.harness.restart()
    case.settle()
    assert not case.unfinished_jobs()
    case.patch({"metadata": {"annotations": {keys.PAUSED: None}}})
    case.settle()
    assert "--store-edit" in arguments_of(case.job("destroy"))


def test_destroy_continues_if_the_result_of_a_stored_edit_is_lost(captf: CommandLine, case: Case) -> None:
    case.destroying()
    grow_state(case)
    case.fail()
    edit(captf, case)
    case.settle()
    case.end("no-result", steps=("init", "state-push", "state-list", "plan"))
    case.settle()
    case.advance(600)
    case.settle()
    assert captf.on(case, "state list").text == "x.r1\n"
    assert case.job("destroy")
    assert "repeat the edit" not in case.message("RestoreJobSucceeded")


def test_retried_restore_keeps_the_edit_of_a_deletion(captf, case):
    start_restore_after_edit(captf, case)
    case.end("failed")
    case.settle()

    def reconcile(seconds):
        case.advance(seconds)
        case.settle()

    arguments = ("state", "restore", case.kind, case.name, "--serial", "1", "--yes", "--no-wait")
    assert captf.run(*arguments, between=reconcile).code == 0
    assert keys.STATE_EDIT in case.annotations


def test_restore_can_be_retried_by_annotation_while_an_edit_is_pending(captf, case):
    situations.failed_destroy(case)
    edit(captf, case)
    case.remove_secrets(case.states())
    case.restore(1)
    case.settle()
    case.end("failed")
    case.settle()
    case.annotate(restore_state=None)
    case.advance(600)
    case.settle()
    case.restore(1)
    case.settle()
    assert case.unfinished_jobs()


def test_repeating_the_first_of_two_outdated_edits_does_not_silently_drop_the_second(captf, case):
    situations.failed_destroy(case)
    case.harness.write_state(case.kind, case.name, cluster=case.cluster, resources=3)
    edit(captf, case)
    edit(captf, case, address="x.r1")
    case.harness.write_state(case.kind, case.name, cluster=case.cluster, resources=4)
    case.settle()
    assert "No destroy runs meanwhile" in case.message("Deleting")
    assert "the destroy would delete x.r1" in edit(captf, case).text
    assert "x.r1" in case.annotations[keys.STATE_EDIT]


def test_stored_edit_is_the_first_listed_backup(captf, case):
    case.add()
    case.settle()
    case.end(resources=2)
    case.settle()
    case.delete()
    case.settle()
    case.fail()
    edit(captf, case)
    store_edit(case)
    serial = captf.on(case, "state pull").json["serial"]
    case.remove_secrets(case.states())
    case.settle()
    assert case.status["stateBackups"][0]["serial"] == serial


def test_outdated_taint_does_not_hold_a_deletion(captf, mutable_case):
    (case := mutable_case).provision()
    edit(captf, case, "taint")
    grow_state(case)
    case.settle()
    case.delete()
    case.settle()
    assert case.jobs("destroy"), case.message("Deleting")
