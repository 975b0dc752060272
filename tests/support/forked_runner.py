"""Starts the runner as a fork of a process that has already imported it, because imports dominate a short run."""

from __future__ import annotations

import atexit
import functools
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from tests.support.paths import REPOSITORY


@functools.cache
def _server(_number: int) -> socket.socket:
    """Start a fork server and return its socket. Each server has its own hash seed."""
    ours, theirs = socket.socketpair()
    with theirs:
        process = subprocess.Popen(
            [sys.executable, "-SP", Path(__file__).with_name("fork_server.py")],
            env={"PYTHONPATH": str(REPOSITORY / "src")},
            stdin=theirs,
            stdout=subprocess.PIPE,  # Python chooses the buffering of stdout at startup.
        )
    atexit.register(process.communicate)
    atexit.register(ours.close)
    return ours


class ForkedRunner:
    """A runner process, with the part of the interface of `subprocess.Popen` that the tests use.

    With `capture`, `stdout` and `stderr` are pipes in text mode. Otherwise the runner writes to the test's output.
    """

    def __init__(
        self, arguments: Sequence[str], environ: Mapping[str, str], cwd: Path, *, capture: bool, server: int
    ) -> None:
        self.returncode: int | None = None
        self._channel, theirs = socket.socketpair()
        if capture:
            readers, outputs = zip(os.pipe(), os.pipe(), strict=True)
            self.stdout, self.stderr = map(os.fdopen, readers)
        else:
            outputs = (os.dup(1), os.dup(2))
        with theirs:
            socket.send_fds(_server(server), [b"."], [theirs.fileno(), *outputs])
        for descriptor in outputs:
            os.close(descriptor)
        self._channel.sendall(json.dumps([arguments, environ, str(cwd)]).encode() + b"\n")
        self.pid = self._receive(timeout=None)

    def _receive(self, timeout: float | None) -> int:
        self._channel.settimeout(timeout)
        message = self._channel.recv(4)
        assert len(message) == 4, "the fork server has exited"
        return int.from_bytes(message, signed=True)

    def poll(self) -> int | None:
        with suppress(BlockingIOError):
            self.wait(0)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        if self.returncode is None:
            self.returncode = self._receive(timeout)
            self._channel.close()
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
