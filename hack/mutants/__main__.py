"""Disables each condition of the safety rules in turn, and reports those whose absence no test notices.

A first run without a mutant records which tests reach which condition. Each mutant then runs only those tests until
one fails. The same is repeated with the sequences of the search, for the mutants that are not listed as harmless.
"""

from __future__ import annotations

import argparse
import itertools
import multiprocessing
import os
import re
import sys
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

import pytest

from hack.mutants.conditions import Mutant
from hack.mutants.harmless import is_harmless, read_harmless
from hack.mutants.rules import RULES
from hack.mutants.switches import Switches
from hack.mutants.trials import Outcome, Trial, run_trials
from hack.soak import SEQUENCES

#: The forked processes would share the files into which pytest captures the output by default.
_PYTEST_OPTIONS = ("--quiet", "--capture=sys", "--tb=no", "--timeout=120")


@dataclass(frozen=True)
class Stage:
    """The mutants and the tests of one run of pytest.

    Attributes:
        selection: pytest's arguments that select the tests.
        attempts: the highest number of tests that one mutant runs, or None.
    """

    files: Sequence[Path]
    selection: Sequence[str]
    workers: int
    is_wanted: Callable[[Mutant], object] = lambda mutant: True
    attempts: int | None = None


class Mutation:
    """A pytest plugin that replaces the run of the collected tests with one run for each mutant."""

    def __init__(self, stage: Stage, switches: Switches) -> None:
        self.survivors = 0
        self.has_failed_tests = False
        self._stage = stage
        self._switches = switches

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool | None:
        """Run the tests with each mutant, and print the survivors."""
        if session.testsfailed or not session.items:
            return None
        stage = self._stage
        tests = session.items
        mutants = self._switches.mutants
        related = self._find_related(tests)
        trials = [
            Trial(number, related[number][: stage.attempts])
            for number, mutant in enumerate(mutants)
            if stage.is_wanted(mutant)
        ]
        for trial, outcomes in run_trials(trials, self._switches, stage.workers):
            mutant = mutants[trial.mutant]
            if failed := next((outcome for outcome in outcomes if not outcome.passed), None):
                if session.config.option.verbose >= 0:
                    how = f"attempt {len(outcomes)}, {failed.error or 'failure'} in {failed.test}"
                    print(f"Noticed: {mutant} ({how})", flush=True)
                continue
            self.survivors += 1
            reached = len(related[trial.mutant])
            tried = f", tried with {len(outcomes)}" if len(outcomes) < reached else ""
            print(f"Survived: {mutant} (reached by {reached}{tried})", flush=True)
        print(f"{self.survivors} of {len(trials)} mutants survive these {len(tests)} tests.", flush=True)
        return True

    def _find_related(self, tests: Sequence[pytest.Item]) -> dict[int, list[pytest.Item]]:
        """Run the tests without a mutant. Return the passing tests that reach each mutant, in the order to try."""
        workers = self._stage.workers
        files = [list(group) for _, group in itertools.groupby(tests, key=lambda test: test.path)]
        trials = [Trial(None, [*itertools.chain(*files[n::workers])]) for n in range(workers)]
        by_id = {test.nodeid: test for test in tests}
        reaching: dict[int, list[Outcome]] = defaultdict(list)
        for _, outcomes in run_trials(trials, self._switches, workers):
            for outcome in outcomes:
                if not outcome.passed:
                    self.has_failed_tests = True
                    print(f"Left out, because it fails without a mutant: {outcome.test}", flush=True)
                    continue
                for number in outcome.reached:
                    reaching[number].append(outcome)
        related = {number: [by_id[one.test] for one in _in_turn(found)] for number, found in reaching.items()}
        return defaultdict(list, related)


def _in_turn(outcomes: Sequence[Outcome]) -> list[Outcome]:
    """Return the quickest test of each test function, then the second of each, and so on.

    The tests of one function have the same checks, so they often miss the same mutants.
    """
    functions: dict[str, list[Outcome]] = defaultdict(list)
    for outcome in sorted(outcomes, key=lambda outcome: outcome.seconds):
        functions[outcome.test.partition("[")[0]].append(outcome)
    return [one for turn in itertools.zip_longest(*functions.values()) for one in turn if one]


def run_stage(stage: Stage, *options: str) -> int:
    """Try the mutants. Return 1 if one survives, and 2 if the tests cannot run or one fails without a mutant."""

    def run() -> None:
        os.environ["CAPTF_CHAOS_SHRINK"] = "0"
        os.environ["CI"] = "1"  # The search then has the sequences that CI replays.
        switches = Switches(stage.files)
        switches.install()
        mutation = Mutation(stage, switches)
        status = pytest.main([*_PYTEST_OPTIONS, *options, *stage.selection], plugins=[mutation])
        if status != pytest.ExitCode.OK or mutation.has_failed_tests:
            sys.exit(2)
        sys.exit(1 if mutation.survivors else 0)

    # pytest can run only once in a process.
    process = multiprocessing.get_context("fork").Process(target=run)
    process.start()
    process.join()
    return process.exitcode


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="make mutants", description=__doc__)
    parser.add_argument("--rule", action="append", choices=RULES, help="the default is every rule")
    parser.add_argument(
        "--only", type=re.compile, default="", help="a regex for the mutants, as they are printed"
    )
    parser.add_argument("--stage", choices=("tests", "search"), help="the default is both")
    parser.add_argument(
        "--attempts", type=int, default=200, help="the most sequences for one mutant (default: %(default)s)"
    )
    parser.add_argument("--search", default="", help="selects the sequences, like pytest's -k")
    parser.add_argument("--workers", type=int, default=os.cpu_count(), help="the default is one per core")
    parser.add_argument("--verbose", action="store_true", help="also print the test that notices a mutant")
    arguments = parser.parse_args()
    for name in ("attempts", "workers"):
        if getattr(arguments, name) is not None and getattr(arguments, name) < 1:
            parser.error(f"--{name} must be at least 1")
    return arguments


def main() -> int:
    """Print the survivors of both stages. Only a survivor of the tests is a failure."""
    arguments = _parse_arguments()
    rules = [RULES[name] for name in dict.fromkeys(arguments.rule or RULES)]
    files = [path for rule in rules for path in rule.source_paths]
    options = ["--verbose"] if arguments.verbose else []
    harmless = read_harmless()

    def is_selected(mutant: Mutant) -> object:
        return arguments.only.search(str(mutant))

    def can_lose_something(mutant: Mutant) -> object:
        return is_selected(mutant) and not is_harmless(mutant, harmless)

    status = 0
    if arguments.stage != "search":
        print("Trying each mutant with the tests.", flush=True)
        tests = ["-m", "not real_apiserver", *(str(path) for rule in rules for path in rule.test_paths)]
        status = run_stage(Stage(files, tests, arguments.workers, is_selected), *options)
    if arguments.stage != "tests":
        print("Trying each mutant that can lose something with the search.", flush=True)
        search = [*SEQUENCES, "-k", arguments.search]
        if run_stage(
            Stage(files, search, arguments.workers, can_lose_something, arguments.attempts), *options
        ) not in (0, 1):
            return 2
    return status


if __name__ == "__main__":
    sys.exit(main())
