"""Splits the library's guide into chapters, and extracts their code."""

from __future__ import annotations

import re
from dataclasses import dataclass

from tests.support.paths import REPOSITORY


def section(page: str, title: str) -> str:
    """Return the text between a heading of the second level and the next one."""
    text = (REPOSITORY / "docs" / page).read_text()
    return text.split(f"\n## {title}\n")[1].partition("\n## ")[0]


PARTS = section("operator.md", "Build a controller from its parts")

MIRROR = REPOSITORY / "examples" / "embed" / "mirror.py"


@dataclass(frozen=True)
class Chapter:
    """A part of a section, between two headings, and its code, in order."""

    title: str
    blocks: tuple[str, ...]

    @property
    def program(self) -> str:
        """All blocks that are programs."""
        return "\n".join(block for block in self.blocks if not is_excerpt(block))


def is_excerpt(block: str) -> bool:
    """Whether a block shows a part of a file of the example; its first line then names the file."""
    return block.startswith("# mirror.py")


def chapters(section: str) -> list[Chapter]:
    found = []
    for part in re.split(r"^###+ ", section, flags=re.MULTILINE):
        title, _, text = part.partition("\n")
        blocks = re.findall(r"^```python\n(.*?)^```$", text, flags=re.MULTILINE | re.DOTALL)
        found.append(Chapter(title, tuple(blocks)))
    return found
