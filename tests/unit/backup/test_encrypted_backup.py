"""The manual's command for an encrypted backup reports a failure of either program, and then leaves no file."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest
from tests.support.paths import REPOSITORY
from tests.support.runbooks import runbooks_of

from captf_controllers.backup import folder


@pytest.mark.parametrize("failing", ["", "captf", "age"])
def test_encrypted_file_appears_only_after_a_success(tmp_path: Path, failing: str) -> None:
    backups = tmp_path / "my backups"
    backups.mkdir()
    # Like the real program, age writes a header even for an empty input.
    for name, commands in {"captf": "echo objects", "age": "echo header; cat"}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{commands}\nexit {int(name == failing)}\n")
        (tmp_path / name).chmod(0o755)
    script = runbooks_of(REPOSITORY / "docs/disaster-recovery.md")["encrypt"]
    variables = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "backups": str(backups), "public_key": "key"}

    done = subprocess.run(["bash", "-c", script], env=variables, check=False)

    assert bool(done.returncode) == bool(failing)
    assert [path.read_text() for path in backups.iterdir()] == ([] if failing else ["header\nobjects\n"])
    assert folder.backups_in(backups) == list(backups.iterdir())
