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

from captf_runtime.objects import SECRET, name_of

#: Commands that are not run here: pod logs need a node, and a rescue needs a terminal for its confirmation.
#: A retry waits for a manager and an unlock asks for confirmation: test_run_commands.py and test_unlock.py run them.
NOT_RUN = ("kubectl logs ", f"kubectl create namespace {TEAM}-rescue ", "captf retry ", "captf unlock ")

SITUATIONS = (*DELETIONS.values(), *LIVE.values(), paused_deletion)


@pytest.fixture
def shell(harness: Harness, tmp_path: Path) -> Shell:
    return Shell(harness, tmp_path)


def command_with(captf: CommandLine, case: Case, part: str) -> str:
    (found,) = {command for command in captf.commands(case) if part in command}
    return found


@pytest.mark.real_apiserver
def test_every_printed_command_runs(shared_harness: Harness, harness: Harness, shell: Shell) -> None:
    """Collect the commands of all situations on the fake API server, and run each form once on the real one."""
    captf = CommandLine(shared_harness, shared_harness.server.kubeconfig())
    forms: dict[str, str] = {}
    for kind, situation in (
        *(("TerraformMachine", situation) for situation in SITUATIONS),
        ("TerraformCluster", dependents),
    ):
        shared_harness.reset()
        situation(case := Case(shared_harness, kind))
        for command in captf.commands(case):
            if not command.startswith(NOT_RUN):
                forms.setdefault(re.sub(r"\b[0-9a-f]{4,}\b|\d", "", command), command)
    assert forms

    # The objects that the commands name.
    harness.add("TerraformCluster", "c1", cluster="c1")
    harness.add("TerraformCluster", "prod")
    harness.add("TerraformMachine", "m1")
    harness.hold_run_lease("TerraformMachine", "m1", "captf-of-another")
    harness.create(SECRET, {"metadata": {"name": "sizes"}}, TEAM)
    for command in forms.values():
        ran = shell.run(command)
        assert ran.code == 0, f"{command}\n{ran.text}"


@pytest.mark.real_apiserver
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


@pytest.mark.real_apiserver
@pytest.mark.acceptance("HD14", "HD35")
@pytest.mark.parametrize("option", ["restore-state=", "abandon-infrastructure", "Retain"])
def test_each_command_of_a_hold_works_as_printed(
    captf: CommandLine, cluster_case: Case, shell: Shell, option: str
) -> None:
    case = cluster_case
    case.provision()
    case.remove_secrets(case.states())
    case.delete()
    assert case.reconcile() == 60
    case.abandon("some other value")
    case.restore(77)
    assert case.reconcile() == 60
    ran = shell.run(command_with(captf, case, option))
    assert ran.code == 0, ran.text
    requeue = case.reconcile()
    if option == "restore-state=":
        assert requeue == 60
        assert case.job("restore")
    else:
        assert requeue == 0
        assert case.released


def abandon_as_printed(captf: CommandLine, case: Case) -> None:
    """Check the command and make its change. kubectl cannot use the fake API server, which has no discovery."""
    assert command_with(captf, case, "abandon-infrastructure=") == (
        f"kubectl annotate {case.kind.lower()} -n {TEAM} {case.name} "
        f"captf.io/abandon-infrastructure={case.uid} --overwrite --field-manager=captf"
    )
    case.abandon()


def retain_as_printed(captf: CommandLine, case: Case) -> None:
    assert command_with(captf, case, "Retain") == (
        f"kubectl patch {case.kind.lower()} -n {TEAM} {case.name} "
        """--type merge -p '{"spec":{"deletionPolicy":"Retain"}}' --field-manager=captf"""
    )
    case.spec(deletionPolicy="Retain")


@pytest.mark.parametrize(
    ("kind", "situation", "recover"),
    [
        ("TerraformMachine", "state lost", abandon_as_printed),
        ("TerraformMachine", "state corrupt", retain_as_printed),
        ("TerraformMachine", "destroy failed", abandon_as_printed),
        ("TerraformCluster", "destroy failed", abandon_as_printed),
        ("TerraformCluster", "destroy failed", retain_as_printed),
        ("TerraformMachine", "inputs gone", abandon_as_printed),
        ("TerraformMachine", "credentials missing", abandon_as_printed),
    ],
)
def test_other_blocked_deletions_get_the_same_commands(
    harness: Harness,
    captf: CommandLine,
    kind: str,
    situation: str,
    recover: Callable[[CommandLine, Case], None],
) -> None:
    DELETIONS[situation](case := Case(harness, kind))
    recover(captf, case)
    assert (case.reconcile(), case.released) == (0, True)


def test_printed_retain_command_waits_for_the_run_lease(captf: CommandLine, machine_case: Case) -> None:
    DELETIONS["run lease held"](case := machine_case)
    retain_as_printed(captf, case)
    case.reconcile()
    assert captf.why(case)["findings"][0]["code"] == "RunLeaseLive"


@pytest.mark.real_apiserver
@pytest.mark.parametrize(
    ("situation", "option"),
    [("outcome unknown", "confirm-no-resources="), ("namespace terminating", "abandon-infrastructure=")],
)
def test_printed_annotation_releases_the_object(
    machine_case: Case, captf: CommandLine, shell: Shell, situation: str, option: str
) -> None:
    DELETIONS[situation](case := machine_case)
    assert shell.run(command_with(captf, case, option)).code == 0
    case.reconcile()
    assert case.released


@pytest.mark.real_apiserver
def test_printed_confirmation_destroys_an_object_that_a_move_left_behind(
    machine_case: Case, captf: CommandLine, shell: Shell
) -> None:
    DELETIONS["left behind"](case := machine_case)
    assert shell.run(command_with(captf, case, "captf.io/destroy-infrastructure=")).code == 0
    case.reconcile()
    case.settle()
    assert case.job("destroy")


@pytest.mark.real_apiserver
@pytest.mark.parametrize("option", ["adoptRetainedState", "kubectl delete secrets"])
def test_recovery_command_unblocks_a_live_object(
    machine_case: Case, captf: CommandLine, shell: Shell, option: str
) -> None:
    LIVE["found retained"](case := machine_case)
    assert shell.run(command_with(captf, case, option)).code == 0
    case.reconcile()
    case.settle()
    assert case.status_and_reason("StateReadable") != "False/RetainedStateFound"


@pytest.mark.real_apiserver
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


@pytest.mark.real_apiserver
def test_drift_is_corrected_after_the_printed_command(
    cluster_case: Case, captf: CommandLine, shell: Shell
) -> None:
    case = cluster_case
    case.provision(drift={"intervalSeconds": 300})
    drifted(case)
    assert shell.run(command_with(captf, case, "Remediate")).code == 0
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
