"""The commands that ``captf why`` prints work when pasted into a shell, and captf works as a kubectl plugin."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path

import pytest
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import TEAM, Harness
from tests.support.kubectl import Shell
from tests.support.situations import DELETIONS, LIVE, dependents, paused_deletion

from captf_controllers.api.kinds import TERRAFORM_PLAN
from captf_runtime.objects import name_of

pytestmark = pytest.mark.real_apiserver

#: Commands that are not run here: pod logs need a node, and a rescue needs a terminal for its confirmation.
#: A retry waits for a manager and an unlock asks for confirmation: test_run_commands.py and test_unlock.py run them.
NOT_RUN = ("kubectl logs ", f"kubectl create namespace {TEAM}-rescue ", "captf retry ", "captf unlock ")

SITUATIONS: dict[str, Callable[[Case], None]] = {
    **{f"deleting: {name}": DELETIONS[name] for name in DELETIONS},
    **{f"live: {name}": LIVE[name] for name in LIVE},
    "deleting: paused": paused_deletion,
}


@pytest.fixture
def shell(harness: Harness, tmp_path: Path) -> Shell:
    return Shell(harness, tmp_path)


@pytest.mark.slow
def test_every_printed_command_runs(
    shared_harness: Harness, harness: Harness, captf: CommandLine, shell: Shell
) -> None:
    """Run each form of command once. The fake server finds the situations to repeat on the real API server."""
    tried: set[str] = set()

    def untried(line: CommandLine, situation: str) -> dict[str, str]:
        case = Case(line.harness, "TerraformMachine")
        SITUATIONS[situation](case)
        forms = {re.sub(r"\b[0-9a-f]{4,}\b|\d", "", command): command for command in line.commands(case)}
        return {
            form: command
            for form, command in forms.items()
            if form not in tried and not form.startswith(NOT_RUN)
        }

    for situation in SITUATIONS:
        shared_harness.reset()
        if expected := untried(CommandLine(shared_harness, shared_harness.server.kubeconfig()), situation):
            harness.reset()
            printed = untried(captf, situation)
            assert printed.keys() >= expected.keys(), situation
            for command in printed.values():
                ran = shell.run(command)
                assert ran.code == 0, f"{situation}: {command}\n{ran.text}"
            tried.update(expected)
    assert tried


def test_the_commands_of_a_cluster_with_dependents_run(
    cluster_case: Case, captf: CommandLine, shell: Shell
) -> None:
    dependents(cluster_case)
    for command in captf.commands(cluster_case):
        ran = shell.run(command)
        assert ran.code == 0, f"{command}\n{ran.text}"


def test_abandon_prints_commands_that_save_all_its_secrets(
    machine_case: Case, captf: CommandLine, shell: Shell, tmp_path: Path
) -> None:
    case = machine_case
    DELETIONS["destroy failed"](case)
    printed = captf.run("abandon", case.kind, case.name).text
    commands = [line.strip() for line in printed.splitlines() if line.startswith("  kubectl ")]
    assert len(commands) == 3
    for command in commands:
        assert shell.run(command).code == 0
    saved = "".join(file.read_text() for file in tmp_path.glob(f"{case.name}-*.yaml"))
    for name in (*map(name_of, case.states()), *map(name_of, case.backups()), *case.inputs_secrets):
        assert f"  name: {name}\n" in saved


def test_approve_command_records_the_user_who_runs_it(
    cluster_case: Case, captf: CommandLine, shell: Shell
) -> None:
    case = cluster_case
    case.provision(applyPolicy="Manual")
    case.spec(source={"image": "example.com/modules/x:v2"})
    case.settle()
    plan = {
        "hash": "p2:" + "1" * 64,
        **dict.fromkeys(("create", "update", "delete"), 0),
        "replace": 1,
        "resources": ["module.role.terraform_data.network (replace)"],
    }
    case.harness.finish_job(
        case.harness.running_job(case.name), plan=plan, steps=("init", "validate", "plan")
    )
    case.settle()
    (command,) = [command for command in captf.commands(case) if "plan approve" in command]
    ran = shell.run(f"{command} --yes")
    assert ran.code == 0, ran.text
    reader = shell.run("kubectl auth whoami -o jsonpath='{.status.userInfo.username}'").text
    (approved,) = case.harness.client.list(TERRAFORM_PLAN, TEAM).items
    assert approved["spec"]["approved"] is True
    assert approved["spec"]["approvedBy"] == reader != ""


@pytest.mark.parametrize(
    ("situation", "option", "ends"),
    [
        ("state lost", "captf.io/restore-state=", "restore Job"),
        ("state lost", "captf.io/abandon-infrastructure=", "gone"),
        ("state corrupt", '"deletionPolicy":"Retain"', "gone"),
        ("outcome unknown", "captf.io/confirm-no-resources=", "gone"),
        ("destroy failed", "captf.io/abandon-infrastructure=", "gone"),
        ("inputs gone", "captf.io/abandon-infrastructure=", "gone"),
        ("credentials missing", "captf.io/abandon-infrastructure=", "gone"),
        ("namespace terminating", "captf.io/abandon-infrastructure=", "gone"),
        ("left behind", "captf.io/destroy-infrastructure=", "destroy Job"),
        ("run lease held", '"deletionPolicy":"Retain"', "waits"),
    ],
)
def test_recovery_command_unblocks_the_deletion(
    machine_case: Case, captf: CommandLine, shell: Shell, situation: str, option: str, ends: str
) -> None:
    case = machine_case
    DELETIONS[situation](case)
    (command,) = [command for command in captf.commands(case) if option in command]
    assert shell.run(command).code == 0
    case.reconcile()
    if ends == "gone":
        assert case.released
    elif ends.endswith(" Job"):
        case.settle()
        assert case.job(ends.removesuffix(" Job"))
    else:
        assert captf.why(case)["findings"][0]["code"] == "RunLeaseLive"


@pytest.mark.parametrize(
    ("situation", "option"),
    [("found retained", "adoptRetainedState"), ("found retained", "kubectl delete secrets")],
)
def test_recovery_command_unblocks_a_live_object(
    machine_case: Case, captf: CommandLine, shell: Shell, situation: str, option: str
) -> None:
    case = machine_case
    LIVE[situation](case)
    (command,) = [command for command in captf.commands(case) if option in command]
    assert shell.run(command).code == 0
    case.reconcile()
    case.settle()
    assert case.status_and_reason("StateReadable") != "False/RetainedStateFound"


def test_a_secret_of_variables_is_read_after_the_printed_command(
    machine_case: Case, captf: CommandLine, shell: Shell
) -> None:
    case = machine_case
    LIVE["variables unlabelled"](case)
    (command,) = captf.commands(case)
    assert shell.run(command).code == 0
    case.reconcile()
    case.settle()
    assert case.job("apply")


def test_drift_is_corrected_after_the_printed_command(
    cluster_case: Case, captf: CommandLine, shell: Shell
) -> None:
    case = cluster_case
    case.provision(drift={"intervalSeconds": 300})
    drifted(case)
    (command,) = [command for command in captf.commands(case) if "Remediate" in command]
    assert shell.run(command).code == 0
    case.settle()
    assert case.job("apply")
    assert "Remediate" not in " ".join(captf.commands(case))


def test_drift_of_a_machine_is_only_reported(machine_case: Case, captf: CommandLine) -> None:
    case = machine_case
    case.provision(drift={"intervalSeconds": 300})
    drifted(case)
    assert "Remediate" not in " ".join(captf.commands(case))


def drifted(case: Case) -> None:
    """Run the next drift check and make it report drift."""
    for _ in range(6):
        due = case.settle()
        running = [job for job in case.jobs("drift") if not (job.get("status") or {}).get("conditions")]
        if running:
            break
        case.advance(due)
    found = {"create": 0, "update": 1, "replace": 0, "delete": 0, "resources": ["module.role.x.a"]}
    case.harness.finish_job(running[0], drift=found)
    case.settle()


def test_captf_is_a_kubectl_plugin(machine_case: Case, shell: Shell) -> None:
    case = machine_case
    DELETIONS["state lost"](case)
    for words in ("kubectl captf", "captf"):
        ran = shell.run(f"{words} why tfm/{case.name} -n {TEAM} -o json")
        assert ran.code == 0, ran.text
        assert json.loads(ran.text)["findings"][0]["code"] == "StateLost"


def test_the_namespace_of_the_context_is_the_default(machine_case: Case, shell: Shell) -> None:
    case = machine_case
    case.provision()
    missing = shell.run(f"captf why tfm {case.name}")
    assert missing.code == 1
    assert "not found in namespace default" in missing.text
    assert shell.run(f"kubectl config set-context --current --namespace={TEAM}").code == 0
    assert shell.run(f"captf why tfm {case.name}").code == 0


@pytest.mark.parametrize(
    ("options", "says"),
    [
        ("--kubeconfig /nowhere", "kubeconfig /nowhere does not exist"),
        (
            "--context nowhere",
            "context nowhere not found; list the contexts with kubectl config get-contexts",
        ),
    ],
)
def test_missing_kubeconfig_or_context_is_a_one_line_error(shell: Shell, options: str, says: str) -> None:
    ran = shell.run(f"captf why tfm m1 {options}")
    assert ran.code == 1
    assert ran.text.startswith("Error: ")
    assert says in ran.text
    assert ran.text.count("\n") == 1
