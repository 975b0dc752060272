"""Searches for faults: runs the randomized tests with fresh seeds on all cores, for a given time.

Each core runs one pytest process after another. Such a round has one seed, which replays each of its tests. Most
rounds run the sequences of the simulations in `tests/chaos`. The others run the remaining randomized tests.

The search ends with the number of sequences, of failures, of the sequences that ended waiting for a person or needed
an excuse, and of the harms that each known issue has excused.
"""

from __future__ import annotations

import argparse
import itertools
import os
import re
import secrets
import shlex
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import pytest

SEED_VARIABLE = "CAPTF_CHAOS_SEED"
LOGS = Path("build/soak")
SEQUENCES = ("-m", "sequence", "tests/chaos")
OTHER_TESTS = ("-m", "randomized")
#: The selections of the rounds, which repeat in this order.
ROUNDS = (SEQUENCES, OTHER_TESTS, *[SEQUENCES] * 48)
#: These variables decide which tests exist and how long they run, so a replay needs them too.
_SIZE_VARIABLES = ("CI", "CAPTF_CHAOS_EXAMPLES", "CAPTF_CHAOS_STEPS", "CAPTF_INTERLEAVINGS")
#: A line of `pytest --verbose`.
_OUTCOME = re.compile(r"^(\S+\.py::.+) (PASSED|FAILED|ERROR)$", re.MULTILINE)
#: The lines that `tests/chaos/conftest.py` adds to pytest's summary.
_EXCUSED = re.compile(r"^Harms excused by (\S+): (\d+)$", re.MULTILINE)
_WITH_EXCUSE = re.compile(r"^Sequences with an excuse: (\d+)$", re.MULTILINE)
_WAITING = re.compile(r"^Sequences that waited for a person because of (.+): (\d+)$", re.MULTILINE)
#: The last line of pytest. A process that `os._exit(1)` has ended lacks it, and reports no failed test.
_TOTALS = re.compile(r"^=+ .+ in \d.* =+$", re.MULTILINE)
_COMPLETED = (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED, pytest.ExitCode.NO_TESTS_COLLECTED)


@dataclass(frozen=True)
class Round:
    """The result of one pytest process."""

    selection: tuple[str, ...]
    tests: int
    #: For each failure, the command that replays it.
    replays: list[str]
    #: The number of excused harms, by the anchor of a known issue in docs/limits.md.
    excused: dict[str, int]
    #: The number of sequences that needed a person after their faults had ended, by their causes.
    waiting: dict[str, int]
    #: The number of sequences with at least one excused harm.
    with_excuse: int


def fresh_seed() -> int:
    """Return a random seed that is also valid as PYTHONHASHSEED."""
    return secrets.randbelow(2**32)


def run_round(selection: tuple[str, ...], options: Sequence[str], seconds: float) -> Round:
    """Run the selected tests with a fresh seed. No test starts after `seconds`. A failed round keeps its log."""
    seed = fresh_seed()
    # The order of a set must be the same in the replay.
    variables = {SEED_VARIABLE: str(seed), "PYTHONHASHSEED": str(seed)}
    variables |= {name: os.environ[name] for name in _SIZE_VARIABLES if name in os.environ}
    command = [os.path.relpath(sys.executable), "-m", "pytest"]
    output_format = ["--verbose", "--color=no", "--override-ini=console_output_style=classic"]
    log = LOGS / f"{seed}.log"
    with log.open("wb") as output:
        process = subprocess.run(
            [*command, *selection, *options, *output_format, f"--session-timeout={seconds}"],
            executable=sys.executable,
            # Reducing a failed example takes minutes, so it is left to the replay.
            env={**os.environ, **variables, "CAPTF_CHAOS_SHRINK": "0"},
            stdout=output,
            stderr=subprocess.STDOUT,
            check=False,
        )
    text = log.read_text(encoding="utf-8", errors="replace")
    outcomes = dict(_OUTCOME.findall(text))
    failures = [[test] for test, outcome in outcomes.items() if outcome != "PASSED"]
    if process.returncode not in _COMPLETED or not _TOTALS.search(text):
        failures.append([*selection, *options])
    if failures:
        print(f"A round failed. Its output is in {log}.", flush=True)
    else:
        log.unlink()
    assignments = [f"{name}={value}" for name, value in variables.items()]
    replays = [shlex.join([*assignments, *command, *arguments]) for arguments in failures]
    excused = {issue: int(count) for issue, count in _EXCUSED.findall(text)}
    waiting = {causes: int(count) for causes, count in _WAITING.findall(text)}
    with_excuse = sum(map(int, _WITH_EXCUSE.findall(text)))
    return Round(selection, len(outcomes), replays, excused, waiting, with_excuse)


def search(minutes: float, workers: int, options: Sequence[str]) -> list[Round]:
    """Run rounds until the time is over, the user presses Ctrl-C, or pytest cannot run any test.

    With pytest's option `-x`, no round starts after a failure.
    """
    deadline = time.monotonic() + 60 * minutes
    selections = itertools.cycle(ROUNDS)
    stop = threading.Event()
    interrupted = threading.Event()
    rounds: list[Round] = []

    def work() -> None:
        while not stop.is_set() and (seconds := deadline - time.monotonic()) > 0:
            result = run_round(next(selections), options, seconds)
            if interrupted.is_set():
                return
            rounds.append(result)
            print(summarize(rounds), flush=True)
            if result.replays and (not result.tests or {"-x", "--exitfirst"} & {*options}):
                stop.set()

    LOGS.mkdir(parents=True, exist_ok=True)
    with ThreadPoolExecutor(workers) as pool:
        try:
            for future in [pool.submit(work) for _ in range(workers)]:
                future.result()
        except KeyboardInterrupt:
            interrupted.set()
            stop.set()
    return rounds


def summarize(rounds: Sequence[Round]) -> str:
    """Return the totals as one line."""
    sequences = sum(result.tests for result in rounds if result.selection == SEQUENCES)
    others = sum(result.tests for result in rounds if result.selection == OTHER_TESTS)
    failures = sum(len(result.replays) for result in rounds)
    return f"Sequences: {sequences}. Other randomized tests: {others}. Failures: {failures}."


def report(rounds: Sequence[Round]) -> str:
    """Return the commands that replay the failures, followed by the totals and the excused harms."""
    lines = []
    if replays := [replay for result in rounds for replay in result.replays]:
        lines += ["To replay a failure, run its command:", *(f"  {replay}" for replay in replays)]
    lines.append(f"The search has ended. {summarize(rounds)}")
    waiting: Counter[str] = Counter()
    excused: Counter[str] = Counter()
    for result in rounds:
        waiting.update(result.waiting)
        excused.update(result.excused)
    lines.append(f"Sequences that ended waiting for a person: {waiting.total()}.")
    lines += [f"{count:7}  {causes}" for causes, count in waiting.most_common()]
    lines.append(f"Sequences with an excuse: {sum(result.with_excuse for result in rounds)}.")
    if excused:
        lines.append("Excused harms for each known issue in docs/limits.md:")
        lines += [f"{count:7}  {issue}" for issue, count in excused.most_common()]
    return "\n".join(lines)


def main() -> int:
    """Search, and print the command that replays each failure. Return 1 if a test failed or none ran."""
    parser = argparse.ArgumentParser(
        prog="make soak", description=__doc__, epilog="Other options, such as -k, go to pytest."
    )
    parser.add_argument("--minutes", type=float, default=15, help="the duration (default: %(default)s)")
    parser.add_argument("--workers", type=int, default=os.cpu_count(), help="the default is one per core")
    arguments, options = parser.parse_known_args()
    if arguments.minutes <= 0 or arguments.workers <= 0:
        parser.error("--minutes and --workers must be greater than 0")
    rounds = search(arguments.minutes, arguments.workers, options)
    print(f"\n{report(rounds)}")
    has_failed = any(result.replays for result in rounds)
    return 1 if has_failed or not any(result.tests for result in rounds) else 0


if __name__ == "__main__":
    sys.exit(main())
