"""Checks that every requirement in tests/acceptance_rows.txt has a test, and that no test names an unknown one.

The tests are parsed, not run: the marker `acceptance` on a test, a class or a module names its requirements.
"""

from __future__ import annotations

import argparse
import ast
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
ROWS = ROOT / "tests" / "acceptance_rows.txt"
MARKER = "acceptance"


@dataclass(frozen=True, slots=True)
class Section:
    """A group of requirements: its title, and the text of each requirement by ID."""

    title: str
    rows: dict[str, str]


@dataclass(frozen=True, slots=True, order=True)
class CoveringTest:
    """A test that covers a requirement. `file` is relative to the repository root."""

    file: str
    line: int
    test: str


def read_rows(text: str) -> list[Section]:
    """Parse the requirements file into sections.

    Raises:
        ValueError: A line is not a heading, a comment or a requirement of its section, or an ID is repeated.
    """
    sections: list[Section] = []
    seen: set[str] = set()
    prefix = ""
    for number, line in enumerate(text.splitlines(), start=1):
        if not line.strip() or line.startswith("#"):
            continue
        if line.startswith("["):
            prefix, _, title = line[1:].partition("] ")
            sections.append(Section(title, {}))
            continue
        row, _, requirement = line.partition(" ")
        if not sections or not row.removeprefix(prefix).isdecimal() or not requirement or row in seen:
            raise ValueError(f"line {number} is not a new requirement of its section: {line!r}")
        seen.add(row)
        sections[-1].rows[row] = requirement
    return sections


def find_coverage(directory: Path, root: Path) -> dict[str, list[CoveringTest]]:
    """Return the tests below a directory, sorted and grouped by requirement ID."""
    found: dict[str, list[CoveringTest]] = {}
    for path in sorted(directory.rglob("test_*.py")):
        file = path.relative_to(root).as_posix()
        for row, test in _tests_in(ast.parse(path.read_text(), file), file):
            found.setdefault(row, []).append(test)
    return {row: sorted(set(coverage)) for row, coverage in found.items()}


def problems(sections: Sequence[Section], coverage: Mapping[str, Sequence[CoveringTest]]) -> list[str]:
    """Describe each requirement without a test and each test that names an unknown requirement."""
    rows = [row for section in sections for row in section.rows]
    missing = [f"{row}: no test has @pytest.mark.{MARKER}({row!r})" for row in rows if row not in coverage]
    unknown = [
        f"{test.file}:{test.line}: {test.test} names {row}, which tests/{ROWS.name} does not have"
        for row in sorted(set(coverage) - set(rows))
        for test in coverage[row]
    ]
    return missing + unknown


def _tests_in(module: ast.Module, file: str) -> Iterator[tuple[str, CoveringTest]]:
    whole = [row for statement in module.body for row in _rows_of_module_mark(statement)]
    yield from _walk(module.body, file, whole, "")


def _walk(
    body: Sequence[ast.stmt], file: str, above: list[str], prefix: str
) -> Iterator[tuple[str, CoveringTest]]:
    for node in body:
        if isinstance(node, ast.ClassDef):
            yield from _walk(node.body, file, above + _rows_of(node.decorator_list), f"{node.name}.")
        elif isinstance(node, ast.FunctionDef) and node.name.startswith("test_"):
            for row in above + _rows_of(node.decorator_list):
                yield row, CoveringTest(file, node.lineno, prefix + node.name)


def _rows_of_module_mark(statement: ast.stmt) -> list[str]:
    if not isinstance(statement, ast.Assign):
        return []
    if not any(isinstance(target, ast.Name) and target.id == "pytestmark" for target in statement.targets):
        return []
    marks = statement.value.elts if isinstance(statement.value, ast.List | ast.Tuple) else [statement.value]
    return _rows_of(marks)


def _rows_of(decorators: Sequence[ast.expr]) -> list[str]:
    """Return the IDs in decorators such as `pytest.mark.acceptance("CG1", ...)`."""
    rows = []
    for decorator in decorators:
        if not (isinstance(decorator, ast.Call) and isinstance(decorator.func, ast.Attribute)):
            continue
        if decorator.func.attr != MARKER:
            continue
        rows += [
            argument.value
            for argument in decorator.args
            if isinstance(argument, ast.Constant) and isinstance(argument.value, str)
        ]
    return rows


def main(arguments: Sequence[str] | None = None) -> int:
    """Check the coverage, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0] if __doc__ else None)
    parser.add_argument("--check", action="store_true", help="check the coverage (the default)")
    parser.parse_args(arguments)
    sections = read_rows(ROWS.read_text())
    coverage = find_coverage(ROOT / "tests", ROOT)
    found = problems(sections, coverage)
    for problem in found:
        print(problem, file=sys.stderr)
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
