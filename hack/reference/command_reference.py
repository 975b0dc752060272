"""Generate the reference page of the `captf` command from its `--help`."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from typing import Final

import click

from captf_controllers.authoring.checking.findings import Rule
from captf_controllers.cli.captf import main
from hack.reference.markdown import code, escape, table

_CONNECTION_OPTIONS: Final = ("namespace", "context", "kubeconfig")


def _options(context: click.Context) -> dict[str | None, tuple[str, str]]:
    """Return the table row of each visible option by its name."""
    return {
        option.name: (code(record[0].replace("|", ", ")), escape(record[1]))
        for option in context.command.params
        if isinstance(option, click.Option) and (record := option.get_help_record(context))
    }


def _sections(context: click.Context, shared: list[tuple[str, str]]) -> Iterator[str]:
    """Yield the blocks that describe a command and its subcommands, without the `shared` options."""
    command = context.command
    usage = " ".join([context.command_path, *command.collect_usage_pieces(context)])
    yield f"## `{context.command_path}`\n\n```text\n{usage}\n```\n"
    yield escape(inspect.cleandoc(command.help or "")) + "\n"
    if rows := [row for row in _options(context).values() if row not in shared]:
        yield table(["Option", "Description"], rows)
    if command.epilog:
        yield escape(command.epilog) + "\n"
    if isinstance(command, click.Group):
        for name, subcommand in sorted(command.commands.items()):
            yield from _sections(click.Context(subcommand, context, name), shared)


def page() -> str:
    """Return the page of all commands, and of the rules that `captf module check` applies."""
    options = _options(click.Context(main.commands["why"]))
    shared = [options[name] for name in _CONNECTION_OPTIONS]
    return "\n".join(
        [
            "# Commands\n\nThe commands that connect to a management cluster share these options. `captf rescue`\n"
            "takes the namespace as an argument.\n",
            table(["Option", "Description"], shared),
            *_sections(click.Context(main, info_name="captf"), shared),
            "## Rules of the module check\n",
            table(["Rule", "Reports"], ([code(rule), rule.description] for rule in Rule)),
        ]
    )
