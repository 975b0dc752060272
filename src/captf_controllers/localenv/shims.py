"""Detects a Terraform or OpenTofu command that works only in the user's shell.

A version manager, such as tfenv, asdf or mise, puts a shim on the PATH. The shim finds the real binary through the
user's home folder, variables or working directory. A Job has none of these.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Mapping
from pathlib import Path
from tempfile import TemporaryDirectory

from captf_runtime.testing import programs

#: The timeout of `terraform version` in seconds. A shim may wait for a download.
_TIMEOUT = 60.0


def problem_in_job(binary: Path, variables: Mapping[str, str] = {}) -> str | None:
    """Return why the binary cannot run in a local Job, which has the user's PATH and `variables`, or None."""
    # The runner does not pass these on. With TF_CLI_ARGS, the command `version` would reject its arguments.
    variables = {name: value for name, value in variables.items() if not name.startswith("TF_CLI_")}
    with TemporaryDirectory() as home:
        try:
            error = _version_error(binary, home, {"PATH": os.environ.get("PATH", os.defpath), **variables})
        except OSError as failure:
            cause = failure.strerror or failure
            return f"{binary} cannot be started: {cause}. Pass a terraform or tofu binary to --runtime."
    return None if error is None else _describe(binary, error)


def problem_in_image(binary: Path) -> str | None:
    """Return why the binary cannot run as `/captf/runtime`, where it finds no other program, or None.

    A binary that this machine cannot start, such as one for another platform, is not checked.
    """
    with TemporaryDirectory() as home:
        # Some shims choose the real binary by their own file name.
        renamed = Path(home, "runtime")
        renamed.symlink_to(binary)
        # The base image provides the libraries of a dynamically linked binary.
        variables = {"PATH": os.devnull, "LD_LIBRARY_PATH": os.environ.get("LD_LIBRARY_PATH", "")}
        try:
            error = _version_error(renamed, home, variables)
        except OSError:
            return None
    return None if error is None else _describe(binary, error)


def find_or_install_runtime() -> Path:
    """Return a Terraform or OpenTofu binary that runs in a local Job. If there is none, install OpenTofu.

    Raises:
        ProgramMissing: OpenTofu cannot be installed.
    """
    for found in dict.fromkeys([programs.require("terraform", "tofu"), programs.find("tofu")]):
        if found and (problem := problem_in_job(found)) is None:
            return found
    try:
        programs.install(["tofu"])
    except programs.ProgramMissing as missing:
        raise programs.ProgramMissing(f"{missing}\n{problem}") from missing
    return next(binary for cache in programs.caches() if (binary := cache / "tofu").exists())


def _version_error(binary: Path, home: str, variables: Mapping[str, str]) -> str | None:
    """Run the command `version` with an empty home folder, and return the first line of its error, or None.

    Raises:
        OSError: The binary does not start on this machine, or crashes.
    """
    try:
        done = subprocess.run(
            [binary, "version"],
            cwd=home,
            env={"HOME": home, "CHECKPOINT_DISABLE": "1", **variables},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            encoding="utf-8",
            errors="replace",
            timeout=_TIMEOUT,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return f"no result after {_TIMEOUT:.0f} seconds"
    if done.returncode == 0:
        return None
    if done.returncode < 0:
        raise OSError(f"it ended with signal {-done.returncode}")
    return done.stderr.strip().partition("\n")[0] or f"exit status {done.returncode}"


def _describe(binary: Path, error: str) -> str:
    return (
        f"{binary} fails without your home folder and shell variables, which a Job does not have ({error}). "
        "It may be the shim of a version manager, such as tfenv, asdf or mise. Pass the real binary to --runtime, "
        f'for example --runtime "$(mise which {binary.name})".'
    )
