"""Starts, signals and cleans up the processes of a container.

The main process leads its own session. Descendants can leave the session or the process group, so every process also
has a marker variable in its environment. On Linux, the marker is used to find and kill them, and the kernel kills the
main process if the kubelet dies. On other systems, only the process group is killed.
"""

from __future__ import annotations

import functools
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

MARK = "LOCAL_KUBELET_CONTAINER"
"""The environment variable whose value identifies one run of one container."""

# On Linux, this script runs before the container's command. It asks the kernel to kill the process when the thread
# that started it ends, and it sets the hostname if the process has its own UTS namespace. Importing `signal` and
# `socket` instead of their C modules would double its start time.
_ENTER = """
import _signal as signal, os, sys
name, executable, *arguments = sys.argv[1:]
for ignored in (signal.SIGPIPE, signal.SIGXFSZ):
    signal.signal(ignored, signal.SIG_DFL)
try:
    import ctypes
    ctypes.CDLL(None).prctl(1, 9)
except (ImportError, OSError, AttributeError):
    pass
try:
    if name:
        import _socket
        _socket.sethostname(name)
    os.execve(executable, arguments, os.environ)
except OSError as error:
    sys.exit(f"exec: {executable}: {error.strerror}")
"""
_PROBED_NAME = "local-kubelet-probe"
_KILL_SECONDS = 5.0
_PROC = Path("/proc")
_LINUX = sys.platform.startswith("linux")


class StartError(Exception):
    """The container's main process could not be started."""


def find_executable(command: str, search_path: str, directory: Path) -> str | None:
    """Resolve a command: a path relative to `directory`, or a name on the search path. Return `None` if not found."""
    if "/" in command:
        candidate = directory / command
        return str(candidate) if candidate.is_file() and os.access(candidate, os.X_OK) else None
    return shutil.which(command, path=search_path)


def _enter() -> list[str]:
    return [sys.executable, "-I", "-S", "-c", _ENTER]


@functools.cache
def _unshare_prefix() -> tuple[str, ...] | None:
    """Return the command prefix that creates a UTS namespace, or `None` if the system does not allow one."""
    unshare = shutil.which("unshare")
    if unshare is None or not _LINUX:
        return None
    show = [sys.executable, sys.executable, "-c", "import socket; print(socket.gethostname())"]
    for options in (["--uts"], ["--user", "--map-root-user", "--uts"]):
        prefix = (unshare, *options, "--")
        probe = [*prefix, *_enter(), _PROBED_NAME, *show]
        with suppress(OSError, subprocess.SubprocessError):
            if subprocess.check_output(probe, stderr=subprocess.DEVNULL, text=True).strip() == _PROBED_NAME:
                return prefix
    return None


def _command(executable: str, arguments: Sequence[str], host_name: str) -> list[str]:
    """Return the command line that runs the executable with the isolation that this system supports."""
    if not _LINUX:
        return list(arguments)
    prefix = _unshare_prefix()
    name = host_name if prefix is not None else ""
    return [*(prefix or ()), *_enter(), name, executable, *arguments]


class ContainerProcess:
    """One run of a container.

    Args:
        arguments: The command line, with local paths. A command without a slash is searched on the container's PATH.
        environment: The complete environment.
        directory: The working directory.
        log_file: The file for stdout and stderr. Its directory must exist.
        mark: A value that is unique to this run.
        host_name: The hostname of the process, where the system allows setting it.
        on_exit: Called once, in a separate thread, when the main process exits.

    Raises:
        StartError: The command does not exist or cannot be executed.
    """

    def __init__(
        self,
        arguments: Sequence[str],
        environment: Mapping[str, str],
        *,
        directory: Path,
        log_file: Path,
        mark: str,
        host_name: str,
        on_exit: Callable[[], None],
    ) -> None:
        if not arguments:
            raise StartError("no command specified")
        executable = find_executable(arguments[0], environment.get("PATH", ""), directory)
        if executable is None:
            raise StartError(f'exec: "{arguments[0]}": executable file not found')
        self._mark = mark
        self._on_exit = on_exit
        command = _command(executable, arguments, host_name)
        with open(log_file, "ab") as log:
            try:
                self._process = subprocess.Popen(
                    command,
                    executable=None if _LINUX else executable,
                    env={**environment, MARK: mark},
                    cwd=directory,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    start_new_session=True,
                )
            except (OSError, ValueError) as error:
                # ValueError means a NUL byte in an argument. Neither error contains environment values.
                raise StartError(f'exec: "{arguments[0]}": {error}') from error
        self._waiter = threading.Thread(target=self._wait, name=f"container-{self._process.pid}", daemon=True)
        self._waiter.start()

    @property
    def exit_code(self) -> int | None:
        """The exit code: `None` while the main process runs, and 128 + n if signal n killed it."""
        code = self._process.poll()
        return 128 - code if code is not None and code < 0 else code

    def terminate(self) -> None:
        """Send SIGTERM to the main process only, as a container runtime does."""
        if self._process.poll() is None:
            self._process.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        """Kill all processes of the container, and wait a few seconds at most for them to exit."""
        deadline = time.monotonic() + _KILL_SECONDS
        # The group ID can be reused after its leader exits. In that case only the marker is used.
        if self._process.poll() is None or not _PROC.is_dir():
            with suppress(OSError):
                os.killpg(self._process.pid, signal.SIGKILL)
        while (remaining := _marked(self._mark)) and time.monotonic() < deadline:
            for pid in remaining:
                with suppress(OSError):
                    os.kill(pid, signal.SIGKILL)
            time.sleep(0.01)
        self._waiter.join(_KILL_SECONDS)

    def _wait(self) -> None:
        self._process.wait()
        self._on_exit()


def _marked(mark: str) -> list[int]:
    """Return the IDs of a test container's live processes, found by a marker variable in their environment.

    The list is empty on systems without /proc.
    """
    wanted = f"{MARK}={mark}".encode()
    found: list[int] = []
    for entry in _PROC.glob("[0-9]*"):
        with suppress(OSError):  # The process has exited or belongs to another user.
            if wanted in (entry / "environ").read_bytes().split(b"\0"):
                found.append(int(entry.name))
    return found
