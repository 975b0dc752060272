"""`make mutants` reports exactly the conditions whose absence no test notices."""

import subprocess
import sys
from pathlib import Path

import pytest
from hack.mutants.conditions import Mutant, instrument
from hack.mutants.harmless import is_harmless, read_harmless
from hack.mutants.rules import RULES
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

def is_due(is_enabled, has_waited):
    "This function is pure."
    return is_enabled and has_waited
"""
TESTS = """
from rule import crash_unless, decide, is_due

def test_unreadable():
    assert decide(False, False, True) == "hold"

def test_retained_asserts_too_little():
    assert decide(True, True, True)

def test_drained():
    assert decide(True, False, True) == "destroy"

def test_unknown():
    assert decide(True, False, None) == "unknown"

def test_neither_operand_decides():
    assert not is_due(False, False)

def test_crash():
    crash_unless(True)
"""
CACHED_RULE = """
"All methods are pure."
from functools import cached_property

class Node:
    is_ready = True

    @cached_property
    def health(self):
        return "good" if self.is_ready else "bad"

    def describe(self):
        return self.health
"""
STAGE = """
import pathlib, sys
from hack.mutants.__main__ import Stage, run_stage
sys.exit(run_stage(Stage([pathlib.Path("rule.py")], ["test_rule.py"], workers=2)))
"""


def run_mutants(folder: Path, tests: str, rule: str = RULE) -> subprocess.CompletedProcess:
    (folder / "rule.py").write_text(rule)
    (folder / "test_rule.py").write_text(tests)
    environment = {"PYTHONPATH": str(REPOSITORY), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    environment["PYTEST_PLUGINS"] = "pytest_timeout"
    command = [sys.executable, "-c", STAGE]
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)


def test_untested_and_weakly_tested_conditions_survive(tmp_path):
    result = run_mutants(tmp_path, TESTS)

    assert sorted(line for line in result.stdout.splitlines() if line.startswith("Survived")) == [
        "Survived: rule.py:20: is_due: `has_waited` is always True (reached by 0)",
        "Survived: rule.py:20: is_due: `is_enabled` is always True (reached by 0)",
        "Survived: rule.py:5: decide: `not supported` is always False (reached by 0)",
        "Survived: rule.py:7: decide: `retained` is always False (reached by 1)",
    ]
    assert "4 of 8 mutants survive these 6 tests." in result.stdout
    assert result.returncode == 1


def test_a_test_that_fails_without_a_mutant_is_reported_and_notices_nothing(tmp_path):
    result = run_mutants(tmp_path, TESTS + "\ndef test_broken():\n    assert not decide(1, 1, 1)\n")

    assert "test_rule.py::test_broken" in result.stdout
    assert "4 of 8 mutants survive" in result.stdout
    assert result.returncode == 2


def test_condition_in_a_cached_property_is_reached_through_its_pure_caller(tmp_path):
    tests = "from rule import Node\ndef test_health():\n    assert Node().describe() == 'good'\n"

    assert "0 of 1 mutants survive" in run_mutants(tmp_path, tests, CACHED_RULE).stdout


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("if a and b: pass", [("a", True), ("b", True), ("a and b", False)]),
        ("if a or b: pass", [("a", False), ("b", False)]),
        ("[x for x in y if a]", [("a", True)]),
        ("x = a and b", [("a", True), ("b", True)]),
        ("x = a or (b and c)", [("b", True), ("c", True), ("a", False), ("b and c", False)]),
        ("if TYPE_CHECKING: pass", []),
    ],
)
def test_each_condition_is_replaced_by_the_value_that_disables_it(source, expected):
    _, mutants = instrument(source, "rule.py", 0)

    assert [(mutant.condition, mutant.replacement) for mutant in mutants] == expected


def test_the_rules_name_existing_files():
    paths = [path for rule in RULES.values() for path in (*rule.source_paths, *rule.test_paths)]

    assert [path for path in paths if not (REPOSITORY / path).exists()] == []


@pytest.mark.parametrize(
    ("function", "condition", "expected"),
    [
        ("describe", "new", True),
        ("decide", "is_due", True),
        ("decide", "is", False),
        ("decide", "is_late", True),
        ("decide", "is_early", False),
        ("new", "is_due", False),
    ],
)
def test_mutant_is_harmless_only_if_it_or_its_function_is_listed(function, condition, expected):
    listed = ["is_due", "is_late is always False", "is_early is always True"]
    harmless = {"rule.py": {"describe": "all", "decide": listed}}

    assert is_harmless(Mutant("src/rule.py", 1, function, condition, False), harmless) == expected


def test_harmless_mutants_belong_to_the_rules():
    assert read_harmless().keys() <= {path.name for rule in RULES.values() for path in rule.source_paths}
