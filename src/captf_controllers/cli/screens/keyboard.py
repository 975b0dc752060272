"""Reads single keys from the terminal."""

from __future__ import annotations

import os
import select
import sys
import termios
import tty


def has_keyboard() -> bool:
    """Return whether `wait_for_key` may be called. Changing the terminal's mode stops a background process."""
    if not sys.stdin.isatty():
        return False
    try:
        return os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp()
    except OSError:  # Job control applies only to the controlling terminal.
        return True


def wait_for_key(seconds: float) -> bytes:
    """Return the keys that are pressed within `seconds`, without Enter. Raise `EOFError` if the terminal is closed.

    The terminal's mode is changed only during the wait, so it is also right after Ctrl-Z and `fg`.
    """
    terminal = sys.stdin.fileno()
    mode = termios.tcgetattr(terminal)
    tty.setcbreak(terminal, termios.TCSANOW)
    try:
        if not select.select([terminal], [], [], seconds)[0]:
            return b""
        if not (keys := os.read(terminal, 1024)):
            raise EOFError
        return keys
    finally:
        termios.tcsetattr(terminal, termios.TCSANOW, mode)
