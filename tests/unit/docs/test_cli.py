"""docs/cli.md and docs/module-commands.md know every command and option, and no other."""

from __future__ import annotations

import re
from collections.abc import Iterator

import click
from tests.support.paths import REPOSITORY

from captf_controllers.cli.captf import main

PAGE = "".join((REPOSITORY / "docs" / name).read_text() for name in ("cli.md", "module-commands.md"))


def commands(group: click.Group, path: str) -> Iterator[tuple[str, click.Command]]:
    for name, command in group.commands.items():
        if isinstance(command, click.Group):
            yield from commands(command, f"{path} {name}")
        else:
            yield f"{path} {name}", command


def options(*, of_module_commands: bool) -> set[str]:
    found = {"--help", "-h", "--version"}
    for path, command in commands(main, "captf"):
        if path.startswith("captf module ") and not of_module_commands:
            continue
        for parameter in command.params:
            if isinstance(parameter, click.Option):
                found |= {*parameter.opts, *parameter.secondary_opts}
    return found


def test_every_command_is_there() -> None:
    for path, _ in commands(main, "captf"):
        assert f"`{path}" in PAGE, path


def test_the_options_are_those_that_there_are() -> None:
    prose = re.sub(r"(?s)```text.*?```", "", PAGE)  # Sample output contains kubectl's options.
    written = set(re.findall(r"(?<![\w-])(--[a-z][a-z-]+|-[a-zA-Z])(?![\w-])", prose))
    assert options(of_module_commands=False) <= written <= options(of_module_commands=True)
