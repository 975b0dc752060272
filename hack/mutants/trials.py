"""Run collected tests in forked processes, each with one disabled condition or with none."""

from __future__ import annotations

import itertools
import json
import multiprocessing
import multiprocessing.connection
import os
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass
from typing import IO

import pytest

from hack.mutants.switches import Switches


@dataclass(frozen=True)
class Trial:
    """The tests for one process. With a mutant, the process stops at the first failure."""

    mutant: int | None
    tests: Sequence[pytest.Item]


@dataclass(frozen=True)
class Outcome:
    """The result of one test."""

    test: str
    passed: bool
    seconds: float
    #: The mutants that change the value of a condition in this test. The test cannot notice any other.
    reached: list[int]
    #: The type of the exception with which the test has failed, if it is known.
    error: str = ""


def run_trials(
    trials: Iterable[Trial], switches: Switches, workers: int
) -> Iterator[tuple[Trial, list[Outcome]]]:
    """Run the trials, at most `workers` at a time, and yield each with its outcomes when it ends.

    A test that ends its process, as a timeout may, counts as failed.
    """
    waiting = iter(trials)
    running = {}
    while True:
        for trial in itertools.islice(waiting, workers - len(running)):
            log = tempfile.TemporaryFile("w+", encoding="utf-8")  # noqa: SIM115
            process = multiprocessing.get_context("fork").Process(target=_run, args=(trial, switches, log))
            process.start()
            running[process.sentinel] = process, trial, log
        if not running:
            return
        # A program that a test has left running keeps the sentinel open, so the exit codes decide.
        multiprocessing.connection.wait(running, timeout=1)
        for sentinel, (process, trial, log) in list(running.items()):
            if process.exitcode is not None:
                del running[sentinel]
                with log:
                    yield trial, _read_outcomes(trial, log, process.exitcode)


def _read_outcomes(trial: Trial, log: IO[str], exit_code: int) -> list[Outcome]:
    log.seek(0)
    outcomes = [Outcome(**json.loads(line)) for line in log]
    if exit_code != 0:
        outcomes += [Outcome(test.nodeid, False, 0, []) for test in trial.tests[len(outcomes) :]]
    return outcomes


def _run(trial: Trial, switches: Switches, log: IO[str]) -> None:
    nowhere = os.open(os.devnull, os.O_WRONLY)
    os.dup2(nowhere, 1)
    os.dup2(nowhere, 2)
    switches.disabled = trial.mutant
    for test, following in itertools.zip_longest(trial.tests, trial.tests[1:]):
        # With this option, pytest ends the fixtures of the whole session after the first failure.
        test.config.option.maxfail = 0 if trial.mutant is None else 1
        failures = test.session.testsfailed
        start = time.monotonic()
        test.config.hook.pytest_runtest_protocol(item=test, nextitem=following)
        passed = test.session.testsfailed == failures
        # pytest stores the exception of a failed test there, for a debugger.
        error = "" if passed or not hasattr(sys, "last_value") else type(sys.last_value).__name__
        outcome = Outcome(test.nodeid, passed, time.monotonic() - start, switches.take_reached(), error)
        print(json.dumps(asdict(outcome)), file=log, flush=True)
        if test.session.shouldfail:
            return
