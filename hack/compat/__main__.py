"""Compares the checkout with the public interfaces of every release in `released/`.

`python -m hack.compat` lists each break and exits with status 1 if there is one. At a release, run
`python -m hack.compat --record VERSION` and commit the new file. `removed.txt` lists the intended removals.
`python -m hack.compat.behaviour` checks what names and signatures cannot show.
"""

from __future__ import annotations

import argparse
import sys
from fnmatch import fnmatchcase
from itertools import takewhile
from pathlib import Path

from hack.compat import interfaces, python_api, records
from hack.compat.releases import RELEASES

FOLDER = Path(__file__).resolve().parent


def write_record(version: str) -> None:
    """Record the public interfaces that the checkout adds to the releases before `version`."""
    earlier = map(records.read, takewhile(lambda one: one != version, RELEASES))
    records.write(version, records.Record(python_api.record(), interfaces.record()).without(earlier))


def find_breaks() -> list[str]:
    """Describe everything that a release offered and the checkout does not, except the intended removals."""
    lines = (FOLDER / "removed.txt").read_text(encoding="utf-8").splitlines()
    removed = [line for line in lines if line and not line.startswith("#")]
    current = set(interfaces.record())
    found = []
    for version in RELEASES:
        release = records.read(version)
        api = {
            name: parameters
            for name, parameters in release.python.items()
            if not any(fnmatchcase(name, pattern) for pattern in removed)
        }
        problems = [*python_api.breaks(api)]
        problems += [f"{entry}: is missing" for entry in release.interfaces if entry not in current]
        found += [f"{version}: {problem}" for problem in problems]
    return found


def main() -> int:
    """Record or check the interfaces, and return the exit status."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--record", metavar="VERSION", help="record the checkout as this release")
    if version := parser.parse_args().record:
        write_record(version)
        return 0
    found = find_breaks()
    for problem in found:
        print(problem, file=sys.stderr)
    if found:
        print("Restore each item above, or keep its old name as a deprecated alias.", file=sys.stderr)
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
