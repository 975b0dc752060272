"""Checks the links, headings, files and make targets that the docs refer to."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from tests.support.paths import REPOSITORY

PAGES = sorted(
    path.relative_to(REPOSITORY)
    for path in (
        *REPOSITORY.glob("*.md"),
        *REPOSITORY.glob("docs/**/*.md"),
        *REPOSITORY.glob("examples/modules/**/*.md"),
    )
)
PACKAGES = ("captf_controllers", "captf_runtime")


def anchors(page: Path) -> set[str]:
    """Return the link fragment of each heading on a page."""
    titles = re.findall(r"^#+ (.*)$", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in titles}


@pytest.mark.parametrize("page", PAGES, ids=str)
def test_links_resolve(page: Path) -> None:
    broken = []
    # A regular expression in a code span can look like a link.
    text = re.sub(r"`[^`\n]+`", "code", (REPOSITORY / page).read_text())
    for link in re.findall(r"\]\(([^)\s]+)\)", text):
        if link.startswith("https://"):
            continue
        path, _, fragment = link.partition("#")
        target = (REPOSITORY / page).parent / path if path else REPOSITORY / page
        if not target.exists() or (fragment and fragment not in anchors(target)):
            broken.append(link)
    assert broken == []


@pytest.mark.parametrize("page", PAGES, ids=str)
def test_make_targets_exist(page: Path) -> None:
    targets = set(re.findall(r"^([a-z0-9-]+):", (REPOSITORY / "Makefile").read_text(), re.MULTILINE))
    named = set(re.findall(r"(?:`|^|\()make ([a-z0-9-]+)", (REPOSITORY / page).read_text(), re.MULTILINE))
    assert named <= targets


def map_rows() -> list[str]:
    """Return the second column of the code map in docs/architecture.md."""
    text = (REPOSITORY / "docs" / "architecture.md").read_text()
    table = text.partition("| To change or understand | Look in |\n")[2].partition("\n\n")[0]
    return [row.split(" | ")[1] for row in table.splitlines()[1:]]


def test_paths_in_the_code_map_exist() -> None:
    """A row's first path is relative to the root or src. Later paths may also be relative to an earlier one."""
    missing = []
    for row in map_rows():
        folders = [REPOSITORY, REPOSITORY / "src"]
        for name in re.findall(r"`([\w.]+[/.][\w./-]*)`", row):
            found = next((folder / name for folder in folders if (folder / name).exists()), None)
            if found is None:
                missing.append(name)
            elif found.is_relative_to(REPOSITORY / "src"):
                package = found.relative_to(REPOSITORY / "src").parts[0]
                folders += [found.parent, REPOSITORY / "src" / package]
    assert missing == []


@pytest.mark.parametrize("package", PACKAGES)
def test_code_map_lists_every_package(package: str) -> None:
    rows = "".join(map_rows())
    folders = sorted(path.parent.name for path in (REPOSITORY / "src" / package).glob("*/__init__.py"))
    assert [name for name in folders if f"`{package}/{name}" not in rows] == []
