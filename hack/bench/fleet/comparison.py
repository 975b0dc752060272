"""Compares the CPU time that a released manager and the current manager need for a drift check.

Both run at the same time, because the speed of a shared host changes within seconds. Each manages one cluster, and
serves the webhooks of its own release for that namespace. The load is low enough for both, because the work in a
backlog would not be counted.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from copy import copy
from pathlib import Path
from typing import NamedTuple

from captf_runtime.testing.real_control_plane import reserved_port
from hack.bench.fleet.meter import Meter, scrape_for
from hack.bench.fleet.simulation import Fleet
from hack.bench.fleet.webhooks import registered_webhooks
from hack.compat.releases import REPOSITORY, check_out

REFERENCE_RELEASE = "v0.4.0"
TARGET_RATIO = 0.6
DRIFT_INTERVAL = 60
WARM_UP_SECONDS = 30
MEASURED_SECONDS = 180


class Candidate(NamedTuple):
    """A version of the manager, the folder with its `src` and `config`, and the namespace that it manages."""

    name: str
    checkout: Path
    namespace: str


def compare_with_release(fleet: Fleet, namespaces: Sequence[str]) -> None:
    """Check the target, given two namespaces with equal clusters. No manager may run, and no webhook may exist."""
    meter = fleet.meter
    release = check_out(REFERENCE_RELEASE, meter.local_env.folder / "release", "src", "config")
    reference, current = cpu_per_check(
        fleet,
        Candidate(REFERENCE_RELEASE, release, namespaces[0]),
        Candidate("main", REPOSITORY, namespaces[1]),
    )
    meter.report(f"ms of CPU per drift check in the comparison, {REFERENCE_RELEASE}", 1000 * reference)
    meter.report("ms of CPU per drift check in the comparison, main", 1000 * current)
    meter.check(
        f"times the CPU time of {REFERENCE_RELEASE} per drift check", current / reference, TARGET_RATIO
    )


def cpu_per_check(fleet: Fleet, *candidates: Candidate) -> list[float]:
    """Run the managers side by side, and return the CPU seconds that each needs for a drift check."""
    with ExitStack() as managers:
        meters = {one: managers.enter_context(_running(fleet.meter, one)) for one in candidates}
        time.sleep(WARM_UP_SECONDS)
        for meter in meters.values():
            meter.drain()
        before = fleet.checks.copy()
        with ExitStack() as rows:
            used = {
                one: rows.enter_context(meter.row(f"The manager of {one.name}, with one cluster"))
                for one, meter in meters.items()
            }
            scrape_for(MEASURED_SECONDS, *meters.values())
        checks = fleet.checks - before
        counts = [max(checks[one.namespace], 1) for one in candidates]
        fleet.meter.check(
            f"times as many drift checks of one manager as of the other, {counts}",
            max(counts) / min(counts),
            1.1,
        )
        for one, meter in meters.items():
            meter.check(f"reconciles pending in the comparison, {one.name}", meter.backlog(), 0)
            meter.check(
                f"failed reconciles in the comparison, {one.name}", used[one]["reconcile_errors_total"], 0
            )
            fleet.meter.verdicts += meter.verdicts
    return [used[one]["CPU"] / count for one, count in zip(candidates, counts, strict=True)]


@contextmanager
def _running(meter: Meter, candidate: Candidate) -> Iterator[Meter]:
    local_env = copy(meter.local_env)  # An environment tracks only one manager.
    with (
        reserved_port() as port,
        registered_webhooks(local_env.client, candidate.checkout, candidate.namespace) as webhook_flags,
    ):
        local_env.start_manager(
            *webhook_flags,
            f"--namespace={candidate.namespace}",
            f"--drift-default-interval={DRIFT_INTERVAL}s",
            f"--diagnostics-address=127.0.0.1:{port}",
            "--cluster-max-active-jobs=200",  # At this interval, slow checks would otherwise wait for Job slots.
            "--log-format=json",
            wrapper=("env", f"PYTHONPATH={candidate.checkout / 'src'}"),
        )
        try:
            yield Meter(local_env, port, meter.servers)
        finally:
            local_env.stop_manager()
