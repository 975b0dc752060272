"""The commands that `captf why` prints work when kubectl runs them unchanged."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case

from captf_runtime.testing.programs import require

pytestmark = pytest.mark.real_apiserver

Shell = Callable[[str], str]


@pytest.fixture
def case(cluster_case: Case) -> Case:
    """Test only one kind, because the commands differ only in the kind's name."""
    return cluster_case


@pytest.fixture
def shell(case: Case, tmp_path: Path) -> Shell:
    """Return a function that runs a shell script in an empty directory and returns its output."""
    require("kubectl")
    environment = {
        "HOME": str(tmp_path),
        "PATH": os.environ["PATH"],
        "KUBECONFIG": str(case.harness.server.kubeconfig()),
    }

    def run(text: str) -> str:
        done = subprocess.run(
            ["bash", "-euo", "pipefail", "-c", text],
            cwd=tmp_path,
            env=environment,
            capture_output=True,
            text=True,
            timeout=180,
        )
        assert done.returncode == 0, f"{text}\n{done.stderr}"
        return done.stdout

    return run


def hold(case: Case) -> None:
    case.provision()
    case.remove_secrets(case.states())
    case.delete()
    assert case.reconcile() == 60


def command_with(captf: CommandLine, case: Case, part: str) -> str:
    (found,) = {command for command in captf.commands(case) if part in command}
    return found


@pytest.mark.acceptance("HD14", "HD35")
@pytest.mark.parametrize("option", ["restore-state=", "abandon-infrastructure", "Retain"])
def test_each_command_of_a_hold_works_as_printed(
    captf: CommandLine, case: Case, shell: Shell, option: str
) -> None:
    hold(case)
    case.abandon("some other value")
    case.restore(77)
    assert case.reconcile() == 60
    shell(command_with(captf, case, option))
    requeue = case.reconcile()
    if option == "restore-state=":
        assert requeue == 60
        assert case.job("restore")
    else:
        assert requeue == 0
        assert case.released


@pytest.mark.parametrize("option", ["abandon-infrastructure", "Retain"])
def test_each_command_of_a_failed_destroy_works_as_printed(
    captf: CommandLine, case: Case, shell: Shell, option: str
) -> None:
    case.destroying()
    case.fail()
    shell(command_with(captf, case, option))
    assert case.reconcile() == 0
    assert case.released
