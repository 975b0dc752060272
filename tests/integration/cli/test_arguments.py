"""Cluster API's names as arguments, shell completion, and the YAML output."""

from __future__ import annotations

import os
import subprocess

import pytest
import yaml
from click.testing import CliRunner
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import TEAM, Harness

from captf_controllers import __version__
from captf_controllers.api.kinds import CLUSTER, MACHINE, OWNER_KINDS
from captf_controllers.api.labels import POOL_NAME
from captf_controllers.cli.captf import main
from captf_controllers.cli.documents import print_document
from captf_runtime.objects import owner_references
from captf_runtime.testing.faults import Match, forbidden


def test_owner_selects_its_infrastructure_even_after_its_deletion(captf: CommandLine, case: Case) -> None:
    case.provision()
    (owner,) = owner_references(case.object)
    for _ in range(2):
        found = captf.run("why", owner.kind.lower(), owner.name, "-o", "json").json
        assert (found["kind"], found["name"]) == (case.kind, case.name)
        assert captf.run("state", "list", f"{owner.kind}/{owner.name}").code == 0
        if case.harness.exists(OWNER_KINDS[case.kind], owner.name, TEAM):
            case.harness.client.delete(
                OWNER_KINDS[case.kind], owner.name, TEAM, propagation_policy="Background"
            )
    assert f'"nobody" not found in namespace {TEAM}' in captf.run("why", owner.kind, "nobody").text


def test_cluster_selects_infrastructure_with_a_generated_name(captf: CommandLine, harness: Harness) -> None:
    harness.add("TerraformCluster", "prod-x7k2p", cluster="prod")
    harness.client.patch(CLUSTER, "prod", {"spec": {"infrastructureRef": {"name": "prod-x7k2p"}}}, TEAM)
    assert f"TerraformCluster {TEAM}/prod-x7k2p" in captf.run("why", "cluster", "prod").text


def test_owner_with_other_infrastructure_is_explained(captf: CommandLine, harness: Harness) -> None:
    harness.ensure_cluster()
    harness.add("TerraformMachine", "m1")
    harness.client.patch(MACHINE, "m1", {"spec": {"infrastructureRef": {"kind": "DockerMachine"}}}, TEAM)
    assert "is a DockerMachine, not a TerraformMachine" in captf.run("why", "machine", "m1").text
    harness.client.patch(MACHINE, "m1", {"metadata": {"labels": {POOL_NAME: "blue"}}}, TEAM)
    assert "specify machinepool blue" in captf.run("refresh", "machine", "m1").text
    harness.client.patch(CLUSTER, "prod", {"spec": {"infrastructureRef": None}}, TEAM)
    assert "has no infrastructureRef yet" in captf.run("why", "cluster", "prod").text


def complete(captf: CommandLine, line: str) -> list[str]:
    words = f"captf --kubeconfig {captf.kubeconfig} {line}"
    variables = {"_CAPTF_COMPLETE": "bash_complete", "COMP_WORDS": words, "COMP_CWORD": str(words.count(" "))}
    result = CliRunner().invoke(main, env=variables, catch_exceptions=False)
    return [entry.removeprefix("plain,") for entry in result.output.split()]


def test_shell_completes_kinds_names_namespaces_and_contexts(captf: CommandLine, harness: Harness) -> None:
    harness.ensure_cluster()
    for name in ("m1", "m2", "other"):
        harness.add("TerraformMachine", name)
    for line, expected in {
        "why tfm": ["tfm", "tfmp"],
        f"why -n {TEAM} tfm m": ["m1", "m2"],
        f"-n={TEAM} state rm machine/o": ["machine/other"],
        f"plan -n {TEAM} show cluster ": ["prod"],
        f"why -n {TEAM} tfm m1 ": [],
        f"why -n {TEAM} nonsense ": [],
        "why tfm ": [],
        f"top -n {TEAM[:-1]}": [TEAM],
        "--context ": ["embedded"],
        "--context missing why tfm ": [],
    }.items():
        assert complete(captf, line) == expected, line
    harness.server.faults.add(Match(verb="list"), forbidden())
    assert complete(captf, f"why -n {TEAM} tfm ") == []


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        (f"--context = embedded why -n = {TEAM} tfm m", "m1"),
        (f"why --as = system : admin @ home -n {TEAM} tf", "tfc"),
        (f"top -n = {TEAM[:-1]}", TEAM),
        ("top --context =", "embedded"),
    ],
)
def test_completion_rejoins_the_words_that_bash_splits(
    captf: CommandLine, harness: Harness, line: str, expected: str
) -> None:
    harness.ensure_cluster()
    harness.add("TerraformMachine", "m1")
    words = ["captf", "--kubeconfig", str(captf.kubeconfig), *line.split()]
    variables = {
        "_CAPTF_COMPLETE": "bash_complete",
        "COMP_WORDS": "\n".join(words),
        "COMP_CWORD": str(len(words) - 1),
    }
    assert CliRunner().invoke(main, env=variables).output.split()[:1] == [f"plain,{expected}"]


def test_completion_script_registers_itself_in_bash() -> None:
    script = CliRunner().invoke(main, ["completion", "bash"]).stdout
    subprocess.run(
        ["bash", "-ec", f"{script}\ncomplete -p captf"], check=True, env={"PATH": os.environ["PATH"]}
    )


def test_yaml_has_the_content_of_json(captf: CommandLine, machine_case: Case) -> None:
    machine_case.provision()
    for command in ("why", "timeline", "state list", "state show", "state backups", "top"):
        words = [*command.split(), *([] if command == "top" else ["tfm/m1"]), "-o"]
        text = captf.run(*words, "yaml").text
        assert yaml.safe_load(text) == captf.run(*words, "json").json
        assert not text.startswith(("{", "["))
    assert CliRunner().invoke(main, ["version", "-o=yaml"]).output == f'version: "{__version__}"\n'


def test_yaml_quotes_text_that_a_parser_or_a_terminal_would_misread(
    capsys: pytest.CaptureFixture[str],
) -> None:
    print_document('["12e456", "y", "no", "a\\u001b[2J", "größe"]', "yaml")
    assert capsys.readouterr().out == '- "12e456"\n- "y"\n- \'no\'\n- "a\\e[2J"\n- größe\n'
