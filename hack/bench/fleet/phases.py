"""The phases of the fleet benchmark, each with its limits."""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from itertools import pairwise
from statistics import median_low
from typing import NamedTuple

from captf_controllers.api import names
from captf_controllers.api.annotations import DRIFT_REQUESTED_AT
from captf_controllers.api.kinds import TERRAFORM_MACHINE
from captf_controllers.api.workspace import DEFAULT_JOBS_HISTORY_LIMIT
from captf_controllers.localenv import manifests
from captf_runtime.objects import LEASE, ObjectKey
from hack.bench.fleet.meter import SCRAPE_SECONDS, Meter, Usage, scrape_for
from hack.bench.fleet.simulation import Fleet, machines_of, with_retries

#: Each poll is a scrape of the whole fleet's metrics, so frequent polls would slow the start that they measure.
START_POLL_SECONDS = 10
#: The manager's default for --cluster-max-active-jobs.
CLUSTER_JOB_SLOTS = 20
#: The smallest burst whose queue for Job slots is still long after two rounds of Jobs have started.
SMALLEST_BURST = 80


def grow(fleet: Fleet, clusters: int, machines: int, steps: int, minutes: float) -> list[str]:
    """Grow the fleet in steps, and return the namespaces of the clusters that became Ready."""
    meter, deadline = fleet.meter, time.monotonic() + 60 * minutes
    namespaces: list[str] = []
    rows: list[tuple[int, Usage]] = []
    for size in sorted({clusters * step // steps for step in range(1, steps + 1)} - {0}):
        if time.monotonic() > deadline:
            break
        new = [f"c{number}" for number in range(len(namespaces), size)]
        fleet.provision_clusters(new)
        with meter.row(f"To {size * machines:,} machines in {size} of {clusters} clusters") as used:
            fleet.provision_machines(machines_of(new, range(machines)))
        namespaces += new
        rows.append((len(new) * machines, used))

    def per_machine(what: str, some: Sequence[tuple[int, Usage]]) -> float:
        return sum(used[what] for _, used in some) / sum(count for count, _ in some)

    meter.check("clusters skipped after a timeout", clusters - len(namespaces), 0)
    meter.report("ms of CPU per machine from creation to Ready", 1000 * per_machine("CPU", rows))
    # Unlike the time, this ratio hardly depends on the speed of the host.
    share = per_machine("CPU", rows) / per_machine("servers", rows)
    meter.check("times the CPU time of the API server and etcd per machine", share, 0.5)
    meter.check("requests per machine from creation to Ready", per_machine("requests", rows), 55)
    third = max(1, len(rows) // 3)
    growth = per_machine("CPU", rows[-third:]) / per_machine("CPU", rows[:third])
    meter.check("times as much CPU per machine in the last steps as in the first", growth, 1.5)
    return namespaces


def take_over(
    fleet: Fleet, machines: Sequence[ObjectKey], flags: Sequence[str], while_stopped: Callable[[], None]
) -> None:
    """Stop the manager while it destroys all `machines` but the last, and measure how soon its successor deletes that.

    `while_stopped` is called between the two managers, and is not measured.
    """
    meter, local_env = fleet.meter, fleet.meter.local_env
    *running, last = machines
    fleet.holding, started = True, len(fleet.jobs) + len(running)
    deleted = fleet.delete(running)
    meter.wait("destroys not started", lambda: started - len(fleet.jobs))
    meter.drain()
    began = time.monotonic()
    meter.check("as exit status after SIGTERM", abs(local_env.stop_manager() or 0), 0)
    meter.check(
        f"seconds from SIGTERM to exit, with {len(running)} Jobs running", time.monotonic() - began, 30
    )
    lease = with_retries(fleet.client.get)(LEASE, names.ELECTION_LEASE, manifests.SYSTEM_NAMESPACE)
    meter.check("holders of the leader Lease after the exit", bool(lease["spec"].get("holderIdentity")), 0)
    while_stopped()
    deleted |= fleet.delete([last])
    del fleet.job_created[last]
    with meter.row("A new manager, until it destroys a machine that was deleted meanwhile") as first:
        local_env.start_manager(*flags)
        meter.wait("destroys not started", lambda: last not in fleet.job_created)
    meter.check("seconds to a new manager's first action", first["seconds"], 60)
    with meter.row("And until it has reconciled every object"):
        fleet.holding = False
        fleet.finish_held_jobs()
        meter.wait("machines not deleted", lambda: len(deleted & fleet.present))
        meter.drain()


def idle(meter: Meter, seconds: int) -> None:
    """Measure the manager while only its metrics are scraped."""
    with meter.row(f"Idle for {seconds} s, scraped every {SCRAPE_SECONDS} s") as used:
        scrape_for(seconds, meter)
    meter.check("% of a core while idle", 100 * used["CPU"] / used["seconds"], 1.3)
    meter.check("MiB while idle", used["mib"], 320)


def _jobs_missing(fleet: Fleet, expected: int) -> int:
    return expected - len(fleet.jobs)


def fill_job_history(fleet: Fleet, machine: ObjectKey) -> None:
    """Run drift checks of a machine until it has as many finished Jobs as the manager keeps."""
    for number in range(DEFAULT_JOBS_HISTORY_LIMIT):
        started = len(fleet.jobs) + 1
        patch = {"metadata": {"annotations": {DRIFT_REQUESTED_AT: str(number)}}}
        fleet.client.patch(TERRAFORM_MACHINE, machine.name, patch, machine.namespace)
        fleet.meter.wait("drift checks not started", partial(_jobs_missing, fleet, started))
        fleet.meter.drain()


class _Sample(NamedTuple):
    checks: int
    #: Without watches and updates. Only the leader election sends updates.
    requests: float


def steady_state(fleet: Fleet, flags: Sequence[str], seconds: int, rate: float) -> None:
    """Start a manager, and measure it while `rate` drift checks per second come due."""
    meter = fleet.meter

    def objects_left() -> float:
        # With continuous checks, the workers are hardly ever all idle, so only the queue counts.
        now = meter.read()
        # A sum would double when the queue fills, and `wait` would see no progress until half of the work is done.
        return max(len(fleet.present) - now["reconcile_total"], now.get("depth", 0))

    def sample() -> _Sample:
        checks, now = fleet.checks, meter.read()
        return _Sample(checks, now["requests"] - now["update"] - now["watch"])

    with meter.row("A new manager, until it has reconciled every object"):
        meter.local_env.start_manager(*flags)
        meter.wait("objects not reconciled", objects_left, START_POLL_SECONDS)
    samples = []
    with meter.row(f"{len(fleet.present):,} objects with drift checks for {seconds} s") as used:
        samples.append(sample())
        for left in range(seconds, 0, -SCRAPE_SECONDS):
            time.sleep(min(left, SCRAPE_SECONDS))
            samples.append(sample())
    checks = samples[-1].checks - samples[0].checks
    # If the servers and the manager share two cores, the backlog from the manager's start can remain.
    meter.check("reconciles pending at the end", meter.backlog(), len(fleet.present) // 25)
    meter.check("MiB at the peak", meter.peak, 400)
    expected = rate * seconds
    meter.check(f"times as many drift checks due as the {checks} that ran", expected / max(checks, 1), 1.25)
    meter.report("% of a core with drift checks", 100 * used["CPU"] / used["seconds"])
    meter.report("MiB with drift checks", used["mib"])
    meter.report("ms of the manager's CPU per drift check", 1000 * used["CPU"] / max(checks, 1))
    meter.report("ms of the servers' CPU per drift check", 1000 * used["servers"] / max(checks, 1))
    meter.report("requests of any kind per drift check", used["requests"] / max(checks, 1))
    # The median leaves out the periodic sweep. The rounding allows for the checks that overlap a sample.
    ratios = [
        (new.requests - old.requests) / max(new.checks - old.checks, 1) for old, new in pairwise(samples)
    ]
    meter.check("requests per drift check", round(median_low(ratios)), 22)


def shrink(fleet: Fleet, machines: Sequence[ObjectKey]) -> None:
    """Delete machines at once, then check that every object of the fleet had exactly the Jobs that it needed."""
    meter = fleet.meter
    with meter.row(f"Deleting {len(machines):,} machines at once") as used:
        deleted = fleet.delete(machines)
        meter.wait("machines not deleted", lambda: len(deleted & fleet.present))
        meter.drain()
    meter.check("requests per deletion", used["requests"] / len(deleted), 60)
    jobs, ever = Counter(fleet.jobs.values()), len(fleet.ready | fleet.present)
    unexpected = abs(jobs["apply"] - ever) + abs(jobs["destroy"] - (ever - len(fleet.present)))
    meter.check("applies and destroys other than one per object", unexpected, 0)


def burst(fleet: Fleet, size: int) -> None:
    """Create `size` machines in one cluster, and measure how long other work then waits for its Job.

    The first round of Jobs finishes when all machines have been created. The second round keeps running, as Jobs on a
    real cloud would, so no measurement benefits from a slot that happens to become free. The burst is not completed.
    """
    meter = fleet.meter
    inside, outside, first = machines_of(["burst", "other", "empty"], [0])
    fleet.provision_clusters([key.namespace for key in (inside, outside, first)])
    fleet.provision_machines([inside, outside])
    fleet.holding = True
    fleet.waiting.clear()
    with meter.row(f"Creating {size:,} machines in one cluster"):
        list(fleet.pool.map(fleet.add_machine, machines_of([inside.namespace], range(1, size + 1))))
        meter.wait(
            "machines not waiting for a Job slot yet", lambda: 2 * CLUSTER_JOB_SLOTS + 1 - len(fleet.waiting)
        )
        second_round = len(fleet.jobs) + CLUSTER_JOB_SLOTS - 1
        fleet.finish_held_jobs()
        meter.wait("Jobs of the second round not started", lambda: second_round - len(fleet.jobs))
    queued = meter.read()["depth"]
    probes = {
        inside: "a deletion in the bursting cluster",
        outside: "a deletion in another cluster",
        first: "another cluster's first machine",
    }
    began = time.monotonic()
    fleet.delete([inside, outside])
    fleet.add_machine(first)
    meter.wait(
        "Jobs not started during the burst",
        lambda: sum(fleet.job_created.get(key, 0) < began for key in probes),
    )
    for key, what in probes.items():
        waited = created - began if (created := fleet.job_created.get(key, 0)) >= began else math.inf
        meter.check(f"seconds until the Job of {what}, with {queued:,.0f} reconciles queued", waited, 5)
