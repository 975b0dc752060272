"""What runs until it is told to stop, in a thread beside the test."""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from captf_runtime.client import TransportError
from captf_runtime.election import LeaderElector
from captf_runtime.metrics import Metrics
from captf_runtime.testing.clock import VirtualClock
from captf_runtime.testing.waiting import eventually

PATIENCE = 120.0


class Running(Future[Any]):
    """Runs a runnable; one that says when it is ready is waited for."""

    def __init__(self, runnable: Any, **options: Any) -> None:
        super().__init__()
        self.stop = threading.Event()
        threading.Thread(target=self._run, args=(runnable, options), daemon=True).start()
        assert not hasattr(runnable, "ready") or runnable.ready.wait(PATIENCE)

    def _run(self, runnable: Any, options: dict[str, Any]) -> None:
        try:
            self.set_result(runnable.run(self.stop, **options))
        except Exception as error:  # noqa: BLE001 - raised by `wait`
            self.set_exception(error)

    def wait(self) -> Any:
        return self.result(PATIENCE)

    def end(self) -> Any:
        self.stop.set()
        return self.wait()


class Candidate(Running):
    """An elector for the Lease `leader`, and everything that happens to it."""

    def __init__(self, client: Any, clock: VirtualClock, identity: str = "a", **options: Any) -> None:
        self.clock, self.metrics = clock, Metrics()
        self.lost: list[float] = []
        self.exits: list[int] = []
        self.said: list[str] = []
        self.elector = LeaderElector(
            client,
            name="leader",
            identity=identity,
            on_lost=lambda: self.lost.append(clock.monotonic()),
            announce=lambda lease, note: self.said.append(note),
            hard_exit=self.exits.append,
            metrics=self.metrics,
            clock=clock,
            **{"namespace": "system", "on_started": threading.Event.wait, "draw": lambda: 1.0} | options,
        )
        super().__init__(self.elector)

    def leads(self) -> Candidate:
        """Wait until it is the leader, and both its renewals and their watchdog wait for the clock."""
        eventually(lambda: self.elector.is_leader)
        self.clock.wait_for_waiters(2)
        return self

    def passes(self, *spans: float) -> None:
        """Move the clock, which is its alone, and wait each time until it has done what was due."""
        for seconds in (0, *spans):
            self.clock.advance(seconds)
            eventually(lambda: self.clock.waiters >= 1 + self.elector.is_leader, pause=0.001)

    @property
    def gauge(self) -> float | None:
        return self.metrics.registry.get_sample_value("leader_election_master_status", {"name": "leader"})


def raising(*errors: Exception, verb: str = "") -> Callable[..., None]:
    """A hook of `MemoryClient` that raises the errors in turn; without any, a broken connection for ever."""
    left = list(errors)

    def hook(called: str, kind: object) -> None:
        if verb in ("", called) and (left or not errors):
            raise left.pop(0) if left else TransportError("reset", ambiguous=True)

    return hook
