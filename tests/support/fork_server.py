"""The program behind `ForkedRunner`. It imports the runner once, and forks for each request on standard input.

A request carries three file descriptors: a channel, stdout and stderr. The client writes the runner's arguments,
environment and directory to the channel. It receives the process ID, and later the exit status.
"""

from __future__ import annotations

import gc
import importlib
import json
import os
import socket
import sys
from contextlib import suppress

from captf_controllers.runner.cli import main


def accept() -> list[int]:
    """Fork for each request, and return its file descriptors in the child. Exit when the client has exited."""
    with socket.socket(fileno=os.dup(0)) as requests:
        while descriptors := socket.recv_fds(requests, 1, 3)[1]:
            if os.fork() == 0:
                return descriptors
            for descriptor in descriptors:
                os.close(descriptor)
            with suppress(ChildProcessError):
                while os.waitpid(-1, os.WNOHANG)[0]:
                    pass
    sys.exit()


def supervise(channel: socket.socket, pid: int) -> None:
    """Report a child's process ID, wait for it, report its exit status, and exit."""
    os.closerange(0, 3)
    with suppress(OSError):
        channel.sendall(pid.to_bytes(4))
        status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        channel.sendall(status.to_bytes(4, signed=True))
    os._exit(0)


def serve() -> list[str]:
    """Serve requests. This function returns only in a new runner process, with the runner's arguments."""
    for module in ("run", "sidecar.server"):
        importlib.import_module(f"captf_controllers.runner.{module}")
    gc.freeze()
    connection, stdout, stderr = accept()
    for target, descriptor in enumerate((os.open(os.devnull, os.O_RDONLY), stdout, stderr)):
        os.dup2(descriptor, target)
        os.close(descriptor)
    with socket.socket(fileno=connection) as channel, channel.makefile("rb") as request:
        arguments, environ, directory = json.loads(request.readline())
        if pid := os.fork():
            supervise(channel, pid)
    os.environ.update(environ)
    os.chdir(directory)
    return arguments


if __name__ == "__main__":
    sys.exit(main(serve()))
