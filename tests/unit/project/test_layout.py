"""A test file can be changed or deleted by itself, because no other file imports it."""

from __future__ import annotations

import ast
import re

import pytest
from tests.support.paths import REPOSITORY

TEST_FILES = {
    ".".join(path.relative_to(REPOSITORY).with_suffix("").parts)
    for path in REPOSITORY.glob("tests/**/test_*.py")
}
_IMPORT = re.compile(r"^ *((?:from tests\S* import|import tests)(?: \([^)]*\)|.*))", re.MULTILINE)


def imported_test_files(source: str) -> set[str]:
    """Parse only the import statements, because parsing all tests would take seconds."""
    found: set[str] = set()
    for statement in ast.parse("\n".join(_IMPORT.findall(source))).body:
        if isinstance(statement, ast.ImportFrom):
            found |= {str(statement.module), *(f"{statement.module}.{one.name}" for one in statement.names)}
        elif isinstance(statement, ast.Import):
            found |= {one.name for one in statement.names}
    return found & TEST_FILES


@pytest.mark.parametrize(
    "statement",
    [
        "from tests.unit.project.test_layout import TEST_FILES",
        "from tests.unit.project import (\n    other,\n    test_layout as layout,\n)",
        "    import tests.unit.project.test_layout",
    ],
)
def test_each_form_of_import_is_found(statement: str) -> None:
    assert imported_test_files(statement) == {"tests.unit.project.test_layout"}


def test_no_file_imports_a_test_file() -> None:
    importers = {
        str(path.relative_to(REPOSITORY)): found
        for folder in ("tests", "hack")
        for path in REPOSITORY.glob(f"{folder}/**/*.py")
        if (found := imported_test_files(path.read_text(encoding="utf-8")))
    }
    assert not importers, "Move the shared code to a module beside the tests, or to tests/support."
