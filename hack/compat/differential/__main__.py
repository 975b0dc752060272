"""Check that the current source stores the same statuses as the releases, for operators that are the only writer.

`python -m hack.compat.differential` runs each source in its own process, against its own API server in this process.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from multiprocessing.managers import BaseManager
from pathlib import Path

import msgspec

from captf_runtime.testing.fake import FakeApiServer
from hack.compat.differential.programs import Outcome, difference, expectations, generate
from hack.compat.differential.server import Server
from hack.compat.releases import RELEASES, REPOSITORY, check_out

_CURRENT = "current"
_WITHOUT_OPERATOR = ("v0.1.0",)
#: This release took its own writes for another writer's. It cannot outvote the others, and the test must detect it.
_FAULTY = "v0.5.0"


def outcomes_of(versions: list[str], seeds: range) -> dict[str, dict[str, Outcome]]:
    """Run the programs on these releases or the current source. Return the outcomes by version and program."""
    with tempfile.TemporaryDirectory() as temporary, ExitStack() as stack:
        folders = [
            REPOSITORY if each == _CURRENT else check_out(each, Path(temporary, each), "src")
            for each in versions
        ]
        sources = [str(folder / "src") for folder in folders]
        servers = {
            source: Server(stack.enter_context(FakeApiServer(controllers=False))) for source in sources
        }
        address = str(Path(temporary, "socket"))
        BaseManager.register("server", servers.__getitem__)
        link = BaseManager(address, authkey=b"").get_server()
        stack.callback(link.listener.close)  # type: ignore[attr-defined]
        threading.Thread(target=link.serve_forever, daemon=True).start()

        def run(source: str) -> dict[str, Outcome]:
            worker = [sys.executable, "-m", "hack.compat.differential.worker", address, source]
            command = [*worker, str(seeds.start), str(seeds.stop)]
            environment = os.environ | {"PYTHONPATH": source}
            done = subprocess.run(command, cwd=REPOSITORY, env=environment, capture_output=True, check=False)
            if done.returncode:  # Otherwise the log has only the injected faults.
                sys.exit(f"The programs failed on {source}:\n{done.stderr.decode()[-5000:]}")
            return msgspec.json.decode(done.stdout, type=dict[str, Outcome])

        with ThreadPoolExecutor(len(sources)) as pool:
            return dict(zip(versions, pool.map(run, sources), strict=True))


def main() -> int:
    """Run the test, and return the exit status."""
    releases = [version for version in RELEASES if version not in _WITHOUT_OPERATOR]
    parser = argparse.ArgumentParser(prog="python -m hack.compat.differential", description=__doc__)
    parser.add_argument(
        "--programs", type=int, default=48, help="the number of programs (default: %(default)s)"
    )
    parser.add_argument("--seed", type=int, default=0, help="the seed of the first program")
    parser.add_argument(
        "--test", choices=releases[2:], help="test this release against the earlier ones instead"
    )
    options = parser.parse_args()
    if options.programs < 1:
        parser.error("--programs: must be at least 1")
    tested, seeds = options.test or _CURRENT, range(options.seed, options.seed + options.programs)
    earlier = releases[: releases.index(tested)] if options.test else releases
    outcomes = outcomes_of([*earlier, tested], seeds)
    compared = failures = detected = 0
    for program in map(generate, seeds):
        ran = {version: each[program.name] for version, each in outcomes.items() if program.name in each}
        sound = [ran[version] for version in earlier if version in ran and version != _FAULTY]
        faulty = [ran[_FAULTY]] if _FAULTY in earlier else []
        expected = [*expectations(sound, faulty)] if sound else []
        compared += len(expected)
        detected += any(difference(outcome, expected) for outcome in faulty)
        if found := difference(ran[tested], expected):
            failures += 1
            print(f"{program.name} ({program.model}): {found}")
            print(*(f"  {number}. {step}" for number, step in enumerate(program.steps, 1)), sep="\n")
    print(
        f"{tested} differs from the releases in {failures} of {len(seeds)} programs ({compared} values compared)."
    )
    if _FAULTY in earlier:
        print(f"{_FAULTY}, whose faults the test must detect, differs in {detected}.")
    is_blind = _FAULTY in earlier and not detected and len(seeds) >= parser.get_default("programs")
    return 1 if failures or is_blind or not compared else 0


if __name__ == "__main__":
    sys.exit(main())
