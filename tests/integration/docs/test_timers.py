"""Each timer of the manual works as cron runs it: with sh, in an empty home folder, and with few variables."""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from tests.support.environment import TEAM, Harness
from tests.support.paths import REPOSITORY
from tests.support.runbooks import runbooks_of

from captf_controllers.api.kinds import CLUSTER
from captf_controllers.backup.folder import backups_in
from captf_runtime.objects import NAMESPACE
from captf_runtime.testing.programs import require

pytestmark = [pytest.mark.real_apiserver, pytest.mark.long]

MANUAL = "\n".join(page.read_text() for page in sorted((REPOSITORY / "docs").glob("*.md")))
TIMERS = [
    *re.findall(r"(?m)^ *(?:[\d*/,]+ ){5}(.+)", MANUAL),
    runbooks_of(REPOSITORY / "docs/move.md")["backup"],
]


def prepare_host(root: Path, harness: Harness) -> None:
    """Create the paths of the manual below `root`. Docker and kind must exist, but a timer does not run them."""
    checkout = root / "home/me/captf"
    shutil.copytree(REPOSITORY / "hack", checkout / "hack")
    for name in ("Makefile", "src"):
        (checkout / name).symlink_to(REPOSITORY / name)
    (checkout / ".venv").symlink_to(sys.prefix)
    for name in (".kube/config", "captf/tutorial.kubeconfig", "captf/dist/management/kubeconfig"):
        kubeconfig = root / "home/me" / name
        kubeconfig.parent.mkdir(parents=True, exist_ok=True)
        harness.server.kubeconfig(kubeconfig, user="admin")
    for name in ("mnt/other-host/captf", "usr/local/bin", "empty", "bin"):
        (root / name).mkdir(parents=True)
    (root / "usr/local/bin/captf").symlink_to(Path(sys.executable).with_name("captf"))
    (root / "bin/kubectl").symlink_to(require("kubectl"))
    for name, command in {"docker": "exit 1", "kind": "exit 1", "logger": "cat"}.items():
        (root / "bin" / name).write_text(f"#!/bin/sh\n{command}\n")
        (root / "bin" / name).chmod(0o755)


def run_as_cron(command: str, root: Path) -> str:
    assert "%" not in command, "cron turns it into a line break"
    command = re.sub(r"(?=/home/me/|/mnt/|/usr/local/)", shlex.quote(str(root)), command)
    home = root / "empty"
    # Without a stamp file to update, make installs nothing into the virtual environment of this test.
    variables = {"HOME": str(home), "PATH": f"{root}/bin:/usr/bin:/bin", "MAKEFLAGS": "RUN_STAMP="}
    return subprocess.check_output(["/bin/sh", "-c", command], cwd=home, env=variables, text=True)


def test_each_timer_writes_a_backup_that_the_check_accepts(harness: Harness, tmp_path: Path) -> None:
    harness.create(CLUSTER, {"metadata": {"name": "tutorial"}, "spec": {"paused": True}}, TEAM)
    harness.create(NAMESPACE, {"metadata": {"name": "created-by-make-management"}})
    prepare_host(tmp_path, harness)
    (check,) = (command for command in TIMERS if "check-backup" in command)
    backups = [command for command in TIMERS if command != check]

    for number, command in enumerate(backups, 1):
        assert "--thin" in command
        output = run_as_cron(command, tmp_path)
        assert len(backups_in(tmp_path / "mnt/other-host/captf")) == number, output
        assert "Error" not in output  # The pipe into logger hides the exit status.
    assert run_as_cron(check, tmp_path) == ""
