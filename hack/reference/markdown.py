"""Markdown formatting for the generated reference pages."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from pathlib import Path

_SPECIAL = re.compile(r"(`[^`]*`)|[*\[\]<]")
_INCLUDE = re.compile(r"^(<!-- include: (\S+) -->\n```\w*\n).*?^```$", re.MULTILINE | re.DOTALL)


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Return a Markdown table, with `|` escaped in its cells."""
    lines = [header, ["---"] * len(header), *rows]
    return "".join("| " + " | ".join(cell.replace("|", "\\|") for cell in line) + " |\n" for line in lines)


def code(text: str) -> str:
    """Return `text` as inline code, or "" if it is empty."""
    return f"`{text}`" if text else ""


def described(description: str, facts: Iterable[str]) -> str:
    """Return a table cell with a description, and below it the facts that are not empty.

    A column for each fact would push the description out of the page.
    """
    line = f"*{'; '.join(filter(None, facts))}*"
    return f"{description}<br>{line}" if description else line


def escape(text: str) -> str:
    """Escape the characters of plain text that Markdown would interpret. Inline code stays as it is."""
    return _SPECIAL.sub(lambda found: found[1] or ("&lt;" if found[0] == "<" else f"\\{found[0]}"), text)


def include_files(page: str, root: Path) -> str:
    """Return `page` with the file `root/PATH` in each code block that follows a line `<!-- include: PATH -->`.

    The content is stored in the page, so that it is also shown where the Markdown is read without the site.
    """
    return _INCLUDE.sub(lambda found: f"{found[1]}{(root / found[2]).read_text(encoding='utf-8')}```", page)


def sentence(clause: str) -> str:
    """Turn a lowercase clause into a sentence. A field path or key at its start keeps its spelling."""
    if not clause:
        return ""
    first = clause.split()[0].removesuffix(",")
    is_word = first.isalpha() and first.islower()
    return f"{clause[0].upper() if is_word else clause[0]}{clause[1:]}."
