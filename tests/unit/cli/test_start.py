"""``captf`` starts quickly, because each command imports its dependencies only when it runs."""

from __future__ import annotations

import subprocess
import sys

import pytest
from click.testing import CliRunner

from captf_controllers.cli.captf import main

HEAVY = {"kubernetes", "msgspec", "prometheus_client", "urllib3", "yaml", "tenacity"}


@pytest.mark.parametrize("words", ["cli.captf -h", "cli.captf state restore -h", "runner --version"])
def test_nothing_heavy_is_imported(words: str) -> None:
    command = [sys.executable, "-Ximporttime", "-m", *f"captf_controllers.{words}".split()]
    imported = set(subprocess.run(command, capture_output=True, text=True, check=True).stderr.split())
    assert "captf_controllers" in imported
    assert not imported & {*HEAVY, "importlib.metadata", "email"}


def test_top_does_not_import_the_evidence_of_a_reconcile() -> None:
    """That module and its imports would add a third to the command's time."""
    command = [sys.executable, "-Ximporttime", "-c", "import captf_controllers.cli.screens.top"]
    imported = subprocess.run(command, capture_output=True, text=True, check=True).stderr.split()
    assert "captf_controllers.advice.classification" in imported
    assert "captf_controllers.observe.evidence" not in imported


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["why"], "specify exactly one object"),
        (["why", "tfm"], "specify exactly one object"),
        (["why", "node", "a"], "is not a supported kind"),
        (["state", "replace-provider", "tfm", "a", "old/vm"], "the old and the new address of each provider"),
        (["state", "restore", "tfm", "a", "--serial", "0"], "Invalid value for '--serial'"),
        (["abandon", "tfm", "a", "--timeout", "soon"], "is not a duration"),
        (["nonsense"], "No such command"),
    ],
)
def test_a_usage_error_has_status_2(arguments: list[str], message: str) -> None:
    answer = CliRunner().invoke(main, arguments)
    assert answer.exit_code == 2
    assert message in answer.output
