"""Follows the requeue delays of an object in virtual time."""

from __future__ import annotations

from typing import Any

from tests.support.environment import Harness


def until_job(harness: Harness, kind: str, name: str, wanted: str) -> dict[str, Any]:
    """Advance the clock by each requeue delay until a Job of the operation `wanted` is running, and return it."""
    for _ in range(6):
        requeue = harness.settle(kind, name)
        running = [
            job for job in harness.jobs(name, op=wanted) if not (job.get("status") or {}).get("conditions")
        ]
        if running:
            return running[0]
        harness.advance(requeue)
    raise AssertionError(f"no {wanted} Job after {requeue} s more")
