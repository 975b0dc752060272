"""Tests of ``captf plan``. Approvals run on a real API server, as a user who has only the plan approver role."""

from __future__ import annotations

import json
import os
import pty
import subprocess
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path

import pytest
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case, arguments_of
from tests.support.environment import TEAM, Harness
from tests.support.fake_server import documents
from tests.support.forked import captf_command
from tests.support.reports import assert_documented, save_report

from captf_controllers.api.kinds import TERRAFORM_PLAN
from captf_controllers.cli import plan_commands
from captf_controllers.runner.plan.plan_diff import MAX_DIFF_BYTES, render_diff
from captf_controllers.runner.plan.summary import parse_plan
from captf_runtime.client.errors import Invalid
from captf_runtime.objects import CLUSTER_ROLE, JOB, ROLE_BINDING, Object, name_of
from captf_runtime.testing.faults import Match, error, forbidden
from captf_runtime.testing.waiting import eventually

DATABASE = {"id": "db-1", "engine": "postgres", "subnet": "private-a", "password": "old", "port": 5432}
CHANGE = {
    "address": "module.role.aws_db_instance.main",
    "type": "aws_db_instance",
    "name": "main",
    "change": {
        "actions": ["delete", "create"],
        "before": DATABASE,
        "after": DATABASE | {"id": None, "subnet": "private-b", "password": "new"},
        "after_unknown": {"id": True},
        "before_sensitive": {"password": True},
        "after_sensitive": {"password": True},
        "replace_paths": [["subnet"]],
    },
}
PLAN = parse_plan(json.dumps({"format_version": "1.2", "resource_changes": [CHANGE]}).encode())
SUMMARY, DIFF = PLAN.summarise(bytes(32)), render_diff(PLAN, str)


@pytest.fixture
def case(cluster_case: Case) -> Case:
    cluster_case.provision()
    return cluster_case


@pytest.fixture
def alice(case: Case, harness: Harness, tmp_path: Path) -> CommandLine:
    """Return the command line of a user whose only role is the shipped plan approver role."""
    (role,) = documents("config/rbac/plan_approver_role.yaml")
    harness.create(CLUSTER_ROLE, role)
    binding = {
        "metadata": {"name": "approvers"},
        "roleRef": {"kind": "ClusterRole", "name": name_of(role)},
        "subjects": [{"kind": "User", "name": "alice"}],
    }
    harness.create(ROLE_BINDING, binding, TEAM)
    as_alice = {"Impersonate-User": "alice"}
    eventually(lambda: harness.client.raw("GET", TERRAFORM_PLAN.path(TEAM), headers=as_alice).status == 200)
    return CommandLine(harness, harness.server.kubeconfig(tmp_path / "alice", user="alice"))


def planned(case: Case, version: int = 2, **report: str) -> str:
    """Change the image, let the Job stop for an approval after it saved a diff, and return the name of the plan."""
    case.spec(source={"image": f"example.com/modules/x:v{version}"})
    case.settle()
    job = case.job()
    save_report(case.harness, job, "plan", {"hash": SUMMARY.hash, "diff": DIFF, **report})
    case.end(
        "succeeded" if job in case.jobs("plan") else "blocked", plan=asdict(SUMMARY), steps=("init", "plan")
    )
    case.settle()
    return str(case.status["pendingPlanRef"]["name"])


def approvals(case: Case) -> dict[str, str]:
    plans = case.harness.client.list(TERRAFORM_PLAN, TEAM)
    return {name_of(plan): plan["spec"]["approvedBy"] for plan in plans if plan["spec"].get("approved")}


def before_confirmation(monkeypatch: pytest.MonkeyPatch, action: Callable[[], object]) -> None:
    monkeypatch.setattr(plan_commands, "ask", lambda _yes, _question: action())


@pytest.mark.real_apiserver
def test_plan_is_shown_and_approved_by_its_name_or_its_object(case: Case, alice: CommandLine) -> None:
    name = planned(case)
    shown = alice.run("plan", "show", "tfc", "c1")
    assert_documented(f"plan show tfc c1 -n {TEAM}", shown.text)
    for selection in ([name], [f"tfplan/{name}"], ["TerraformPlan", name], ["terraformclusters/c1"]):
        assert alice.run("plan", "show", *selection) == shown
    assert alice.run("plan", "show", name, "-o", "json").json["summary"]["diff"] == DIFF

    refused = alice.run("plan", "approve", name)
    assert (refused.code, approvals(case)) == (1, {})
    assert refused.text.endswith("without a terminal: pass --yes to continue\n")

    approved = alice.run("plan", "approve", "tfc", "c1", "--yes")
    assert approved.text == f"{shown.text}\nTerraformPlan {name} is approved by alice.\n"
    assert (approved.code, approvals(case)) == (0, {name: "alice"})
    repeated = alice.run("plan", "approve", name)
    assert (repeated.code, "is already approved" in repeated.text) == (0, True)
    case.settle()
    assert f"--expect-plan={SUMMARY.hash}" in arguments_of(case.job("apply"))


@pytest.mark.real_apiserver
def test_user_is_asked_on_a_terminal(case: Case, alice: CommandLine) -> None:
    case.spec(applyPolicy="Manual")
    name = planned(case)
    command = [*captf_command(), "plan", "approve", name, "-n", TEAM]
    for answer, code, expected in ((b"\n", 1, {}), (b"y\n", 0, {name: "alice"})):
        keyboard, terminal = pty.openpty()
        os.write(keyboard, answer)
        with open(keyboard, "wb"), open(terminal, "rb") as stdin:
            arguments = [*command, "--kubeconfig", str(alice.kubeconfig)]
            ran = subprocess.run(arguments, stdin=stdin, capture_output=True, text=True, timeout=120)
        assert (ran.returncode, approvals(case)) == (code, expected), ran.stderr
        assert "because spec.applyPolicy is Manual" in ran.stdout
        assert ran.stdout.index(DIFF) < ran.stdout.index(f"Approve TerraformPlan {name} as alice?")


@pytest.mark.real_apiserver
def test_plan_that_is_superseded_before_the_confirmation_approves_nothing(
    case: Case, alice: CommandLine, monkeypatch: pytest.MonkeyPatch
) -> None:
    name = planned(case)
    before_confirmation(monkeypatch, lambda: planned(case, 3))
    result = alice.run("plan", "approve", "tfc", "c1")
    assert (result.code, approvals(case)) == (1, {})
    assert f"{name} cannot be approved, because it is Superseded" in result.text
    assert case.status["pendingPlanRef"]["name"] in alice.run("plan", "show", "tfc", "c1").text


@pytest.mark.real_apiserver
def test_only_an_unrelated_change_before_the_confirmation_is_tolerated(
    case: Case, alice: CommandLine, monkeypatch: pytest.MonkeyPatch
) -> None:
    name, client = planned(case), case.harness.client
    plan = client.get(TERRAFORM_PLAN, name, TEAM)

    def approve_after(change: Callable[[], object]) -> tuple[int, bool, dict[str, str]]:
        before_confirmation(monkeypatch, change)
        result = alice.run("plan", "approve", name)
        return result.code, "nothing was approved" in result.text, approvals(case)

    def delete() -> None:
        client.delete(TERRAFORM_PLAN, name, TEAM, propagation_policy="Background")

    def create() -> None:
        client.create(TERRAFORM_PLAN, plan, TEAM)

    def label() -> None:
        client.patch(TERRAFORM_PLAN, name, {"metadata": {"labels": {"seen": "true"}}}, TEAM)

    assert approve_after(lambda: (delete(), create())) == (1, True, {})
    assert approve_after(delete) == (1, True, {})
    create()
    assert approve_after(label) == (0, False, {name: "alice"})


@pytest.mark.real_apiserver
@pytest.mark.parametrize(
    ("kind", "reason"), [("TerraformMachine", "Destructive"), ("TerraformMachinePool", "ExportsChange")]
)
def test_plan_of_an_earlier_release_is_shown_from_its_summary(
    case: Case, alice: CommandLine, kind: str, reason: str
) -> None:
    owner = case.harness.add(kind, "a")
    reference = {
        "apiVersion": owner["apiVersion"],
        "kind": kind,
        "name": "a",
        "uid": owner["metadata"]["uid"],
    }
    summary = {"delete": 60, "resources": ["vm.a\x1b[2J (delete)"], "truncated": True}
    spec = {"planHash": "p1:0", "inputsHash": "h1:0", "reason": reason, "summary": summary}
    plan: Object = {
        "metadata": {"name": "forged"},
        "spec": {**spec, "targetRef": {"kind": kind, "name": "a"}},
    }
    case.harness.create(TERRAFORM_PLAN, plan, TEAM)
    assert "it has no owner" in alice.run("plan", "approve", "forged", "-y").text
    assert "has no plan" in alice.run("plan", "show", kind, "a").text
    plan["metadata"] = {"name": "a-1", "ownerReferences": [reference | {"controller": True}]}
    case.harness.create(TERRAFORM_PLAN, plan, TEAM)
    text = alice.run("plan", "approve", kind, "a", "-y").text
    assert "  # vm.a\ufffd[2J (delete)\n  # (truncated: more resources are not shown)\n" in text
    assert "stored without its attributes" in text
    assert "Plan: 0 to add, 0 to change, 60 to destroy." in text
    assert approvals(case) == {"a-1": "alice"}


def stored_diff(captf: CommandLine, name: str) -> str | None:
    return captf.run("plan", "show", name, "-o", "json").json["summary"].get("diff")


def test_diff_is_stored_only_if_it_belongs_to_the_plan_and_fits(case: Case, captf: CommandLine) -> None:
    assert stored_diff(captf, planned(case, 2, hash="p2:" + "0" * 64)) is None
    assert stored_diff(captf, planned(case, 3, job="an-earlier-job")) is None
    assert stored_diff(captf, planned(case, 4, diff="x" * (MAX_DIFF_BYTES + 1))) is None
    assert stored_diff(captf, planned(case, 5)) == DIFF


@pytest.mark.real_apiserver
def test_largest_diff_is_stored_and_immutable(case: Case, captf: CommandLine) -> None:
    name = planned(case, diff="\x1b" + "<" * (MAX_DIFF_BYTES - 1))
    assert stored_diff(captf, name) == "\ufffd" + "<" * (MAX_DIFF_BYTES - 1)
    with pytest.raises(Invalid, match="immutable"):
        case.harness.client.patch(TERRAFORM_PLAN, name, {"spec": {"summary": {"diff": "harmless"}}}, TEAM)


def test_invalid_selection_is_rejected(captf: CommandLine) -> None:
    for selection, code, message in (
        ([], 2, "specify exactly one plan"),
        (["tfc"], 2, "specify exactly one plan"),
        (["pod", "a"], 2, "not a supported kind"),
        (["A?b"], 2, "not a valid name"),
        (["missing"], 1, 'terraformplan "missing" not found'),
        (["c1"], 1, "specify an object with its kind, such as tfc/c1"),
        (["tfm", "missing"], 1, 'terraformmachine "missing" not found'),
    ):
        result = captf.run("plan", "show", *selection)
        assert (result.code, message in result.text) == (code, True), result.text


def test_list_names_each_plan_with_its_object(case: Case, captf: CommandLine) -> None:
    assert captf.run("plan", "list").text == f"No plans found in namespace {TEAM}.\n"
    name = planned(case)
    head, row = (line.split() for line in captf.run("plan", "list").text.splitlines())
    assert (head[0], row[:4]) == ("NAME", [name, "tfc/c1", "Pending", "Destructive"])
    assert captf.run("plan", "list", "-A").text.splitlines()[1].split()[:2] == [TEAM, name]
    shown = captf.run("plan", "show", "cluster", case.cluster, "-o", "json").json
    assert captf.run("plan", "list", "-o", "json").json == [shown]


def test_shortened_plan_names_the_job_whose_log_has_all_of_it(captf: CommandLine, case: Case) -> None:
    name = planned(case, diff=f"{DIFF}\n  # (truncated: 9 more resources are not shown)")
    job = name_of(case.jobs("apply")[-1])
    assert f"kubectl logs -n {TEAM} job/{job} -c source\n" in captf.run("plan", "show", name).text
    case.harness.client.delete(JOB, job, TEAM, propagation_policy="Background")
    assert "its Job was deleted" in captf.run("plan", "show", name).text
    case.harness.server.faults.add(Match(resource="jobs", verb="list"), error(400, "BadRequest"), times=1)
    assert "the Jobs cannot be listed" in captf.run("plan", "show", name).text
    case.harness.server.faults.add(Match(resource="jobs"), forbidden())
    assert "Ask a user who may list Jobs" in captf.run("plan", "show", name).text
