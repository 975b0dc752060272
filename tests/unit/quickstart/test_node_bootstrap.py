"""The script that runs the bootstrap data in a node of the Docker modules, with a stub for kubeadm."""

from __future__ import annotations

import gzip
import os
import subprocess
from base64 import b64encode
from pathlib import Path

from tests.support.linux_node import require_linux
from tests.support.paths import REPOSITORY

TOKEN = "abcdef.0123456789abcdef"
KEY = "MIIEow" * 10


def encode(text: str) -> str:
    return b64encode(text.encode()).decode()


def command(text: str) -> str:
    return f"run_command runcmd 1 '{encode(text)}'"


def file(path: Path, content: str, encoding: str = "", append: str = "false") -> str:
    arguments = (str(path), "0640", f"{os.getuid()}:{os.getgid()}", encoding, append, content)
    return "write_file " + " ".join(f"'{encode(each)}'" for each in arguments)


def bootstrap(folder: Path, *steps: str, kubeadm: str = "", timeout: int = 600) -> str:
    """Run these steps and return what the script wrote to the console."""
    require_linux()
    (folder / "steps").write_text("\n".join(steps))
    (folder / "kubeadm").write_text(f"#!/bin/sh\n{kubeadm}")
    (folder / "kubeadm").chmod(0o755)
    done = subprocess.run(
        ["bash", REPOSITORY / "examples/modules/docker/bootstrap.sh", folder, str(timeout), ""],
        env={"PATH": f"{folder}:{os.environ['PATH']}", "CONSOLE": str(folder / "console")},
        capture_output=True,
        check=False,
    )
    assert done.stdout + done.stderr == b""
    assert (folder / "finished").exists()
    assert not (folder / "steps").exists()
    return (folder / "console").read_text().strip().removeprefix("captf-bootstrap: ")


def test_files_are_written_and_kubeadm_ignores_the_checks_of_the_host(tmp_path: Path) -> None:
    target = tmp_path / "new folder" / "it's $HOME"
    result = bootstrap(
        tmp_path,
        file(target, "replaced"),
        file(target, "plain\n"),
        file(target, encode("base64\n"), "base64", append="true"),
        file(target, b64encode(gzip.compress(b"gzip\n")).decode(), "gzip+base64", append="true"),
        command("kubeadm join --config x && echo joined"),
        kubeadm='echo "$@"',
    )
    assert result == "succeeded"
    assert target.read_text() == "plain\nbase64\ngzip\n"
    assert target.stat().st_mode & 0o777 == 0o640
    log = (tmp_path / "bootstrap.log").read_text()
    assert "join --ignore-preflight-errors=SystemVerification," in log
    assert log.endswith("--config x\njoined\n")


def test_kubeadm_error_is_reported_without_secrets_and_ends_the_bootstrap(tmp_path: Path) -> None:
    kubeadm = f"echo 'error: token {TOKEN} and key {KEY} rejected'; echo 'To see the stack trace of this error'; exit 3"
    result = bootstrap(
        tmp_path, command("kubeadm join --config x"), command(f"touch {tmp_path}/later"), kubeadm=kubeadm
    )
    assert (
        result == "kubeadm join exited with status 3. error: token (sensitive) and key (sensitive) rejected"
    )
    assert not (tmp_path / "later").exists()


def test_output_of_other_commands_is_never_reported(tmp_path: Path) -> None:
    first = command("echo error: hunter2")
    assert bootstrap(tmp_path, first, command("false")) == "Command 1 of runcmd exited with status 1."
    (tmp_path / "console").unlink()
    result = bootstrap(tmp_path, first, command("kubeadm join --config x"), kubeadm="exit 1")
    assert result == "kubeadm join exited with status 1."


def test_command_that_hangs_is_stopped(tmp_path: Path) -> None:
    result = bootstrap(tmp_path, command("sleep 600"), timeout=1)
    assert result == "Command 1 of runcmd did not finish within 1 seconds."


def test_unsupported_encoding_is_reported(tmp_path: Path) -> None:
    assert "is not supported" in bootstrap(tmp_path, file(tmp_path / "file", "x", "rot13"))
