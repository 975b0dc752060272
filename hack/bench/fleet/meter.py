"""Measures the manager, prints the result table and checks the limits."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import click
from tenacity import retry, retry_if_exception_type, stop_after_attempt, wait_fixed

from captf_controllers.localenv.environment import LocalEnvironment
from hack.bench.fleet.control_plane import LOOPBACK

#: A wait fails after this many seconds without progress. This is longer than the manager's requeue after a lost race.
STALL_TIMEOUT = 150
SCRAPE_SECONDS = 30
SERIES = re.compile(
    r"\n(?:rest_client_request_duration_seconds_count\S*verb=\"(\w+)\""
    r"|(?:controller_runtime|workqueue)_(reconcile_total|reconcile_errors_total|depth|active_workers))\S* (\S+)"
)
VERBS = ("get", "list", "watch", "create", "update", "patch", "delete")
HEAD = """\
| Phase | Seconds | Requests | Reconciles | CPU seconds | Servers' CPU seconds | MiB | Requests by verb |
| --- | ---: | ---: | ---: | ---: | ---: | ---: | --- |"""

Usage = dict[str, float]


def cpu_seconds(pid: int) -> float:
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def mib(pid: int, field: str) -> float:
    return int(Path(f"/proc/{pid}/status").read_text().partition(f"{field}:")[2].split()[0]) / 1024


class Meter:
    """Measures the manager's resource use, prints the result rows, and checks the limits."""

    def __init__(self, local_env: LocalEnvironment, port: int, servers: Sequence[int]) -> None:
        self.local_env, self.port, self.servers = local_env, port, servers
        self.peak = 0.0
        self.verdicts: list[tuple[bool, str]] = []
        self.results: list[str] = []

    @retry(
        retry=retry_if_exception_type(OSError), stop=stop_after_attempt(5), wait=wait_fixed(2), reraise=True
    )
    def read(self) -> Usage:
        """Scrape the manager's metrics, and return its counters together with its CPU time and memory."""
        found = dict.fromkeys((*VERBS, "requests", "CPU", "reconcile_total"), 0.0)
        found |= {"seconds": time.monotonic(), "servers": sum(map(cpu_seconds, self.servers))}
        if self.local_env.manager is None:
            return found
        self.local_env.check_manager()
        with LOOPBACK.open(f"http://127.0.0.1:{self.port}/metrics", timeout=60) as page:
            for verb, series, value in SERIES.findall(page.read().decode()):
                for key in (verb, "requests") if verb else (series,):
                    found[key] = found.get(key, 0) + float(value)
        pid = self.local_env.manager.process.pid
        self.peak = max(self.peak, mib(pid, "VmHWM"))
        return found | {"CPU": cpu_seconds(pid), "mib": mib(pid, "VmRSS")}

    @contextmanager
    def row(self, what: str) -> Iterator[Usage]:
        """Measure the resources that the manager uses during the `with` block."""
        before = self.read()
        used: Usage = {}
        yield used
        used |= {key: now if key == "mib" else now - before.get(key, 0) for key, now in self.read().items()}
        verbs = ", ".join(f"{used[verb]:,.0f} {verb}" for verb in VERBS if used[verb])
        click.echo(
            f"| {what} | {used['seconds']:,.0f} | {used['requests']:,.0f} | {used['reconcile_total']:,.0f} "
            f"| {used['CPU']:,.2f} | {used['servers']:,.0f} | {used['mib']:.0f} | {verbs} |"
        )

    def check(self, what: str, value: float, limit: float) -> None:
        """Record whether a measured value is within its limit. `what` is the unit and the name of the value."""
        self.verdicts.append((value <= limit, f"{value:,.2f} {what}, limit: {limit:g}"))

    def report(self, what: str, value: float) -> None:
        """Record a measured value that has no limit."""
        self.results.append(f"{value:,.2f} {what}")

    def wait(self, what: str, left: Callable[[], float], pause: float = 0.2) -> None:
        """Wait until no object is pending. A wait without progress fails the benchmark, but the run continues."""
        least, since = float("inf"), 0.0
        while (count := left()) > 0:
            self.local_env.check_manager()
            if count < least:
                least, since = count, time.monotonic()
            elif time.monotonic() - since > STALL_TIMEOUT:
                click.echo(f"timed out with {count:,.0f} {what}", err=True)
                self.check(what, count, 0)
                return
            time.sleep(pause)

    def drain(self) -> None:
        """Wait until the manager's work queues are empty and its workers are idle."""
        self.wait("pending reconciles", lambda: (now := self.read())["depth"] + now["active_workers"], 2)

    def backlog(self) -> float:
        """Return the lowest number of pending reconciles in ten seconds. It is 0 if the manager keeps up."""
        depths: list[float] = []
        while len(depths) < 5 and 0 not in depths:
            # A scrape of a large fleet holds the GIL, so scrapes without a pause would fill the queue.
            time.sleep(2)
            depths.append(self.read()["depth"])
        return min(depths)


def scrape_for(seconds: int, meter: Meter) -> None:
    """Let time pass, and scrape the manager as Prometheus would. The end of a `row` makes the last scrape."""
    time.sleep(min(seconds, SCRAPE_SECONDS))
    for left in range(seconds - SCRAPE_SECONDS, 0, -SCRAPE_SECONDS):
        meter.read()
        time.sleep(min(left, SCRAPE_SECONDS))
