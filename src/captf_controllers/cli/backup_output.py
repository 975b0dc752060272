"""The output that ``captf backup`` and ``captf restore`` share."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Final

import click

from captf_controllers.api.kinds import CLUSTER, MACHINE, MACHINE_POOL, TERRAFORM_CLUSTER_IDENTITY
from captf_controllers.backup import contents
from captf_controllers.backup.contents import Key
from captf_controllers.backup.errors import BackupError
from captf_controllers.cli.connection import one_line
from captf_controllers.text import join_first
from captf_runtime.objects import Object, namespace_of

#: The name for standard input or output.
STREAM: Final = "-"
MAX_NAMES: Final = 10

report: Final = partial(click.echo, err=True)


@contextmanager
def as_command_error() -> Iterator[None]:
    """Report a `BackupError` as an error of the command."""
    try:
        yield
    except BackupError as error:
        raise click.ClickException(one_line(str(error))) from None


def summary(objects: Sequence[Object]) -> Iterator[str]:
    """Yield a line for each namespace, and one for the identities."""
    counts: dict[str, Counter[str]] = {}
    clusters: dict[str, list[str]] = {}
    for obj in objects:
        found = counts.setdefault(namespace_of(obj), Counter())
        found["object"] += 1
        if contents.is_a(obj, CLUSTER):
            clusters.setdefault(namespace_of(obj), []).append(Key.of(obj).name)
        elif contents.is_a(obj, MACHINE, MACHINE_POOL):
            found[obj["kind"]] += 1
        elif contents.is_state(obj):
            found["state Secret"] += 1
    for namespace in sorted(counts.keys() - {""}):
        parts = [f"Cluster {join_first(clusters[namespace], MAX_NAMES)}"] if namespace in clusters else []
        parts += [
            count(counts[namespace][what], what)
            for what in (MACHINE.kind, MACHINE_POOL.kind, "state Secret")
            if counts[namespace][what]
        ]
        details = f" ({'; '.join(parts)})" if parts else ""
        yield f"  namespace {namespace}: {count(counts[namespace]['object'], 'object')}{details}"
    if identities := [Key.of(obj).name for obj in objects if contents.is_a(obj, TERRAFORM_CLUSTER_IDENTITY)]:
        yield f"  identities: {join_first(identities, MAX_NAMES)}"


def count(number: int, noun: str) -> str:
    """Return the number with the singular or the plural of `noun`."""
    return f"{number} {noun}{'' if number == 1 else 's'}"
