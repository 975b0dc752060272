"""Starts the runner or `captf` as a fork of a process that has imported it, because imports dominate a short run."""

from __future__ import annotations

import atexit
import functools
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from tests.support import fork_server
from tests.support.paths import REPOSITORY


@functools.cache
def _server(program: str, _number: int = 0) -> str:
    """Start a fork server and return the path of its socket. Each server has its own hash seed."""
    folder = tempfile.mkdtemp(prefix="captf-fork-")
    atexit.register(shutil.rmtree, folder)
    path = os.path.join(folder, "socket")
    process = subprocess.Popen(
        # The runner must work without site-packages.
        [
            sys.executable,
            "-SP" if program == "runner" else "-P",
            fork_server.__file__,
            "serve",
            program,
            path,
        ],
        env={"PYTHONPATH": str(REPOSITORY / "src")},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    atexit.register(process.communicate)
    assert process.stdout.readline() == b"ready\n"
    return path


def captf_command() -> list[str]:
    """Return a command line that runs `captf`. It does not forward signals."""
    return [sys.executable, "-IS", fork_server.__file__, "run", _server("captf")]


class ForkedRunner:
    """A runner process, with the part of the interface of `subprocess.Popen` that the tests use.

    With `capture`, `stdout` and `stderr` are pipes in text mode. Otherwise the runner writes to the test's output.
    """

    def __init__(
        self, arguments: list[str], environ: dict[str, str], cwd: Path, *, capture: bool, server: int
    ) -> None:
        self.returncode: int | None = None
        if capture:
            readers, outputs = zip(os.pipe(), os.pipe(), strict=True)
            self.stdout, self.stderr = map(os.fdopen, readers)
        else:
            outputs = (os.dup(1), os.dup(2))
        streams = [os.open(os.devnull, os.O_RDONLY), *outputs]
        self._connection = fork_server.request(
            _server("runner", server), arguments, environ, str(cwd), streams
        )
        for stream in streams:
            os.close(stream)
        self.pid = fork_server.receive(self._connection)

    def poll(self) -> int | None:
        with suppress(BlockingIOError):
            self.wait(0)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        if self.returncode is None:
            self._connection.settimeout(timeout)
            self.returncode = fork_server.receive(self._connection)
            self._connection.close()
        return self.returncode

    def communicate(self, timeout: float | None = None) -> tuple[str, str]:
        """Return the remaining output. After the timeout, kill the runner and raise `TimeoutError`."""
        with self.stdout, self.stderr, ThreadPoolExecutor(2) as threads:
            stdout, stderr = threads.submit(self.stdout.read), threads.submit(self.stderr.read)
            try:
                self.wait(timeout)
            finally:
                self.kill()
        return stdout.result(), stderr.result()

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)
