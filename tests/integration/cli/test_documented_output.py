"""The sample output in docs/cli.md and the images in docs match what the commands print.

Run this file with `UPDATE_GOLDEN=1` to regenerate them.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from tests.integration.cli.test_run_commands import DRIFT, run_jobs
from tests.integration.cli.test_screens import build_fleet
from tests.integration.cli.test_state import manager
from tests.support import situations, state_secrets
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import OUTPUTS, TEAM, Harness
from tests.support.modules import captf_module
from tests.support.paths import REPOSITORY

from captf_runtime.objects import NAMESPACE

SAMPLE = re.compile(r"^\$ captf (.*)\n(?!\$ )((?:.*\n)*?)```", re.MULTILINE)
TYPES = {
    "provider_id": "string",
    "addresses": ["list", ["object", {"address": "string", "type": "string"}]],
    "failure_domain": "string",
    "interruptible": "bool",
    "health": ["object", {"healthy": "bool", "state": "string"}],
}


def state_file(**fields: str) -> bytes:
    """Return the state of a machine with two AWS resources. `fields` are added to each resource."""
    state = json.loads(state_secrets.document(serial=2, outputs=OUTPUTS["TerraformMachine"]))
    for name, output in state["outputs"].items():
        output["type"] = TYPES[name]
    common = {"mode": "managed", "provider": 'provider["registry.terraform.io/hashicorp/aws"]', **fields}
    state["resources"] = [
        {**common, "type": type_, "name": "node", "instances": [{"attributes": {"id": "example"}}]}
        for type_ in ("aws_instance", "aws_network_interface")
    ]
    return json.dumps(state).encode()


def fleet(case: Case) -> None:
    build_fleet(case.harness)


def provisioned(case: Case) -> None:
    case.provision()
    case.advance(120)
    case.harness.write_state(
        case.kind, case.name, payload=state_secrets.payload(state_file(module="module.role"))
    )
    case.settle()
    case.advance(60)


def held(case: Case) -> None:
    provisioned(case)
    case.remove_secrets(case.states())
    case.delete()
    case.settle()
    case.advance(90)


def namespace_terminating(case: Case) -> None:
    provisioned(case)
    case.harness.create(NAMESPACE, {"metadata": {"name": f"{TEAM}-rescue"}})
    case.harness.client.delete(NAMESPACE, TEAM, propagation_policy="Background")
    case.harness.step()
    case.settle()


def paused_with_state_file(case: Case) -> None:
    case.add()
    case.patch({"metadata": {"annotations": {"cluster.x-k8s.io/paused": ""}}})
    case.settle()
    Path("terraform.tfstate").write_bytes(state_file())


def first_apply_failed(case: Case) -> None:
    situations.first_apply_failed(case)
    case.advance(10)


def locked(case: Case) -> None:
    provisioned(case)
    situations.lock(case)


#: The situation in which each documented command runs.
SITUATIONS: dict[str, Callable[[Case], None]] = {
    "top": fleet,
    "timeline": fleet,
    "why": held,
    "refresh": provisioned,
    "drift": provisioned,
    "retry": first_apply_failed,
    "unlock": locked,
    "retain": held,
    "abandon": held,
    "rescue": namespace_terminating,
    "state list": provisioned,
    "state show": provisioned,
    "state backups": provisioned,
    "state restore": held,
    "state push": paused_with_state_file,
    "module init": lambda _: None,
}


@pytest.fixture
def captf(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[CommandLine]:
    """Run commands in a new environment with a fixed seed, so that UIDs and Job names are reproducible."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COLUMNS", "120")
    with Harness(seed=1) as harness:
        yield CommandLine(harness, harness.server.kubeconfig(tmp_path / "config"))


def without_sizes(text: str) -> str:
    """Remove the sizes of compressed states, which depend on the zlib implementation."""
    return re.sub(r"(?<=  )\d{3}\b", "", text)


@pytest.mark.parametrize("command", SITUATIONS)
def test_sample_output_is_current(captf: CommandLine, command: str) -> None:
    path = REPOSITORY / "docs" / ("module-commands.md" if command.startswith("module ") else "cli.md")
    page = path.read_text()
    (sample,) = (match for match in SAMPLE.finditer(page) if match[1].startswith(f"{command} "))
    case = Case(captf.harness, "TerraformMachine")
    SITUATIONS[command](case)
    if command.startswith("module "):
        output = captf_module(sample[1].removeprefix("module ")).stdout
    else:
        between = manager(case)
        if command in ("refresh", "drift"):
            between = run_jobs(case, drift=DRIFT if command == "drift" else None)
        result = captf.run(*sample[1].split(), between=between)
        assert result.code == (3 if command == "drift" else 0), result.text
        output = result.text
    if os.environ.get("UPDATE_GOLDEN"):
        path.write_text(page[: sample.start(2)] + output + page[sample.end(2) :])
    else:
        assert without_sizes(sample[2]) == without_sizes(output)


@pytest.mark.parametrize("arguments", [["top"], ["timeline", "tfc/prod"]], ids=lambda words: words[0])
def test_image_is_current(captf: CommandLine, arguments: list[str]) -> None:
    build_fleet(captf.harness)
    image, output = REPOSITORY / "docs" / f"{arguments[0]}.svg", captf.run(*arguments, "-o", "svg").text
    if os.environ.get("UPDATE_GOLDEN"):
        image.write_text(output)
    assert image.read_text() == output
