"""Runs one Terraform or OpenTofu command as a child process, and stops it on a signal.

Invariants:

- The child has its own process group, so Ctrl-C in a terminal reaches it only through the runner.
- The child receives at most one SIGTERM, and its provider plugins receive none. A second signal would make the
  runtime abort without saving its state.
- A child that ignores SIGTERM is killed with its process group. On Linux it is also killed when the runner dies.
- A node may deny signals, as some AppArmor profiles do. A child that survives SIGKILL ends with the container.
- There is one thread. A single loop waits for signals, output and the exit of the child.
"""

from __future__ import annotations

import os
import selectors
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

try:
    # Only the static executable has this module, and it has no ctypes. See hack/runner/main.c.
    from _prctl import set_parent_death_signal  # type: ignore[import-not-found]
except ModuleNotFoundError:
    import ctypes

    def set_parent_death_signal(number: int) -> None:
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, number, 0, 0, 0)


STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)

_PR_SET_PDEATHSIG = 1
_CHUNK = 1 << 16
_POLL_SECONDS = 1.0
_KILL_SECONDS = 2.0


class Interruption:
    """Records when the first SIGTERM or SIGINT arrived, and is true from then on. Later signals are ignored."""

    def __init__(self) -> None:
        self.since: float | None = None
        self.wakeup: int | None = None  # readable after a signal

    def __bool__(self) -> bool:
        return self.since is not None

    def begin(self) -> None:
        """Record that a termination signal has interrupted the run. Later calls have no effect."""
        if self.since is None:
            self.since = time.monotonic()

    def install(self) -> None:
        """Install the signal handlers and the wakeup pipe for `run_child`. Call this from the main thread.

        Signals that were blocked until now are delivered immediately.
        """
        reader, writer = os.pipe()
        os.set_blocking(reader, False)
        os.set_blocking(writer, False)
        self.wakeup = reader
        signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
        for number in STOP_SIGNALS:
            signal.signal(number, lambda *_: self.begin())
        # A handler is required for the signal to interrupt `select`.
        signal.signal(signal.SIGCHLD, lambda *_: None)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {*STOP_SIGNALS, signal.SIGCHLD})


@dataclass(frozen=True, slots=True)
class Exit:
    """The outcome of a child process.

    `code` is its exit status, the negated signal number, or 1 if it could not start.
    """

    code: int
    seconds: float
    start_error: OSError | None = None

    @property
    def recorded(self) -> int:
        """The exit status to report in the Job's JSON result. It is 1 for a process that a signal killed."""
        return 1 if self.code < 0 else self.code

    def __str__(self) -> str:
        """Describe the failure of a command that printed no error."""
        if self.start_error is not None:
            return f"could not start (exit code 1): {self.start_error.strerror or self.start_error}"
        if self.code < 0:
            return f"was killed by signal {-self.code} (exit code 1)"
        return f"failed with exit code {self.code}"


class Companion:
    """A process that serves one command, and whose output is discarded. Call `close` after the command.

    Raises:
        OSError, ValueError: the process cannot be started.
    """

    def __init__(self, argv: Sequence[str], *, cwd: str, env: Mapping[str, str]) -> None:
        self._child = _start(argv, cwd, env)
        self.pid = self._child.pid

    def first_line(self, interruption: Interruption, timeout: float) -> str:
        """Wait for the first line of standard output. Return "" after an exit, an interruption or the timeout."""
        output = bytearray()
        deadline = time.monotonic() + timeout
        with selectors.DefaultSelector() as selector:
            _watch(selector, self._child, output.extend, _discard)
            _watch_signals(selector, interruption)
            while b"\n" not in output:
                remaining = deadline - time.monotonic()
                if interruption or remaining <= 0 or len(output) > _CHUNK or self._child.poll() is not None:
                    return ""
                _forward_ready(selector, min(_POLL_SECONDS, remaining))
        return output.partition(b"\n")[0].decode(errors="replace")

    def discard_output(self, selector: selectors.BaseSelector) -> None:
        """Have the selector read the output, because the process would block on a full pipe."""
        _watch(selector, self._child, _discard, _discard)

    def close(self) -> None:
        with self._child:
            _kill_group(self._child)


def run_child(
    argv: Sequence[str],
    *,
    cwd: str,
    env: Mapping[str, str],
    on_stdout: Callable[[bytes], None],
    on_stderr: Callable[[bytes], None],
    interruption: Interruption,
    stop_timeout: float,
    limit: float = float("inf"),
    companion: Companion | None = None,
) -> Exit:
    """Run a command until it exits, and forward its output as it arrives. Its descendants are not waited for.

    Args:
        interruption: when it begins, the child receives one SIGTERM.
        stop_timeout: the seconds between the interruption and SIGKILL.
        limit: the seconds after which the child is killed even without an interruption.
        companion: a process that the command uses.
    """
    started = time.monotonic()
    try:
        child = _start(argv, cwd, env)
    except OSError as error:
        return Exit(1, 0.0, error)
    except ValueError as error:  # a NUL byte in an argument or in the environment
        return Exit(1, 0.0, OSError(0, str(error)))
    with child, selectors.DefaultSelector() as selector:
        _watch(selector, child, on_stdout, on_stderr)
        _watch_signals(selector, interruption)
        if companion:
            companion.discard_output(selector)
        terminated = False
        while child.poll() is None:
            kill_at = started + limit
            if interruption.since is not None:
                if not terminated:
                    with suppress(PermissionError):
                        child.send_signal(signal.SIGTERM)
                    terminated = True
                kill_at = min(kill_at, interruption.since + stop_timeout)
            if kill_at <= time.monotonic():
                _kill_group(child)
            _forward_ready(selector, min(_POLL_SECONDS, kill_at - time.monotonic()))
        for key in list(selector.get_map().values()):
            while key.data is not _discard and _forward(key.fd, key.data, at_end=True):
                pass
    return Exit(child.returncode, time.monotonic() - started)


def _start(argv: Sequence[str], cwd: str, env: Mapping[str, str]) -> subprocess.Popen[bytes]:
    # Standard input is an empty pipe, because the image may have no /dev/null.
    stdin, unused_end = os.pipe()
    os.close(unused_end)
    try:
        return subprocess.Popen(
            list(argv),
            cwd=cwd,
            env=dict(env),
            stdin=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            process_group=0,
            preexec_fn=_die_with_parent,  # safe: the runner has one thread
        )
    finally:
        os.close(stdin)


def _watch(
    selector: selectors.BaseSelector,
    child: subprocess.Popen[bytes],
    on_stdout: Callable[[bytes], None],
    on_stderr: Callable[[bytes], None],
) -> None:
    for stream, sink in ((child.stdout, on_stdout), (child.stderr, on_stderr)):
        assert stream is not None
        os.set_blocking(stream.fileno(), False)
        selector.register(stream, selectors.EVENT_READ, sink)


def _watch_signals(selector: selectors.BaseSelector, interruption: Interruption) -> None:
    if interruption.wakeup is not None:
        selector.register(interruption.wakeup, selectors.EVENT_READ, _discard)


def _discard(_data: bytes) -> None:
    pass


def _forward_ready(selector: selectors.BaseSelector, timeout: float) -> None:
    for key, _events in selector.select(timeout):
        if not _forward(key.fd, key.data):
            selector.unregister(key.fileobj)


def _die_with_parent() -> None:
    """Ask Linux to kill this process when the runner dies. Do nothing on another system."""
    if sys.platform == "linux":
        set_parent_death_signal(signal.SIGKILL)


def _kill_group(child: subprocess.Popen[bytes]) -> None:
    """Kill a child with its process group, and wait for its end. A child that survives counts as killed."""
    with suppress(PermissionError):
        with suppress(ProcessLookupError):
            os.killpg(child.pid, signal.SIGKILL)
        child.kill()
    try:
        child.wait(_KILL_SECONDS)
    except subprocess.TimeoutExpired:
        child.returncode = -signal.SIGKILL  # `Popen` then does not wait for it, and closes its pipes.


def _forward(descriptor: int, sink: Callable[[bytes], None], *, at_end: bool = False) -> bool:
    """Read the available output of the child process from a pipe, and pass it to the callback `sink`.

    Return False at end of file, or with `at_end` if no data is pending.
    """
    try:
        data = os.read(descriptor, _CHUNK)
    except BlockingIOError:
        return not at_end
    if data:
        sink(data)
    return bool(data)
