"""The manual's script for encrypted backups keeps a copy of each file that `--thin` keeps, and loses no backup."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest
from tests.support.paths import REPOSITORY
from tests.support.runbooks import runbooks_of

from captf_controllers.backup import folder

SCRIPT = runbooks_of(REPOSITORY / "docs/backup.md")["encrypt"]


def name_at(minute: int) -> str:
    return f"captf-backup-20260131T12{minute:02}00Z.json"


class Timer:
    """Runs the script with a `captf` that keeps the first and the newest backup, as for an ended Cluster."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.originals = root / "my originals"
        self.backups = root / "my backups"
        self.originals.mkdir()
        self.backups.mkdir()

    def run(self, minute: int, failing: str = "") -> int:
        programs = {
            "captf": f'[ "$1 $3" = "backup --thin" ] && cd "$2" || exit\n'
            "echo Reading namespace >&2\n"
            f"echo objects {minute} >{name_at(minute)}\n"
            "ls | sed '1d;$d' | xargs rm -f",
            # Like the real program, age writes a header even if it fails later.
            "age": "echo header; cat",
        }
        for name, commands in programs.items():
            (self.root / name).write_text(f"#!/bin/sh\n{commands}\nexit {int(name == failing)}\n")
            (self.root / name).chmod(0o755)
        variables = {
            "PATH": f"{self.root}:{os.environ['PATH']}",
            "originals": str(self.originals),
            "backups": str(self.backups),
            "public_key": "key",
        }
        return subprocess.run(["bash", "-c", SCRIPT], env=variables, check=False).returncode

    def assert_copies(self, *minutes: int) -> None:
        found = {path.name: path.read_text() for path in self.backups.iterdir()}
        assert found == {f"{name_at(minute)}.age": f"header\nobjects {minute}\n" for minute in minutes}


@pytest.fixture
def timer(tmp_path: Path) -> Timer:
    timer = Timer(tmp_path)
    assert timer.run(1) == 0
    assert timer.run(2) == 0
    return timer


def test_copy_is_deleted_with_its_original(timer: Timer) -> None:
    assert timer.run(3) == 0
    timer.assert_copies(1, 3)
    assert folder.backups_in(timer.backups) == sorted(timer.backups.iterdir())


@pytest.mark.parametrize("failing", ["captf", "age"])
def test_failure_neither_adds_nor_deletes_a_copy(timer: Timer, failing: str) -> None:
    assert timer.run(3, failing) != 0
    timer.assert_copies(1, 2)


def test_only_a_failure_prints_something_for_cron_to_mail(
    timer: Timer, capfd: pytest.CaptureFixture[str]
) -> None:
    timer.run(3)
    assert capfd.readouterr() == ("", "")
    timer.run(4, "captf")
    assert capfd.readouterr().err == "Reading namespace\n"


def test_loss_of_the_originals_deletes_no_copy(timer: Timer) -> None:
    for path in timer.originals.iterdir():
        path.unlink()
    assert timer.run(3) == 0
    timer.assert_copies(1, 2, 3)


def test_no_original_is_thinned_while_the_share_is_missing(timer: Timer) -> None:
    timer.backups.rename(timer.root / "unmounted")
    assert timer.run(3) != 0
    assert [path.name for path in folder.backups_in(timer.originals)] == [name_at(1), name_at(2)]
