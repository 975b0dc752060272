"""Disables each condition of the safety rules in turn, and reports those whose absence no test notices.

A first run without a mutant records which tests reach which condition. Each mutant then runs only those tests, the
quickest first, until one fails. The same is repeated with the sequences of the search.
"""

from __future__ import annotations

import argparse
import itertools
import multiprocessing
import os
import sys
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

import pytest

from hack.mutants.rules import RELATED_TESTS, RULES, source_files
from hack.mutants.switches import Switches
from hack.mutants.trials import Trial, run_trials
from hack.soak import SEQUENCES

#: The forked processes would share the files into which pytest captures the output by default.
_PYTEST_OPTIONS = ("--quiet", "--capture=sys", "--tb=short", "--timeout=120")


class Mutation:
    """A pytest plugin that replaces the run of the collected tests with one run for each mutant."""

    def __init__(self, switches: Switches, workers: int, sequences: int | None) -> None:
        self.survivors = 0
        self._switches = switches
        self._workers = workers
        self._sequences = sequences

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool | None:
        """Run the tests with each mutant, and print the survivors."""
        if session.testsfailed or not session.items:
            return None
        tests = session.items if self._sequences is None else _lowest_seeds(session.items, self._sequences)
        mutants = self._switches.mutants
        related = self._find_related(tests)
        trials = [Trial(number, related[number]) for number in range(len(mutants))]
        for trial, outcomes in run_trials(trials, self._switches, self._workers):
            if all(outcome.passed for outcome in outcomes):
                self.survivors += 1
                print(f"Survived: {mutants[trial.mutant]} (reached by {len(outcomes)})", flush=True)
        print(f"{self.survivors} of {len(mutants)} mutants survive these {len(tests)} tests.", flush=True)
        return True

    def _find_related(self, tests: Sequence[pytest.Item]) -> dict[int, list[pytest.Item]]:
        """Run the tests without a mutant. Return the tests that reach each mutant, the quickest first."""
        files = [list(group) for _, group in itertools.groupby(tests, key=lambda test: test.path)]
        trials = [Trial(None, [*itertools.chain(*files[n :: self._workers])]) for n in range(self._workers)]
        outcomes = [one for _, part in run_trials(trials, self._switches, self._workers) for one in part]
        if failed := [outcome.test for outcome in outcomes if not outcome.passed]:
            pytest.exit("\n".join(["These tests fail without a mutant. Fix them first:", *failed]))
        by_id = {test.nodeid: test for test in tests}
        related: dict[int, list[pytest.Item]] = defaultdict(list)
        for outcome in sorted(outcomes, key=lambda outcome: outcome.seconds):
            for number in outcome.reached:
                related[number].append(by_id[outcome.test])
        return related


def _lowest_seeds(sequences: Sequence[pytest.Item], count: int) -> list[pytest.Item]:
    """Return the sequences with the lowest seeds, so that each simulation and starting point takes part."""
    chosen = set(sorted(sequences, key=lambda item: item.callspec.params["seed"])[:count])
    return [item for item in sequences if item in chosen]


def run_stage(
    files: Sequence[Path], selection: Sequence[str], workers: int, sequences: int | None = None
) -> int:
    """Try the mutants of the files with the selected tests, or with that many of the selected sequences.

    Return 1 if a mutant survives, and 2 if the tests cannot run or fail without a mutant.
    """

    def run() -> None:
        os.environ["CAPTF_CHAOS_SHRINK"] = "0"
        if sequences is not None:
            os.environ["CAPTF_CHAOS_EXAMPLES"] = str(sequences)
        switches = Switches(files)
        switches.install()
        mutation = Mutation(switches, workers, sequences)
        if pytest.main([*_PYTEST_OPTIONS, *selection], plugins=[mutation]) != pytest.ExitCode.OK:
            sys.exit(2)
        sys.exit(1 if mutation.survivors else 0)

    # pytest can run only once in a process.
    process = multiprocessing.get_context("fork").Process(target=run)
    process.start()
    process.join()
    return process.exitcode


def main() -> int:
    """Print the survivors of both stages. Only a survivor of the tests is a failure."""
    parser = argparse.ArgumentParser(prog="make mutants", description=__doc__)
    parser.add_argument("--rule", action="append", choices=RULES, help="the default is every rule")
    parser.add_argument(
        "--sequences", type=int, default=200, help="0 skips the search (default: %(default)s)"
    )
    parser.add_argument("--workers", type=int, default=os.cpu_count(), help="the default is one per core")
    parser.add_argument("tests", nargs="*", help="files and folders that replace the related tests")
    arguments = parser.parse_args()
    if arguments.sequences < 0 or arguments.workers <= 0:
        parser.error("--sequences must be at least 0, and --workers at least 1")
    files = [path for rule in arguments.rule or RULES for path in source_files(rule)]
    print("Trying each mutant with the tests.", flush=True)
    selection = [
        "--rotate-kinds",
        "-m",
        "not real_apiserver and not sequence",
        *(arguments.tests or RELATED_TESTS),
    ]
    status = run_stage(files, selection, arguments.workers)
    if arguments.sequences and status in (0, 1):
        print("Trying each mutant with the search.", flush=True)
        if run_stage(files, SEQUENCES, arguments.workers, arguments.sequences) not in (0, 1):
            return 2
    return status


if __name__ == "__main__":
    sys.exit(main())
