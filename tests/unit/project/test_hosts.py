"""The make targets work on an ordinary host, and change nothing of the user's."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from hack import conda, images, shellcheck
from hack.quickstart.console import run_command
from hack.quickstart.module_images import copy_provider
from hack.workers import GIB, count_workers
from tests.support.modules import write_files
from tests.support.paths import REPOSITORY

from captf_runtime.testing.programs import require


@pytest.mark.parametrize(
    ("cpus", "gibibytes", "workers"), [(2, 24, 3), (16, 64, 4), (16, 4, 2), (4, 2, 1), (1, 1, 1)]
)
def test_workers_fit_the_cpus_and_the_memory(cpus: int, gibibytes: int, workers: int) -> None:
    assert count_workers(cpus, gibibytes * GIB) == workers


def test_clean_removes_another_environment_only_if_the_command_line_names_it() -> None:
    def plan(*arguments: str, **variables: str) -> str:
        command = [require("make"), "--dry-run", "clean", *arguments]
        return subprocess.check_output(command, cwd=REPOSITORY, env=os.environ | variables, text=True)

    assert "rm -rf .venv " in plan(VENV="other")
    assert "rm -rf other " in plan("VENV=other")


@pytest.mark.parametrize("name", ["TARGET_KUBECONFIG", "SOURCE_KUBECONFIG"])
def test_management_targets_use_another_cluster_only_if_the_command_line_names_it(name: str) -> None:
    def value(*arguments: str, **variables: str) -> str:
        command = [
            require("make"),
            "--no-print-directory",
            f"--eval=show:; @echo $${name}",
            "show",
            *arguments,
        ]
        return subprocess.check_output(command, cwd=REPOSITORY, env=os.environ | variables, text=True).strip()

    assert value(**{name: "other"}) == ""
    assert value(f"{name}=other") == "other"


def test_scripts_keep_their_line_endings_with_autocrlf(tmp_path: Path) -> None:
    shutil.copy(REPOSITORY / ".gitattributes", tmp_path)
    (tmp_path / "script").write_bytes(b"#!/bin/sh\n")
    for arguments in (["init"], ["add", "."], ["checkout-index", "--all", "--prefix=clone/"]):
        command = [require("git"), "-c", "core.autocrlf=true", *arguments]
        subprocess.run(command, cwd=tmp_path, check=True, capture_output=True)
    assert (tmp_path / "clone/script").read_bytes() == b"#!/bin/sh\n"


def test_tag_of_the_managers_image_follows_its_sources_without_git(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(images, "REPOSITORY", tmp_path)
    builder = images.Builder(command=("sh", "-c", 'echo "$1"'))

    def tag(files: dict[str, str]) -> str:
        return builder.build(write_files(tmp_path, files), "manager")

    first = tag({"Dockerfile": "", "src/a.py": ""})
    assert tag({"src/__pycache__/a.pyc": "", "docs/index.md": ""}) == first
    assert tag({"src/b.py": ""}) != first


@pytest.mark.parametrize(
    ("on_path", "ci", "status"), [(True, "1", 7), (False, "", 0), (False, "1", 1)], ids=["own", "none", "CI"]
)
def test_shellcheck_without_conda_forge(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, on_path: bool, ci: str, status: int
) -> None:
    def fail(*_: object) -> None:
        raise OSError("the channel is unreachable")

    if on_path:
        write_files(tmp_path, {"shellcheck": "#!/bin/sh\nexit 7\n"}).joinpath("shellcheck").chmod(0o755)
    monkeypatch.setattr(conda, "run_in_child", fail)
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("CI", ci)
    assert shellcheck.main() == status


def test_quick_start_reports_a_failed_download_without_a_traceback(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def fail(*_: object) -> None:
        raise OSError("the channel is unreachable")

    monkeypatch.setattr(conda, "run_in_child", fail)
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    monkeypatch.setattr(sys, "argv", ["quickstart", "create"])
    assert run_command("hack.quickstart", create=lambda _: copy_provider(tmp_path)) == 1
    assert "Error: cannot download terraform-provider-docker" in capsys.readouterr().err
