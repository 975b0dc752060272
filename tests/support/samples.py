"""The samples of a docs page: text blocks that a `<!-- sample: NAME -->` comment names."""

from __future__ import annotations

import os
import re
import textwrap
from collections.abc import Iterator
from pathlib import Path

from captf_controllers.cli.screens.canvas import wrap

#: The columns of a code block that the site shows in a window of 1,280 pixels.
WIDTH = 78


def sample_names(page: Path) -> list[str]:
    return re.findall(r"<!-- sample: ([a-z-]+) -->", page.read_text())


def assert_sample(page: Path, name: str, output: str) -> None:
    """Assert that a sample is this output, wrapped as on a terminal. `UPDATE_GOLDEN=1` updates the page instead."""
    text = page.read_text()
    (sample,) = re.finditer(
        rf"^( *)<!-- sample: {name} -->\n *```text\n((?:.*\n)*?) *```", text, re.MULTILINE
    )
    expected = textwrap.indent("".join(f"{line}\n" for line in _wrapped(output)), sample[1])
    if os.environ.get("UPDATE_GOLDEN"):
        page.write_text(text[: sample.start(2)] + expected + text[sample.end(2) :])
    else:
        assert sample[2] == expected


def _wrapped(output: str) -> Iterator[str]:
    for line in output.splitlines():
        content = line.lstrip()
        if len(line) <= WIDTH or content.startswith("kubectl "):
            yield line
        else:
            indent = line.removesuffix(content)
            yield from (indent + part for part in wrap(content, WIDTH - len(indent)))


#: The name and the text of each sample that a scenario produces.
Samples = Iterator[tuple[str, str]]
