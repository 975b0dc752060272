"""Reads the events of a busy watch in batches.

An event that is handled on its own passes through three threads, and these switches cost more CPU time than the event
itself. A short pause between reads lets several events share them. See docs/benchmarks.md for the measured gain.

There is no pause while the watch is quiet, or while a thread waits for the cache to catch up.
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


def in_batches(stream: WatchStream, awaited: threading.Event) -> Iterator[WatchEvent]:
    """Yield the events of a watch. While it is busy, pause whenever all events that have arrived are processed.

    The pause uses real time, as the reads from the socket do.

    Args:
        awaited: Set while a thread waits for an event. It prevents or ends a pause.
    """
    recent = deque([-math.inf], maxlen=BUSY_EVENTS)
    read_at = -math.inf
    for event in stream:
        yield event
        now = time.monotonic()
        recent.append(now)
        if not stream.buffered and now - recent[0] < 1:
            awaited.wait(read_at + PAUSE_SECONDS - now)
            read_at = time.monotonic()
            stream.read_ahead()
