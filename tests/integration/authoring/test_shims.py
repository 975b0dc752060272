"""The commands that put Terraform into a Job, for a user whose `terraform` is the shim of a version manager."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner
from tests.support.modules import build, captf_module, write_files

from captf_controllers.authoring.runtime import Runtime
from captf_controllers.cli.captf import main
from captf_controllers.localenv import shims
from captf_runtime.testing import programs

SCRIPT = """#!/bin/sh
[ -e "${MANAGER_HOME:-$HOME}/selected" ] || { echo "No version is set" >&2; exit 126; }
exec "${MANAGER_HOME:-$HOME}/selected" "$@"
"""
#: Like the shims of mise, this program can be linked statically.
PROGRAM = """
#include <stdlib.h>
#include <unistd.h>
int main(int count, char **words) {
  if (chdir(getenv("HOME")) == 0) execv("selected", words);
  return 126;
}
"""


@pytest.fixture
def shim(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, runtime: Runtime) -> Path:
    """The only `terraform` on the PATH. It runs the binary that the user's home folder selects."""
    shim = write_files(tmp_path / "shims", {"terraform": SCRIPT}) / "terraform"
    shim.chmod(0o755)
    (tmp_path / "selected").symlink_to(runtime.path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PATH", str(shim.parent), prepend=os.pathsep)
    monkeypatch.delenv(programs.ASSETS_VARIABLE, raising=False)
    assert Runtime(shim).runs_here
    return shim


def assert_names_cause_and_fix(message: str, shim: Path) -> None:
    assert f"{shim} fails without your home folder" in message
    assert "Pass the real binary to --runtime" in message


def test_try_rejects_a_shim(shim: Path) -> None:
    result = captf_module("try module")
    assert result.exit_code == 1
    assert_names_cause_and_fix(result.stderr, shim)
    assert "No version is set" in result.stderr


def test_binary_for_an_image_may_need_the_library_path(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    binary = write_files(tmp_path, {"tofu": '#!/bin/sh\n[ "$LD_LIBRARY_PATH" = /opt/lib ]\n'}) / "tofu"
    binary.chmod(0o755)
    monkeypatch.setenv("LD_LIBRARY_PATH", "/opt/lib")
    assert shims.problem_in_image(binary) is None


def test_shim_is_accepted_if_the_job_gets_its_variables(shim: Path, tmp_path: Path) -> None:
    assert shims.problem_in_job(shim, {"MANAGER_HOME": str(tmp_path)}) is None


def test_arguments_that_a_job_does_not_get_are_ignored(runtime: Runtime) -> None:
    assert shims.problem_in_job(runtime.path, {"TF_CLI_ARGS": "-input=false"}) is None


def test_build_rejects_a_script(shim: Path) -> None:
    assert_names_cause_and_fix(build("--runtime terraform").stderr, shim)
    assert not Path("image").exists()


@pytest.mark.parametrize("selected", [True, False], ids=["works in the shell", "no version is selected"])
def test_build_rejects_a_static_shim(shim: Path, selected: bool) -> None:
    command = [programs.require("cc"), "-static", "-o", shim, "-x", "c", "-"]
    if subprocess.run(command, input=PROGRAM, text=True, check=False).returncode:
        raise programs.ProgramMissing("cc cannot link a static program. Install the static C library.")
    if not selected:
        Path("selected").unlink()
    assert_names_cause_and_fix(build("--runtime terraform --no-verify").stderr, shim)
    assert not Path("image").exists()


def test_tour_rejects_a_named_shim_before_it_starts(shim: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("signal.signal", lambda *_: None)
    result = CliRunner().invoke(main, ["tour", "--runtime", "terraform"])
    assert result.exit_code == 2
    assert_names_cause_and_fix(result.output, shim)


def test_tour_installs_opentofu_if_both_commands_are_shims(
    shim: Path, runtime: Runtime, monkeypatch: pytest.MonkeyPatch
) -> None:
    shutil.copy(shim, shim.with_name("tofu"))
    cache = next(programs.caches())
    monkeypatch.setattr(programs, "_fetch", lambda *_: (cache / "tofu").symlink_to(runtime.path))
    assert shims.find_or_install_runtime() == cache / "tofu"


def test_tour_names_the_shim_if_the_download_fails(shim: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise OSError("the channel is unreachable")

    shutil.copy(shim, shim.with_name("tofu"))
    monkeypatch.setattr(programs, "_fetch", fail)
    with pytest.raises(programs.ProgramMissing, match=r"(?s)unreachable.*shim of a version manager"):
        shims.find_or_install_runtime()
