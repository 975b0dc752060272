"""The runbooks of a docs page: shell blocks that a `<!-- runbook: NAME -->` comment names."""

from __future__ import annotations

import re
import textwrap
from pathlib import Path

from tests.support.paths import REPOSITORY


def runbooks_of(page: Path) -> dict[str, str]:
    """Return the commands of each runbook by its name. A block may be indented, as in a numbered step."""
    pattern = r"^ *<!-- runbook: ([a-z-]+) -->\n *```sh\n(.*?)^ *```$"
    blocks = re.findall(pattern, page.read_text(), re.MULTILINE | re.DOTALL)
    return {name: textwrap.dedent(commands) for name, commands in blocks}


PAGE = REPOSITORY / "docs" / "deletion-runbooks.md"
#: The runbooks for deleted CRDs and outdated owner references, which test_disaster_recovery.py runs.
RECOVERY_RUNBOOKS = ("reinstall", "retain-held", "adopt-held")
#: A reader confirms these commands after their preview. A test has no terminal, so it passes `--yes`.
RUNBOOKS = {
    name: re.sub(r"(?m)^captf (state restore|state rm|rescue) .*", r"\g<0> --yes", commands)
    for name, commands in runbooks_of(PAGE).items()
}
