"""`make soak` gives the randomized tests fresh seeds, and prints a command that replays each failure."""

import subprocess
from pathlib import Path

import pytest
from hack import soak
from tests.chaos.known_issues import KnownIssue

ROOT = Path(__file__).parents[3]
CONFTEST = """
from tests.support.seeds import Seeds

def pytest_configure(config):
    config.pluginmanager.register(Seeds(config))
"""
TESTS = """
import os
import pytest
from hypothesis import given, strategies

def record(value):
    with open("values", "a") as file:
        print(value, file=file)

@pytest.mark.parametrize("seed", [int(os.environ.get("CAPTF_CHAOS_EXAMPLES", 0))])
@pytest.mark.parametrize("name", ["it's wrong", "right"])
def test_sequence(name, seed):
    if name != "right":
        record(seed)
        raise AssertionError

@given(strategies.integers())
def test_property(number):
    record(number)
    assert number < 1000

def test_without_chance():
    raise AssertionError
"""
EXCUSING_TESTS = """
import pytest
from tests.chaos.known_issues import KnownIssue

@pytest.mark.parametrize("seed", range(2))
def test_sequence(env, seed):
    for name in ("m1", "m2", "m2"):
        env.cloud.excuse(KnownIssue.MISSED_MEMBER, name)
    if seed % 2:
        env.cloud.waits_for_person |= {"one reason", "another reason"}
"""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    (tmp_path / "tests/chaos").mkdir(parents=True)
    (tmp_path / soak.LOGS).mkdir(parents=True)
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers =\n  sequence\n  randomized\n")
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "tests/chaos/test_random.py").write_text(TESTS)
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.setenv("CI", "1")
    monkeypatch.chdir(tmp_path)


def take_values():
    values = Path("values").read_text()
    Path("values").unlink()
    return values


@pytest.mark.long
@pytest.mark.parametrize(("selection", "tests"), [(soak.SEQUENCES, 2), (soak.OTHER_TESTS, 1)])
def test_each_round_has_new_values_which_its_command_replays(selection, tests, monkeypatch):
    monkeypatch.setenv("CAPTF_CHAOS_EXAMPLES", "40")
    result = soak.run_round(selection, [], seconds=600)
    values = take_values()
    assert result.tests == tests

    monkeypatch.delenv("CAPTF_CHAOS_EXAMPLES")
    (replay,) = result.replays
    assert subprocess.run(["sh", "-c", replay], check=False).returncode == 1
    assert take_values() == values

    monkeypatch.setenv("CAPTF_CHAOS_EXAMPLES", "40")
    soak.run_round(selection, [], seconds=600)
    assert take_values() != values


def test_search_fails_at_once_if_the_tests_cannot_be_collected():
    Path("tests/chaos/test_random.py").write_text("import missing_module")
    rounds = soak.search(minutes=10, workers=1, options=[])
    assert soak.summarize(rounds) == "Sequences: 0. Other randomized tests: 0. Failures: 1."


def test_search_ends_at_the_first_failure_on_request():
    (result,) = soak.search(minutes=10, workers=1, options=["-x"])
    assert (result.tests, len(result.replays)) == (1, 1)


def test_report_adds_up_the_excused_harms_of_each_known_issue():
    rounds = [
        soak.Round(soak.SEQUENCES, 50, [], {"rare": 0, "frequent": 2}, {"a lost VM": 3, "a new name": 1}, 1),
        soak.Round(soak.SEQUENCES, 10, ["pytest failed"], {"rare": 0, "frequent": 1}, {"a lost VM": 1}, 1),
    ]
    assert soak.report(rounds).splitlines()[-8:] == [
        "The search has ended. Sequences: 60. Other randomized tests: 0. Failures: 1.",
        "Sequences that ended waiting for a person: 5.",
        "      4  a lost VM",
        "      1  a new name",
        "Sequences with an excuse: 2.",
        "Excused harms for each known issue in docs/limits.md:",
        "      3  frequent",
        "      0  rare",
    ]


def test_round_counts_the_harms_that_its_sequences_excuse():
    Path("tests/chaos/conftest.py").write_text((ROOT / "tests/chaos/conftest.py").read_text())
    Path("tests/chaos/test_random.py").write_text(EXCUSING_TESTS)
    result = soak.run_round(soak.SEQUENCES, [], seconds=600)
    assert result.excused == dict.fromkeys(KnownIssue, 0) | {KnownIssue.MISSED_MEMBER: 4}
    assert result.with_excuse == 2
    assert result.waiting == {"another reason and one reason": 1}


def test_round_fails_if_its_process_exits_during_a_test():
    Path("tests/chaos/test_random.py").write_text(TESTS.replace("record(seed)", "os._exit(1)"))
    result = soak.run_round(soak.SEQUENCES, [], seconds=600)
    assert len(result.replays) == 1
