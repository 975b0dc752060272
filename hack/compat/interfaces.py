"""Lists the public interfaces that are not Python names: commands and flags, metrics, and JSON output fields."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path

import click
from tests.support import situations
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import Harness

from captf_controllers import metrics
from captf_controllers.cli.captf import main as captf
from captf_controllers.manager.main import main as manager
from captf_runtime import metrics as runtime_metrics


def record() -> list[str]:
    """Return one line for each command, flag, metric with its labels, and JSON field of the checkout."""
    return sorted({*flags("captf", captf), *flags("captf-manager", manager), *metric_names(), *json_fields()})


def flags(path: str, command: click.Command) -> Iterator[str]:
    """Yield a command, every spelling of its options, and the same for its subcommands."""
    yield f"command {path}"
    for option in (param for param in command.params if isinstance(param, click.Option)):
        yield from (f"flag {path} {name}" for name in (*option.opts, *option.secondary_opts))
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from flags(f"{path} {name}", command.get_command(context, name))


def metric_names() -> Iterator[str]:
    """Yield each metric with its type, and each of its labels."""
    for series in (*metrics.SERIES, *runtime_metrics.SERIES):
        yield f"metric {series.name} {series.type}"
        yield from (f"metric {series.name} label {label}" for label in series.labels)


def json_fields() -> Iterator[str]:
    """Run each command that has `-o json` on a machine whose destroy failed, and yield the fields that it prints."""
    with Harness(seed=1) as harness, tempfile.TemporaryDirectory() as folder:
        harness.reset()
        case = Case(harness, "TerraformMachine")
        situations.failed_destroy(case)
        command_line = CommandLine(harness, harness.server.kubeconfig(Path(folder) / "config"))
        for command in ("why", "state show", "state backups", "timeline", "top"):
            target = () if command == "top" else (case.kind, case.name)
            document = command_line.run(*command.split(), *target, "-o", "json").json
            yield from field_paths(f"json captf {command} ", document)


def field_paths(path: str, value: object) -> Iterator[str]:
    """Yield the path of every field in a JSON value, such as `.findings[].code`."""
    if isinstance(value, dict):
        for key, item in value.items():
            yield f"{path}.{key}"
            yield from field_paths(f"{path}.{key}", item)
    elif isinstance(value, list):
        for item in value:
            yield from field_paths(f"{path}[]", item)
