"""`make mutants` reports exactly the conditions whose absence no test notices."""

import subprocess
import sys
from pathlib import Path

import pytest
from hack.mutants.conditions import instrument
from hack.mutants.rules import RELATED_TESTS, RULES, source_files
from tests.support.paths import REPOSITORY

RULE = """
import os

def decide(readable, retained, drained, supported=True):
    if not supported:
        return "unsupported"
    if not readable or retained:
        return "hold"
    if drained is None:
        return "unknown"
    return "destroy" if drained else "wait"

def crash_unless(is_safe):
    if is_safe:
        return
    os._exit(1)
"""
TESTS = """
from rule import crash_unless, decide

def test_unreadable():
    assert decide(False, False, True) == "hold"

def test_retained_asserts_too_little():
    assert decide(True, True, True)

def test_drained():
    assert decide(True, False, True) == "destroy"

def test_unknown():
    assert decide(True, False, None) == "unknown"

def test_crash():
    crash_unless(True)
"""
STAGE = """
import pathlib, sys
from hack.mutants.__main__ import run_stage
sys.exit(run_stage([pathlib.Path("rule.py")], ["test_rule.py"], workers=2))
"""


def run_mutants(folder: Path, tests: str) -> subprocess.CompletedProcess:
    (folder / "rule.py").write_text(RULE)
    (folder / "test_rule.py").write_text(tests)
    environment = {"PYTHONPATH": str(REPOSITORY), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    environment["PYTEST_PLUGINS"] = "pytest_timeout"
    command = [sys.executable, "-c", STAGE]
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)


def test_untested_and_weakly_tested_conditions_survive(tmp_path):
    result = run_mutants(tmp_path, TESTS)

    assert sorted(line for line in result.stdout.splitlines() if line.startswith("Survived")) == [
        "Survived: rule.py:5: `not supported` is always False (reached by 0)",
        "Survived: rule.py:7: `retained` is always False (reached by 1)",
    ]
    assert "2 of 6 mutants survive these 5 tests." in result.stdout
    assert result.returncode == 1


def test_a_test_that_fails_without_a_mutant_stops_the_run(tmp_path):
    result = run_mutants(tmp_path, TESTS + "\ndef test_broken():\n    assert False\n")

    assert "test_rule.py::test_broken" in result.stdout
    assert "Survived" not in result.stdout
    assert result.returncode == 2


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("if a and b: pass", [("a", True), ("b", True), ("a and b", False)]),
        ("if a or b: pass", [("a", False), ("b", False)]),
        ("[x for x in y if a]", [("a", True)]),
        ("def f() -> bool: return a and b", [("a", True), ("b", True)]),
        ("def f() -> str: return a or 'default'", []),
        ("if TYPE_CHECKING: pass", []),
    ],
)
def test_each_condition_is_replaced_by_the_value_that_disables_it(source, expected):
    _, mutants = instrument(source, "rule.py", 0)

    assert [(mutant.condition, mutant.replacement) for mutant in mutants] == expected


def test_the_rules_name_existing_files():
    paths = [*RELATED_TESTS, *(path for rule in RULES for path in source_files(rule))]

    assert [path for path in paths if not (REPOSITORY / path).exists()] == []
