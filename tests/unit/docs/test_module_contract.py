"""docs/module-contract.md lists the health states and the reserved names that the code knows."""

from __future__ import annotations

import re

from tests.support.paths import REPOSITORY

from captf_controllers.contract.outputs import HEALTH_STATES
from captf_controllers.contract.variables import META_ARGUMENTS

PAGE = (REPOSITORY / "docs" / "module-contract.md").read_text()


def section(title: str) -> str:
    """Return the text between a heading and the next one."""
    return PAGE.partition(f"\n## {title}\n")[2].partition("\n## ")[0]


def rows(text: str, first: str) -> list[list[str]]:
    """Return the cells of the table whose first column has this title."""
    table = text.partition(f"| {first} |")[2].partition("\n\n")[0]
    return [[cell.strip() for cell in line.strip("| ").split(" | ")] for line in table.splitlines()[2:]]


def test_all_health_states_are_documented() -> None:
    states = [
        name
        for row in rows(section("Health and errors"), "`state`")
        for name in re.findall(r"`(\w+)`", row[0])
    ]
    assert sorted(set(states)) == sorted(HEALTH_STATES)


def test_all_reserved_variable_names_are_documented() -> None:
    rule = section("Rules").partition("be called ")[2].partition(".")[0]
    assert tuple(re.findall(r"`(\w+)`", rule)) == META_ARGUMENTS
