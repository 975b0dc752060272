"""Runs shell scripts that use the real kubectl and captf against a test environment's API server."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from tests.support.environment import Harness
from tests.support.forked import captf_command

from captf_runtime.testing.programs import require


@dataclass
class ScriptResult:
    """The exit status and the output of a script."""

    code: int
    text: str


@dataclass
class Shell:
    """A user's shell with kubectl and captf on the PATH, and with a temporary home directory.

    Args:
        directory: The working directory of scripts.
        between: A function that is called every second while a script runs, to simulate the manager.
    """

    harness: Harness
    directory: Path
    between: Callable[[], object] = lambda: None
    variables: Mapping[str, str] = field(default_factory=dict)

    def __post_init__(self) -> None:
        require("kubectl")
        # All tests share one home directory, so that kubectl can reuse its discovery cache.
        self.home = self.directory.parent / "home-of-kubectl"
        commands = self.home / "bin"
        commands.mkdir(parents=True, exist_ok=True)
        plugin = [sys.executable, "-m", "captf_controllers.cli.captf"]
        for name, words in (("captf", captf_command()), ("kubectl-captf", plugin)):
            command = commands / name
            command.write_text(f'#!/bin/sh\nexec {shlex.join(words)} "$@"\n')
            command.chmod(0o755)
        self.kubeconfig = self.harness.server.kubeconfig(self.directory / "kubeconfig")
        self.environment = os.environ | {
            "HOME": str(self.home),
            "KUBECONFIG": str(self.kubeconfig),
            "PATH": f"{commands}{os.pathsep}{os.environ['PATH']}",
            "PYTHONPATH": os.pathsep.join(sys.path),
        }

    def run(self, script: str, *, timeout: float = 300) -> ScriptResult:
        """Run a script with bash. The script stops at the first command that fails."""
        process = subprocess.Popen(
            ["bash", "-euo", "pipefail", "-c", script],
            cwd=self.directory,
            env=self.environment | dict(self.variables),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        waited = 0.0
        while True:
            try:
                printed, _ = process.communicate(timeout=1)
            except subprocess.TimeoutExpired:
                waited += 1
                if waited > timeout:
                    process.kill()
                    printed, _ = process.communicate()
                    pytest.fail(f"The script did not finish within {timeout} s: {script}\n{printed}")
                self.between()
            else:
                return ScriptResult(process.returncode, printed)
