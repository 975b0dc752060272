"""``captf state rm``, ``taint`` and ``push`` change only the state that the user saw, and keep its outputs."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from tests.integration.cli.state_edits import edit, grow_state, store_edit
from tests.support import situations, state_secrets
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case, arguments_of, image_of
from tests.support.environment import TEAM

from captf_controllers.api import annotations as keys
from captf_controllers.state.parsing import MAX_OUTPUTS


def test_rm_backs_up_the_state_and_ends_the_backoff_once(captf: CommandLine, case: Case) -> None:
    case.destroying()
    grow_state(case)
    case.fail(3)
    before = case.states()[0]["data"]
    assert "left running untracked: 1\n    x.r0\n" in edit(captf, case).text
    assert before in [backup["data"] for backup in case.backups()]
    assert captf.why(case)["findings"][0]["code"] == "DestroyDue"
    store_edit(case)
    assert captf.on(case, "state list").text == "x.r1\n"
    (event,) = case.event_messages("ResourcesForgotten")
    assert event.endswith("untracked: x.r0")
    assert not {keys.STATE_EDIT, keys.RESTORE_STATE} & case.annotations.keys()
    assert (case.settle(), case.unfinished_jobs()) == (599, [])


def test_rm_on_a_live_object_keeps_its_outputs_and_starts_no_apply(captf: CommandLine, case: Case) -> None:
    case.add()
    case.settle()
    case.end(resources=2)
    case.settle()
    outputs = captf.on(case, "state pull").json["outputs"]
    edit(captf, case)
    store_edit(case)
    assert captf.on(case, "state pull").json["outputs"] == outputs
    assert (case.status_and_reason("Ready"), case.unfinished_jobs()) == ("True/Ready", []), case.message(
        "Ready"
    )


def test_rm_keeps_the_values_of_a_partly_applied_upgrade(captf: CommandLine, cluster_case: Case) -> None:
    case, image = cluster_case, "example.com/upgrade:v2"
    case.provision()
    case.advance(1)
    case.spec(source={"image": image}, variables={"region": "west"})
    case.settle()
    case.fail()
    edit(captf, case)
    case.settle()
    assert image_of(case.job("restore")) == image
    case.end()
    case.delete()
    case.settle()
    assert b"west" in case.run_files(case.job("destroy"))["terraform.tfvars.json"]


@pytest.mark.parametrize(
    ("situation", "verb", "address", "error"),
    [
        (situations.failed_destroy, "rm", "x.r9", "x.r9 matches no resource"),
        (situations.destroying, "rm", "x.r0", "is running; wait for it"),
        (situations.locked, "rm", "x.r0", "locked by alice"),
        (situations.state_lost, "rm", "x.r0", "is missing"),
        (situations.left_behind, "rm", "x.r0", "the deletion is held"),
        (situations.namespace_terminating, "rm", "x.r0", "captf rescue"),
        (situations.found_retained, "rm", "x.r0", "an earlier object"),
        (situations.healthy, "taint", "x.r0", "Replace its Machine"),
    ],
)
def test_rejected_edit_writes_nothing(
    captf: CommandLine,
    machine_case: Case,
    situation: situations.Situation,
    verb: str,
    address: str,
    error: str,
) -> None:
    situation(machine_case)
    result = edit(captf, machine_case, verb, address)
    assert result.code == 1
    assert error in result.text
    assert {one.verb for one in captf.harness.server.requests if "captf-cli" in one.user_agent} == {
        "get",
        "list",
    }


def test_edit_needs_a_confirmation_for_the_current_state(
    captf: CommandLine, machine_case: Case, monkeypatch: pytest.MonkeyPatch
) -> None:
    situations.failed_destroy(case := machine_case)
    assert "pass --yes" in captf.run("state", "rm", case.kind, case.name, "x.r0").text
    monkeypatch.setattr("captf_controllers.cli.state_edits.ask", lambda *_: grow_state(case))
    assert "changed after the preview" in edit(captf, case).text
    assert (len(case.backups()), case.annotations.get(keys.STATE_EDIT)) == (1, None)


@pytest.mark.parametrize("situation", [situations.healthy, situations.failed_destroy])
def test_controller_rejects_an_edit_of_an_older_state(
    captf: CommandLine, case: Case, situation: situations.Situation
) -> None:
    situation(case)

    def write_first(seconds: float) -> None:
        grow_state(case)
        case.advance(seconds)
        case.settle()

    for _ in range(2):
        result = captf.run("state", "rm", case.kind, case.name, "x.r0", "--yes", between=write_first)
        assert (result.code, case.jobs("restore")) == (1, [])
        assert "The state changed after the edit" in result.text.splitlines()[-1]
    assert "restore-state=" not in str(captf.commands(case))
    edit(captf, case)
    store_edit(case)
    assert captf.on(case, "state list").text == "x.r1\n"


def test_failed_edit_reports_no_untracked_resource_and_can_be_repeated(
    captf: CommandLine, case: Case
) -> None:
    case.provision()
    edit(captf, case)
    case.settle()
    case.end("failed")
    case.settle()
    assert (case.event_messages("ResourcesForgotten"), case.unfinished_jobs()) == ([], [])
    assert f"{keys.STATE_EDIT}-" in str(captf.commands(case))
    edit(captf, case)
    store_edit(case)
    assert case.event_messages("ResourcesForgotten")


def test_no_destroy_runs_without_a_pending_edit(captf: CommandLine, case: Case) -> None:
    situations.failed_destroy(case)

    def fail_early(seconds: float) -> None:
        case.advance(seconds)
        case.settle()
        case.end("failed", steps=("init",))

    result = captf.run("state", "rm", case.kind, case.name, "x.r0", "--yes", between=fail_early)
    assert result.code == 1
    assert "The next attempt stores it" in result.text
    backoff = case.settle()
    assert (case.event_messages("ResourcesForgotten"), case.unfinished_jobs()) == ([], [])
    case.advance(backoff)
    store_edit(case)
    assert case.event_messages("ResourcesForgotten")


def test_older_runner_cannot_ignore_an_edit(captf: CommandLine, case: Case) -> None:
    situations.failed_destroy(case)
    assert "--store-edit" not in arguments_of(case.jobs("destroy")[0])
    edit(captf, case)
    case.settle()
    assert "--store-edit" in arguments_of(case.job("destroy"))
    case.end("failed", steps=("flags",), tail="unknown flag --store-edit")
    case.settle()
    assert "--runner-image" in case.message("ApplyJobSucceeded")
    assert keys.STATE_EDIT in case.annotations
    assert not case.event_messages("ResourcesForgotten")


def test_edit_follows_the_destroy_to_the_image_of_an_upgrade(captf: CommandLine, cluster_case: Case) -> None:
    case = cluster_case
    case.provision()
    case.advance(1)
    case.spec(source={"image": "example.com/module:upgraded"})
    case.settle()
    case.fail()
    edit(captf, case)
    case.delete()
    case.settle()
    assert "@sha256:" in image_of(case.job("destroy"))
    case.end("failed", steps=("init",))
    case.settle()
    assert image_of(case.job("destroy")) == case.object["spec"]["source"]["image"]
    store_edit(case)
    assert case.event_messages("ResourcesForgotten")


def test_taint_causes_an_apply(captf: CommandLine, mutable_case: Case) -> None:
    mutable_case.provision()
    edit(captf, mutable_case, "taint")
    store_edit(mutable_case)
    assert '"status":"tainted"' in captf.on(mutable_case, "state pull").text
    assert mutable_case.job("apply")


@pytest.mark.parametrize(
    ("change", "reason"), [({}, "DependenciesReady"), ({"lineage": "other"}, "WaitingForClusterExports")]
)
def test_machines_get_the_exports_of_a_pushed_copy(
    captf: CommandLine, machine_case: Case, tmp_path: Path, change: dict[str, str], reason: str
) -> None:
    machine_case.add()
    harness, cluster = captf.harness, ("TerraformCluster", "prod")
    (file := tmp_path / "copy").write_text(json.dumps(captf.run("state", "pull", *cluster).json | change))
    captf.run("state", "push", *cluster, "-f", str(file), "--yes", "--no-wait")
    harness.settle(*cluster)
    harness.finish_job(harness.running_job("prod", op="restore"))
    machine_case.settle()
    assert machine_case.status_and_reason("DependenciesReady").endswith(f"/{reason}")


@pytest.mark.parametrize("is_deleted", [False, True])
def test_advice_for_too_many_outputs_makes_the_state_readable(
    captf: CommandLine, case: Case, tmp_path: Path, is_deleted: bool
) -> None:
    case.provision()
    document = captf.on(case, "state pull").json
    surplus = {f"o{number}": {"value": 0, "type": "number"} for number in range(MAX_OUTPUTS)}
    spoiled = document | {"serial": 5, "outputs": document["outputs"] | surplus}
    case.harness.write_state(
        case.kind,
        case.name,
        cluster=case.cluster,
        payload=state_secrets.payload(json.dumps(spoiled).encode()),
    )
    if is_deleted:
        case.delete()
    case.settle()
    advice = " ".join([case.message("StateReadable"), *captf.commands(case)])
    assert "captf state push" in advice
    assert "state rm" not in advice
    assert "restore" not in advice

    (file := tmp_path / "copy").write_text(json.dumps(spoiled | {"outputs": document["outputs"]}))
    assert captf.on(case, f"state push -y --no-wait -f {file}").code == 0
    case.settle()
    case.harness.finish_job(case.job("restore"))
    case.advance(1)
    case.settle()
    assert captf.on(case, "state pull").json["outputs"] == document["outputs"]
    assert captf.on(case, "state list").text == "x.r0\n"
    assert case.status_and_reason("StateReadable").startswith("True/")


def test_deletion_rejects_an_outdated_copy(captf: CommandLine, machine_case: Case, tmp_path: Path) -> None:
    situations.failed_destroy(machine_case)
    (file := tmp_path / "copy").write_text(captf.on(machine_case, "state pull").text)
    grow_state(machine_case)
    assert "must be a copy of its current state" in captf.on(machine_case, f"state push -y -f {file}").text


@pytest.mark.parametrize("kind", ["tfc", "cluster"])
def test_push_without_an_object_prints_the_steps_with_the_pause(
    captf: CommandLine, tmp_path: Path, kind: str
) -> None:
    (file := tmp_path / "prod.tfstate").write_text("{}")
    result = captf.run("state", "push", kind, "new", "-f", str(file), "--yes")
    assert (result.code, '"new" not found' in result.text) == (1, True)
    assert (
        'Add the annotation cluster.x-k8s.io/paused: "" to the manifest of the TerraformCluster'
        in result.text
    )
    assert f"kubectl annotate terraformcluster -n {TEAM} new cluster.x-k8s.io/paused-" in result.text
