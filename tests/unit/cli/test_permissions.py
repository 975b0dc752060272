"""The help of each command that connects to a management cluster states the permissions that it needs."""

from __future__ import annotations

from collections.abc import Iterator

import click
from click.testing import CliRunner

from captf_controllers.cli.captf import main


def connecting_commands(group: click.Group) -> Iterator[list[str]]:
    for name, command in group.commands.items():
        if isinstance(command, click.Group):
            yield from ([name, *words] for words in connecting_commands(command))
        elif any("--context" in parameter.opts for parameter in command.params):
            yield [name]


def test_help_of_each_connecting_command_states_its_permissions() -> None:
    helps = {
        " ".join(words): CliRunner().invoke(main, [*words, "--help"]).output
        for words in connecting_commands(main)
    }
    assert "Permissions: get and list on TerraformPlans." in helps["plan list"]
    assert [command for command, text in helps.items() if "Permissions: " not in text] == []
