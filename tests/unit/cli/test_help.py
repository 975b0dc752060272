"""The list of commands in the help of `captf`."""

import re

import pytest
from click.testing import CliRunner

from captf_controllers.cli.captf import main


def help_of(*words):
    return CliRunner().invoke(main, [*words, "--help"], terminal_width=78).output


def test_help_lists_each_command_once_and_diagnosis_first():
    sections = help_of().partition("Diagnose:")[2]
    listed = re.findall(r"(?m)^  ([a-z-]+) ", sections)
    assert listed[:2] == ["top", "why"]
    assert sorted(listed) == sorted(main.commands)


@pytest.mark.parametrize("group", [(), ("module",), ("plan",), ("state",)])
def test_no_summary_is_cut_off(group):
    assert re.findall(r"(?m)^  .*\.\.\.$", help_of(*group)) == []
