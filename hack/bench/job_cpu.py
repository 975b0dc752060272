"""Compares the CPU time and memory of a Job with those of the bare commands, with the real AWS provider and a mock.

The module is `examples/modules/aws/cluster`. A Job stores its state through its sidecar in a fake API server, and the
bare commands use a local file. The results include the runner, the sidecar, the runtime and the provider, but not the
servers. Memory is the highest sum of their resident sets. The exit status is 1 if a Job exceeds its limit.

That module is used because it needs no exports. The Jobs have the flags of a machine's Jobs, so the first apply has no
separate plan, unlike the first apply of a TerraformCluster.

A host's speed varies over minutes, so each side has its own cluster, and the two runs of an operation follow each
other directly. The sides take turns to run first. A ratio is the median of the ratios of those pairs.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import NamedTuple

import click

from captf_controllers.localenv.environment import MODULES, find_runtime
from captf_runtime.testing.programs import require
from hack.aws_provider import providers
from hack.bench.job_module import BARE_COMMANDS, Image, Module
from hack.bench.process_tree import Usage
from hack.mock_aws import mock_aws

#: The most CPU time of a machine's first apply and of a drift check that finds nothing, relative to the bare commands.
#: They also hold on a CPU with SHA instructions, where a Job saves less.
LIMITS = {"apply": 1.05, "drift": 0.65}
#: The most peak memory of all the processes of such a drift check, relative to the bare commands. A Job also has
#: the runner and its sidecar.
MEMORY_LIMIT = 1.15

_VARIABLES = {"region": "eu-west-1", "account": "123456789012"}


class Pair(NamedTuple):
    """One operation as a Job, and with the bare commands."""

    job: Usage
    steps: list[str]
    bare: Usage


def _run_pair(runner: str, job: Module, bare: Module, operation: str, *, job_first: bool) -> Pair:
    if job_first:
        return Pair(*job.run_job(runner, operation), bare.run_bare(operation))
    usage = bare.run_bare(operation)
    return Pair(*job.run_job(runner, operation), usage)


def _measure(runner: str, job: Module, bare: Module, repeat: int, only_drift: bool) -> dict[str, list[Pair]]:
    """Return the pairs of each operation."""
    pairs: dict[str, list[Pair]] = {
        operation: [] for operation in (["drift"] if only_drift else BARE_COMMANDS)
    }
    job.warm_up()
    if only_drift:
        job.run_job(runner, "apply")
        bare = job  # A plan changes nothing, so both sides can read one cluster.
    for repetition in range(repeat):
        for operation, measured in pairs.items():
            measured.append(pair := _run_pair(runner, job, bare, operation, job_first=repetition % 2 == 0))
            click.echo(f"{operation}: Job {pair.job.seconds:.1f} s, bare {pair.bare.seconds:.1f} s", err=True)
        if not only_drift:
            job.reset()
            bare.reset()
    if only_drift:
        job.run_job(runner, "destroy")
    return pairs


def _report(runtime: Path, operation: str, pairs: Sequence[Pair]) -> list[tuple[str, float, float]]:
    """Print the medians as a row of the table. Return the name, the ratio and the limit of each check."""
    job, steps, bare = zip(*pairs, strict=True)
    seconds = [median(usage.seconds for usage in side) for side in (job, bare)]
    memory = [median(usage.memory for usage in side) for side in (job, bare)]
    without_runner = median(usage.selected_memory for usage in job)
    ratio = median(pair.job.seconds / pair.bare.seconds for pair in pairs)
    click.echo(
        f"| {runtime.name} | {operation} | {', '.join(max(steps, key=len))} | {seconds[0]:.1f} | {seconds[1]:.1f} "
        f"| {ratio:.2f} | {memory[0]:.0f} | {without_runner:.0f} | {memory[1]:.0f} |"
    )
    name = f"{runtime.name} {operation}"
    checks = [(f"{name} CPU", ratio, LIMITS[operation])] if operation in LIMITS else []
    if operation == "drift":
        checks.append((f"{name} memory", memory[0] / memory[1], MEMORY_LIMIT))
    return checks


@click.command(help=__doc__, context_settings={"show_default": True})
@click.option(
    "--repeat", type=click.IntRange(1), default=3, help="Runs of each operation. The medians count."
)
@click.option("--only-drift", is_flag=True, help="Compare only the drift checks.")
@click.option(
    "--runtime",
    "names",
    multiple=True,
    help="A binary to measure. Repeatable.  [default: terraform and tofu]",
)
@click.option(
    "--runner",
    type=click.Path(exists=True, dir_okay=False, resolve_path=True),
    default="dist/captf-runner",
    help="The static runner from `make runner`.",
)
def main(repeat: int, only_drift: bool, names: Sequence[str], runner: str) -> None:
    mirror = providers()
    if mirror is None:
        raise click.ClickException(
            "The benchmark needs Linux on x86-64, for which the AWS provider is pinned."
        )
    runtimes = [*map(find_runtime, names)] or dict.fromkeys([find_runtime(), require("tofu")])
    click.echo(
        "| Runtime | Operation | Steps of the Job | Job (CPU s) | Bare (CPU s) | Ratio "
        "| Job (MiB) | Without the runner (MiB) | Bare (MiB) |"
    )
    click.echo("| --- | --- | --- | ---: | ---: | ---: | ---: | ---: | ---: |")
    checks = []
    with mock_aws() as credentials:
        for runtime in runtimes:
            with TemporaryDirectory() as folder:
                image = Image(MODULES / "aws" / "cluster", mirror, runtime)
                job = Module(Path(folder, "job"), image, _VARIABLES, credentials)
                bare = Module(Path(folder, "bare"), image, _VARIABLES, credentials)
                for operation, pairs in _measure(runner, job, bare, repeat, only_drift).items():
                    checks += _report(runtime, operation, pairs)
    for name, ratio, limit in checks:
        click.echo(f"{'met' if ratio <= limit else 'MISSED'}: {name} ratio {ratio:.2f}, limit: {limit}")
    sys.exit(any(ratio > limit for _, ratio, limit in checks))


if __name__ == "__main__":
    main()
