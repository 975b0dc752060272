"""The named blocks of a docs page: shell after `<!-- runbook: NAME -->`, and YAML after `<!-- example: NAME -->`."""

from __future__ import annotations

import re
from pathlib import Path

from tests.support.paths import REPOSITORY


def runbooks_of(page: Path) -> dict[str, str]:
    """Return the commands of each runbook by its name."""
    return _named_blocks(page, "runbook", "sh")


def examples_of(page: Path) -> dict[str, str]:
    """Return the YAML of each example by its name."""
    return _named_blocks(page, "example", "yaml")


def _named_blocks(page: Path, marker: str, language: str) -> dict[str, str]:
    """A block may be indented, as in a numbered step. The result lacks the indentation of its fence."""
    pattern = rf"^ *<!-- {marker}: ([a-z-]+) -->\n( *)```{language}\n(.*?)^ *```$"
    blocks = re.findall(pattern, page.read_text(), re.MULTILINE | re.DOTALL)
    return {name: re.sub(f"(?m)^{indentation}", "", text) for name, indentation, text in blocks}


PAGE = REPOSITORY / "docs" / "troubleshooting.md"
#: The runbooks for deleted CRDs and outdated owner references, which test_disaster_recovery.py runs.
RECOVERY_RUNBOOKS = ("reinstall", "retain-held", "adopt-held")
#: A reader confirms these commands after their preview. A test has no terminal, so it passes `--yes`.
RUNBOOKS = {
    name: re.sub(r"(?m)^captf (state destroy|state restore|state rm|rescue) .*", r"\g<0> --yes", commands)
    for name, commands in runbooks_of(PAGE).items()
}
