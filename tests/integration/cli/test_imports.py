"""The commands that users run most often import nothing that only the manager needs."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest
from tests.support.environment import Harness

from captf_controllers.api.kinds import TERRAFORM_MACHINE
from captf_controllers.localenv import manifests

UNUSED = {"captf_runtime.cache", "kubernetes", "prometheus_client"}
COMPLETION = {"_CAPTF_COMPLETE": "bash_complete", "COMP_WORDS": "captf\nwhy\ntfm\n", "COMP_CWORD": "3"}
PROGRAM = "from captf_controllers.cli.captf import main; main(prog_name='captf')"


@pytest.mark.parametrize(
    ("words", "variables"),
    [
        pytest.param("why tfm worker", {}, id="why"),
        pytest.param("top --once -o json", {}, id="top"),
        pytest.param("", COMPLETION, id="completion"),
    ],
)
def test_command_imports_no_module_that_it_does_not_use(
    harness: Harness, words: str, variables: dict[str, str]
) -> None:
    machine = {"metadata": {"name": "worker"}, "spec": {"source": {"image": manifests.MACHINE_IMAGE}}}
    harness.client.create(TERRAFORM_MACHINE, machine, "default")
    done = subprocess.run(
        [sys.executable, "-Ximporttime", "-c", PROGRAM, *words.split()],
        env=os.environ | variables | {"KUBECONFIG": str(harness.server.kubeconfig())},
        capture_output=True,
        text=True,
        check=True,
    )
    imported = set(done.stderr.split())
    assert "worker" in done.stdout
    assert "captf_runtime.client" in imported
    assert not imported & UNUSED
