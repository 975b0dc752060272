"""Reads the events of a busy watch in batches.

An event that is handled on its own passes through three threads, and these switches cost more CPU time than the event
itself. A short pause between reads lets several events share them. That saves about a fifth of the CPU time in the
write benchmark, and delays an event by up to 0.1 s.

There is no pause while the watch is quiet, while it delivers a lot of data, or while a thread waits for the cache.
"""

from __future__ import annotations

import math
import threading
import time
from collections import deque
from collections.abc import Iterator
from typing import Final

from captf_runtime.client import WatchEvent, WatchStream

PAUSE_SECONDS: Final = 0.1
"""The time from one read of a busy watch to the next, and so the longest delay that batching adds to an event."""

BUSY_EVENTS: Final = 50
"""A watch is busy if it has delivered this many events in the last second."""

MAX_BYTES_PER_SECOND: Final = 1_000_000
"""Above this rate there is no pause, because the socket's buffer would fill up and the watch would fall behind."""


def in_batches(stream: WatchStream, awaited: threading.Event) -> Iterator[WatchEvent]:
    """Yield the events of a watch. While it is busy, pause whenever all events that have arrived are processed.

    The pause uses real time, as the reads from the socket do.

    Args:
        awaited: Set while a thread waits for an event. It prevents or ends a pause.
    """
    # For each recent event: when it was processed, and the total size of all events up to it.
    recent = deque([(-math.inf, 0)], maxlen=BUSY_EVENTS)
    read_at, total = -math.inf, 0
    for event in stream:
        yield event
        now, total = time.monotonic(), total + len(event.raw)
        recent.append((now, total))
        seconds, size = now - recent[0][0], total - recent[0][1]
        if not stream.buffered and seconds < 1 and size <= MAX_BYTES_PER_SECOND * seconds:
            awaited.wait(read_at + PAUSE_SECONDS - now)
            read_at = time.monotonic()
            stream.read_ahead()
