from __future__ import annotations

import os
import signal
from pathlib import Path
from typing import Any

import pytest
from tests.support.fake_runtime import WITHOUT_SIGNALS, FakeImage
from tests.support.processes import is_alive

from captf_controllers.runner.terraform.process import Interruption, run_child
from captf_runtime.testing.waiting import eventually


def run(script: str, **options: Any) -> tuple[int, bytes, bytes]:
    """Return the exit code and output of a child. The run is interrupted when the child prints `ready`."""
    interruption, stdout, stderr = Interruption(), bytearray(), bytearray()

    def on_stdout(data: bytes) -> None:
        stdout.extend(data)
        if b"ready" in data:
            interruption.begin()

    options |= {"on_stdout": on_stdout, "on_stderr": stderr.extend, "interruption": interruption}
    ended = run_child(["/bin/sh", "-c", script], cwd="/", env=os.environ, stop_timeout=100, **options)
    return ended.code, bytes(stdout), bytes(stderr)


def test_large_output_is_complete() -> None:
    assert run("head -c 3000000 /dev/zero; head -c 2000000 /dev/zero >&2") == (
        0,
        bytes(3000000),
        bytes(2000000),
    )


def test_interruption_sends_one_sigterm() -> None:
    # A second signal would come with the first, or right after it.
    wait = "while [ ! $n ]; do sleep 0.05; done; for i in 1 2 3 4 5; do sleep 0.2; done"
    assert run(f"n=; trap 'echo term; n=1' TERM; echo ready; {wait}") == (0, b"ready\nterm\n", b"")


def test_plugins_get_no_sigterm() -> None:
    plugin = "sh -c 'trap \"echo plugin >&2\" TERM; echo ready; sleep 0.3; echo done'"
    assert run(f"trap 'wait; exit 0' TERM; {plugin} & wait") == (0, b"ready\ndone\n", b"")


def test_time_limit_kills_the_child_without_an_interruption() -> None:
    assert run("sleep 30", limit=0.1)[0] == -signal.SIGKILL


def test_descendant_that_keeps_the_output_open_is_not_waited_for() -> None:
    code, descendant, _ = run("sleep 100 & echo $!; exit 0")
    os.kill(int(descendant), signal.SIGKILL)  # it still runs
    assert code == 0


def test_child_dies_with_the_runner(tmp_path: Path) -> None:
    image = FakeImage(tmp_path)
    image.script("init", "echo $$ ready; exec sleep 600")
    child = int(image.run("apply", until="ready", signals=[signal.SIGKILL]).stdout.split()[0])
    eventually(lambda: not is_alive(child))


@pytest.mark.parametrize(
    ("script", "stop_timeout", "status"),
    [("sleep 0.5; echo saved", "100", 0), ("exec sleep 600", "0.01", 1)],
    ids=["command finishes", "command hangs"],
)
def test_run_ends_with_a_result_if_signals_are_denied(
    tmp_path: Path, script: str, stop_timeout: str, status: int
) -> None:
    image = FakeImage(tmp_path, runner=WITHOUT_SIGNALS)
    image.script("init", f"echo ready; {script}")
    ran = image.run("apply", f"--stop-timeout={stop_timeout}", until="ready")
    assert (ran.error["kind"], ran.steps[0]) == ("interrupted", ("init", status))
