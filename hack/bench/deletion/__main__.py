"""Measures what CAPTF uses per machine in each kind of deletion, in a small and in a large cluster. Linux only.

The API server, the garbage collector and the manager with its webhooks are real. Cluster API and the Jobs are
simulated. Bytes count in both directions, and include headers and watches.

Use etcd 3.5.13 or newer. With an older etcd, the API server reads a whole namespace for each list. On a busy machine,
the CPU times vary, and so does the number of events that one reconcile combines.

The exit status is 1 if a limit is exceeded.
"""

from __future__ import annotations

import os
import sys
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from itertools import product
from pathlib import Path

import click

from hack.bench.deletion.environment import Cost, Environment
from hack.bench.deletion.workflows import BATCHES, ONE_MACHINE, ROLLOUT, SCENARIOS, WHOLE_CLUSTER
from hack.bench.fleet.control_plane import SERVER_ENVIRONMENT
from hack.bench.measurement import BenchmarkError
from hack.bench.server import etcd_version

#: How much more a machine may cost in the large cluster.
MAX_GROWTH = 1.25
#: The limits per machine in the large cluster. They replace `MAX_GROWTH` for these workflows.
FIXED_LIMITS = {ONE_MACHINE: {"requests": 45, "kB": 500}, WHOLE_CLUSTER: {"requests": 45, "kB": 350}}


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option(
    "--sizes", type=click.IntRange(10), nargs=2, default=(100, 1000), help="The machines of the two clusters."
)
@click.option("--only", type=click.Choice(list(SCENARIOS)), multiple=True, help="Run only this scenario.")
@click.option("--verbose", is_flag=True, help="Print the requests and bytes of each resource.")
def main(*, sizes: tuple[int, int], only: Sequence[str], verbose: bool) -> None:
    if not Path("/proc/self/stat").exists():
        raise click.ClickException(
            "The deletion benchmark needs Linux, because it reads the CPU time from /proc."
        )
    os.environ.update(SERVER_ENVIRONMENT)
    click.echo(f"etcd {'.'.join(map(str, etcd_version()))}, {os.cpu_count()} cores")
    results: defaultdict[str, list[Cost]] = defaultdict(list)
    missed = []
    for scenario, size in product(only or SCENARIOS, sizes):
        try:
            with ExitStack() as stack:
                for workflow, cost in SCENARIOS[scenario](Environment(stack), size):
                    results[workflow].append(cost)
                    _print_progress(workflow, size, cost, verbose=verbose)
        except BenchmarkError as error:
            missed.append(f"{scenario} with {size:,} machines: {error}")
            click.echo(missed[-1], err=True)
    complete = {workflow: costs for workflow, costs in results.items() if len(costs) == len(sizes)}
    _print_table(complete, sizes)
    for workflow, (small, large) in complete.items():
        missed += missed_limits(workflow, small, large)
    for text in missed:
        click.echo(f"MISSED: {text}")
    click.echo(f"Load average of the last 5 minutes: {os.getloadavg()[1]:.1f}")
    sys.exit(bool(missed))


def missed_limits(workflow: str, small: Cost, large: Cost) -> Iterator[str]:
    """Yield a sentence for each limit that a workflow exceeds."""
    limits = {unit: MAX_GROWTH * value for unit, value in small.per_machine().items()}
    if workflow in FIXED_LIMITS:
        limits = {unit: float(limit) for unit, limit in FIXED_LIMITS[workflow].items()}
    elif workflow == ROLLOUT:
        # Each member needs two applies, whose inputs and state list the whole pool.
        limits = {"requests": limits["requests"]}
    elif workflow == BATCHES:
        limits = small.per_machine() | {"requests": limits["requests"]}
    for unit, limit in limits.items():
        if (value := large.per_machine()[unit]) > limit:
            yield f"{workflow}: {value:,.1f} {unit} per machine, limit: {limit:,.1f}"


def _print_progress(workflow: str, size: int, cost: Cost, *, verbose: bool) -> None:
    values = ", ".join(f"{value:,.1f} {unit}" for unit, value in cost.per_machine().items())
    click.echo(f"{time.strftime('%H:%M:%S')} {workflow}, {size:,} machines: {values}", err=True)
    for what, count in cost.bytes.most_common() if verbose else ():
        requests = cost.requests[what] / cost.machines
        click.echo(f"{requests:10.1f} requests {count / 1000 / cost.machines:8.1f} kB  {what}", err=True)


def _print_table(results: dict[str, list[Cost]], sizes: tuple[int, int]) -> None:
    click.echo(f"\n| Per machine, with {sizes[0]:,} / {sizes[1]:,} machines | Requests | kB | CPU (ms) |")
    click.echo("| --- | ---: | ---: | ---: |")
    for workflow, costs in results.items():
        pairs = zip(*(cost.per_machine().values() for cost in costs), strict=True)
        cells = " | ".join(f"{small:,.0f} / {large:,.0f}" for small, large in pairs)
        click.echo(f"| {workflow} | {cells} |")


if __name__ == "__main__":
    main()
