"""The sample output in docs/troubleshooting.md and the images in docs match what the commands print.

Run this file with `UPDATE_GOLDEN=1` to regenerate them.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.integration.cli.sample_fleet import build_fleet
from tests.support import state_secrets
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import OUTPUTS, Harness
from tests.support.paths import REPOSITORY
from tests.support.samples import WIDTH

from captf_controllers.cli.why import layout

SAMPLE = re.compile(r"^\$ captf (.*)\n(?!\$ )((?:.*\n)*?)```", re.MULTILINE)


def hold_deletion(case: Case) -> None:
    case.provision()
    case.advance(120)
    state = state_secrets.document(serial=2, outputs=OUTPUTS["TerraformMachine"])
    case.harness.write_state(case.kind, case.name, payload=state_secrets.payload(state))
    case.settle()
    case.advance(60)
    case.remove_secrets(case.states())
    case.delete()
    case.settle()
    case.advance(90)


@pytest.fixture
def captf(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[CommandLine]:
    """Run commands in a new environment with a fixed seed, so that UIDs and Job names are reproducible."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COLUMNS", "120")
    with Harness(seed=1) as harness:
        yield CommandLine(harness, harness.server.kubeconfig(tmp_path / "config"))


def test_sample_output_is_current(captf: CommandLine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(layout, "on_terminal", lambda: True)
    monkeypatch.setenv("COLUMNS", str(WIDTH))
    path = REPOSITORY / "docs" / "troubleshooting.md"
    page = path.read_text()
    (sample,) = (match for match in SAMPLE.finditer(page) if match[1].startswith("why "))
    hold_deletion(Case(captf.harness, "TerraformMachine"))
    result = captf.run(*sample[1].split())
    assert result.code == 0, result.text
    output = result.text
    if os.environ.get("UPDATE_GOLDEN"):
        path.write_text(page[: sample.start(2)] + output + page[sample.end(2) :])
    else:
        assert sample[2] == output


@pytest.mark.parametrize("arguments", [["top"], ["timeline", "tfc/prod"]], ids=lambda words: words[0])
def test_image_is_current(captf: CommandLine, arguments: list[str]) -> None:
    build_fleet(captf.harness)
    image, output = REPOSITORY / "docs" / f"{arguments[0]}.svg", captf.run(*arguments, "-o", "svg").text
    if os.environ.get("UPDATE_GOLDEN"):
        image.write_text(output)
    assert image.read_text() == output
