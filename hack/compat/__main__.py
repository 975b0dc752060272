"""Compares the checkout with the public interfaces of every release in `released/`.

`python -m hack.compat` lists each break and exits with status 1 if there is one. At a release, run
`python -m hack.compat --record VERSION` and commit the new file. `removed.txt` lists the intended removals.
`python -m hack.compat.behaviour` checks what names and signatures cannot show.
"""

from __future__ import annotations

import argparse
import json
import sys
from fnmatch import fnmatchcase
from pathlib import Path

from hack.compat import interfaces, python_api

FOLDER = Path(__file__).resolve().parent


def write_record(version: str) -> None:
    """Write the public interfaces of the checkout to `released/VERSION.json`, one entry per line."""
    api = python_api.record()
    entries = ",\n".join(f"  {json.dumps(name)}: {json.dumps(value)}" for name, value in api.items())
    others = json.dumps(interfaces.record(), indent=2)
    text = f'{{"python": {{\n{entries}\n}},\n"interfaces": {others}}}\n'
    (FOLDER / "released" / f"{version}.json").write_text(text, encoding="utf-8")


def find_breaks() -> list[str]:
    """Describe everything that a release offered and the checkout does not, except the intended removals."""
    lines = (FOLDER / "removed.txt").read_text(encoding="utf-8").splitlines()
    removed = [line for line in lines if line and not line.startswith("#")]
    current = set(interfaces.record())
    found = []
    for path in sorted((FOLDER / "released").glob("*.json")):
        release = json.loads(path.read_text(encoding="utf-8"))
        api = {
            name: parameters
            for name, parameters in release["python"].items()
            if not any(fnmatchcase(name, pattern) for pattern in removed)
        }
        problems = [*python_api.breaks(api)]
        problems += [f"{entry}: is missing" for entry in release["interfaces"] if entry not in current]
        found += [f"{path.stem}: {problem}" for problem in problems]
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
