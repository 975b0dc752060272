"""Measures the CPU time and the peak memory of the processes that a benchmark starts. It needs Linux."""

from __future__ import annotations

import os
import resource
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

_SAMPLE_SECONDS = 0.1
# See proc_pid_stat(5), and PF_FORKNOEXEC in the kernel's sched.h.
_NAME_LENGTH = 15
_FORKED_WITHOUT_EXEC = 0x40


@dataclass(slots=True)
class Usage:
    """CPU seconds, and the highest sum of the processes' resident memory in MiB.

    `selected_memory` is the same for only the selected processes.
    """

    seconds: float = 0.0
    memory: float = 0.0
    selected_memory: float = 0.0


@contextmanager
def measure_descendants(*selected: str) -> Iterator[Usage]:
    """Yield the usage of the processes that start and exit in the block. It is complete when the block ends.

    Args:
        selected: prefixes of the names of programs.
    """
    prefixes = tuple(name[:_NAME_LENGTH] for name in selected)
    usage = Usage()
    done = threading.Event()

    def sample() -> None:
        while not done.wait(_SAMPLE_SECONDS):
            sizes = [*map(_name_and_memory, _descendants(os.getpid()))]
            usage.memory = max(usage.memory, sum(size for _, size in sizes))
            part = sum(size for name, size in sizes if name.startswith(prefixes))
            usage.selected_memory = max(usage.selected_memory, part)

    sampler = threading.Thread(target=sample)
    sampler.start()
    before = _children_cpu_seconds()
    try:
        yield usage
    finally:
        done.set()
        sampler.join()
    usage.seconds = _children_cpu_seconds() - before


def _descendants(pid: int) -> Iterator[int]:
    with suppress(OSError):  # The process has exited.
        for thread in os.listdir(f"/proc/{pid}/task"):
            with suppress(OSError):
                for child in map(int, Path(f"/proc/{pid}/task/{thread}/children").read_text().split()):
                    yield child
                    yield from _descendants(child)


def _name_and_memory(pid: int) -> tuple[str, float]:
    """A process between `fork` and `exec` counts as empty, because it has only its parent's pages."""
    try:
        head, _, rest = Path(f"/proc/{pid}/stat").read_text().rpartition(")")
    except OSError:
        return "", 0
    fields = rest.split()
    pages = 0 if int(fields[6]) & _FORKED_WITHOUT_EXEC else int(fields[21])
    return head.partition("(")[2], pages * resource.getpagesize() / 2**20


def _children_cpu_seconds() -> float:
    """Return the CPU time of the child processes that have exited."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
