"""The startup and shutdown handlers of an operator."""

import asyncio
import threading

import pytest

from captf_runtime.metrics import Metrics
from captf_runtime.operator.event_loop import EventLoop


def test_failed_shutdown_handler_does_not_skip_the_others() -> None:
    called, stop = [], threading.Event()

    def fail() -> None:
        raise ConnectionError

    stop.set()
    handlers = [lambda: called.append("first"), fail, lambda: called.append("last")]
    with pytest.raises(ConnectionError):
        EventLoop(Metrics(), shutdown=handlers).run(stop)
    assert called == ["last", "first"]


def test_stop_cancels_an_async_startup_handler() -> None:
    called, stop = [], threading.Event()

    async def connect() -> None:
        stop.set()
        await asyncio.Event().wait()

    loop = EventLoop(Metrics(), startup=[connect], shutdown=[lambda: called.append("shutdown")])
    loop.run(stop)
    assert (loop.ready.is_set(), called) == (False, [])
