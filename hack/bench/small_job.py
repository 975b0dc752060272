"""Measures the CPU time that a Job adds to the bare commands if its provider is small, as libvirt's is.

The module is the no-op cluster module with one `local_file`. Otherwise the method is that of `hack.bench.job_cpu`.
Each repetition runs an operation with the bare commands, with those commands and the runner's settings ("tuned"),
and with each RUNNER, which is a result of `make runner`.
The order changes with each repetition. Name the runner of an earlier release too, to compare both in one run.
The exit status is 1 if the first RUNNER exceeds a limit.
"""

from __future__ import annotations

import shutil
import sys
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import click

from captf_controllers.localenv.environment import MODULES, find_runtime
from hack.bench.job_module import BARE_COMMANDS, Image, Module
from hack.local_provider import write_mirror

_BARE = "bare"
_TUNED = "tuned"
#: The most CPU time of a Job, relative to the bare commands.
_LIMITS = {"apply": 1.2, "drift": 1.3, "destroy": 1.35}
#: The file is outside the working directory, which each run deletes.
_SERVER = """
resource "local_file" "server" {
  filename = abspath("${path.root}/../../server")
  content  = var.captf_object.name
}
"""

#: The CPU seconds of each repetition, by the operation and by the runner, `_BARE` or `_TUNED`.
Seconds = dict[tuple[str, str], list[float]]


def _write_image(folder: Path, runtime: Path) -> Image:
    module = shutil.copytree(MODULES / "cluster", folder / "module")
    (module / "server.tf").write_text(_SERVER)
    write_mirror(folder / "providers")
    return Image(module, folder / "providers", runtime)


def _measure(folder: Path, runtime: Path, runners: Sequence[str], repeat: int) -> Seconds:
    image = _write_image(folder, runtime)
    sides = [_BARE, _TUNED, *runners]
    modules = {side: Module(folder / f"side{number}", image, {}, {}) for number, side in enumerate(sides)}
    modules[_BARE].warm_up()
    seconds: Seconds = {}
    for _ in range(repeat):
        for operation in BARE_COMMANDS:
            for side in sides:
                if side in (_BARE, _TUNED):
                    usage = modules[side].run_bare(operation, tuned=side == _TUNED)
                else:
                    usage, _steps = modules[side].run_job(side, operation)
                seconds.setdefault((operation, side), []).append(usage.seconds)
        for module in modules.values():
            module.reset()
        sides.append(sides.pop(0))
    return seconds


@click.command(help=__doc__, context_settings={"show_default": True})
@click.argument(
    "runners",
    metavar="RUNNER...",
    nargs=-1,
    required=True,
    type=click.Path(exists=True, dir_okay=False, resolve_path=True),
)
@click.option(
    "--repeat", type=click.IntRange(1), default=9, help="Runs of each operation. The medians count."
)
@click.option(
    "--runtime",
    default="",
    show_default=False,
    help="The binary to measure.  [default: terraform, or else tofu]",
)
def main(runners: Sequence[str], repeat: int, runtime: str) -> None:
    with TemporaryDirectory() as folder:
        seconds = _measure(Path(folder), find_runtime(runtime), runners, repeat)
    click.echo("| Runner | Operation | Job (CPU s) | Bare (CPU s) | Ratio | Tuned (CPU s) | Ratio to tuned |")
    click.echo("| --- | --- | ---: | ---: | ---: | ---: | ---: |")
    for runner in runners:
        for operation in BARE_COMMANDS:
            job, bare, tuned = (median(seconds[operation, side]) for side in (runner, _BARE, _TUNED))
            figures = " | ".join(f"{figure:.2f}" for figure in (job, bare, job / bare, tuned, job / tuned))
            click.echo(f"| {runner} | {operation} | {figures} |")
    ratios = {name: median(seconds[name, runners[0]]) / median(seconds[name, _BARE]) for name in _LIMITS}
    for name, ratio in ratios.items():
        verdict = "met" if ratio <= _LIMITS[name] else "MISSED"
        click.echo(f"{verdict}: {name} ratio {ratio:.2f}, limit: {_LIMITS[name]}")
    sys.exit(any(ratio > _LIMITS[name] for name, ratio in ratios.items()))


if __name__ == "__main__":
    main()
