"""Keeps the runs of a timer from overlapping."""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from captf_controllers.backup.errors import BackupError


@contextmanager
def exclusive(file: Path) -> Iterator[None]:
    """Hold the lock of a file, which is created and stays. The lock ends with the process, even if that is killed.

    Raises:
        BackupError: another process holds the lock.
    """
    # NFS locks only a file that is open for writing.
    descriptor = os.open(file, os.O_WRONLY | os.O_CREAT, 0o600)
    try:
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise BackupError(
                f"another backup is still writing to {file.parent}: wait until it ends"
            ) from None
        yield
    finally:
        os.close(descriptor)
