"""Turn SIGTERM and SIGINT into a stop event, in this process but not in the children that it forks."""

from __future__ import annotations

import os
import signal
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from typing import Final

from captf_runtime.log import get_logger
from captf_runtime.metrics import Metrics
from captf_runtime.threads import start_thread

_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)
#: A repeat of the same signal within this many seconds counts as one signal. A terminal sends it to the whole process
#: group, and a wrapper process may then forward it too.
_DUPLICATE_SIGNAL_WINDOW: Final = 0.25
_logger = get_logger(__name__)
#: Closing this stack restores the signal handling that the process had before `stop_on_signals`.
_installed = ExitStack()


@contextmanager
def stop_on_signals(hard_exit: Callable[[int], object], metrics: Metrics) -> Iterator[threading.Event]:
    """Yield an event that SIGTERM or SIGINT sets. A second signal calls `hard_exit`.

    A Python signal handler runs only in the main thread, and can be delayed indefinitely if that thread is just
    entering a lock wait. The signal number is therefore passed through a socket to a dedicated thread.
    """
    if threading.current_thread() is not threading.main_thread():
        raise RuntimeError("signals can be handled in the main thread only: pass a stop event to run()")
    stop = threading.Event()
    reader, writer = socket.socketpair()

    def read() -> None:
        first, since = 0, 0.0
        for (number,) in iter(lambda: reader.recv(1), b""):
            if number not in _SIGNALS:
                continue
            if not stop.is_set():
                first, since = number, time.monotonic()
                stop.set()
            elif number != first or time.monotonic() - since > _DUPLICATE_SIGNAL_WINDOW:
                _logger.error("second signal, exiting at once")
                hard_exit(1)

    with reader, ExitStack() as undo:
        undo.callback(start_thread("manager-signals", read, metrics=metrics).join)
        undo.enter_context(writer).setblocking(False)
        undo.callback(writer.shutdown, socket.SHUT_WR)  # A forked child may keep its copy of the socket open.
        _register_fork_hooks()
        with _installed:
            _installed.callback(
                signal.set_wakeup_fd, signal.set_wakeup_fd(writer.fileno(), warn_on_full_buffer=False)
            )
            for each in _SIGNALS:
                _installed.callback(signal.signal, each, signal.signal(each, lambda *_: None))
            yield stop


@cache
def _register_fork_hooks() -> None:
    """Restore the signal handling in forked children, which would otherwise pass their signals to this process.

    The signals are blocked during the fork, because a child can be terminated before its hook has run.
    """
    forking_thread = threading.local()

    def block() -> None:
        forking_thread.mask = signal.pthread_sigmask(signal.SIG_BLOCK, _SIGNALS)

    def unblock() -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, forking_thread.mask)

    os.register_at_fork(after_in_child=_installed.close)
    os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=unblock)
