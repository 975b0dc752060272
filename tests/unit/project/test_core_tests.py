"""Tests what a plain `make test` runs."""

from __future__ import annotations

import subprocess
import sys

import pytest
from hack import acceptance
from tests.support.core_tests import CORE_PATHS
from tests.support.paths import REPOSITORY

TESTS = {
    "tests/unit/test_a.py": """
def test_core(): ...
@pytest.mark.long
def test_long(): ...
@pytest.mark.long
@pytest.mark.acceptance("CG1")
def test_requirement(): ...
""",
    "tests/integration/cli/test_b.py": "def test_other(): ...",
}
CONFTEST = """
from tests.support.core_tests import CoreTests, has_selection

def pytest_configure(config):
    if not has_selection(config):
        config.pluginmanager.register(CoreTests())
"""


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ([], {"core", "requirement"}),
        (["-x", "--maxfail", "2"], {"core", "requirement"}),
        (["tests/unit"], {"core", "long", "requirement"}),
        (["-k", "other"], {"other"}),
        (["-m", "long"], {"long", "requirement"}),
    ],
)
def test_only_a_path_or_a_selection_changes_what_runs(tmp_path, monkeypatch, arguments, expected):
    for name, source in TESTS.items():
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(f"import pytest\n{source}")
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "pytest.ini").write_text("[pytest]\ntestpaths = tests\nmarkers =\n long\n acceptance\n")
    monkeypatch.setenv("PYTHONPATH", str(REPOSITORY))
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    command = [sys.executable, "-m", "pytest", "--quiet", "--collect-only", *arguments]
    lines = subprocess.check_output(command, cwd=tmp_path, text=True).splitlines()
    assert {line.partition("::test_")[2] for line in lines if "::" in line} == expected
    assert any("make test-all" in line for line in lines) == ("core" in expected and "long" not in expected)


def test_core_paths_exist():
    assert [path for path in CORE_PATHS if not (REPOSITORY / path).exists()] == []


def test_core_tests_cover_every_deletion_requirement():
    folder = "tests/integration/deletion/"
    assert folder in CORE_PATHS
    coverage = acceptance.find_coverage(REPOSITORY / folder, REPOSITORY)
    assert acceptance.problems(acceptance.read_rows(acceptance.ROWS.read_text()), coverage) == []
