"""Logs of containers, as on a node in `<namespace>_<pod>_<uid>/<container>/<restart>.log`."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterator
from pathlib import Path

_CHUNK = 64 * 1024
_POLL_SECONDS = 0.1


def find_logs(directory: Path, namespace: str, pod: str, container: str | None) -> list[Path]:
    """The logs of the runs of a pod's container (of any when None), the newest first."""
    found = directory.glob(f"{namespace}_{pod}_*/{container or '*'}/*.log")
    return sorted(found, key=lambda path: (-path.parents[1].stat().st_mtime_ns, -int(path.stem)))


def read_log(
    path: Path, tail_lines: int | None, left: int | None = None, growing: Callable[[], bool] = lambda: False
) -> Iterator[bytes]:
    """At most `left` bytes of the log, in pieces; while `growing()` is true more is waited for at its end."""
    with open(path, "rb") as stream:
        if tail_lines is not None:
            stream.seek(-sum(map(len, deque(stream, tail_lines))), 1)
        while left is None or left > 0:
            # Asked before the read: what was written before the end of growth is then read for certain.
            more = growing()
            if piece := stream.read(min(_CHUNK, left or _CHUNK)):
                left = None if left is None else left - len(piece)
                yield piece
            elif more:
                time.sleep(_POLL_SECONDS)
            else:
                return
