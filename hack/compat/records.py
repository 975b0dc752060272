"""Stores the public interfaces of the releases in `released/`.

The file of a release has only the entries that no earlier release has. A changed signature is a new entry, so every
released signature is checked.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

FOLDER = Path(__file__).resolve().with_name("released")


@dataclass(frozen=True)
class Record:
    """Results of `python_api.record` and `interfaces.record`."""

    python: dict[str, list[str] | None]
    interfaces: list[str]

    def without(self, earlier: Iterable[Record]) -> Record:
        """Return the entries that none of the earlier records has."""
        python = self.python
        interfaces = set(self.interfaces)
        for other in earlier:
            python = dict(entry for entry in python.items() if entry not in other.python.items())
            interfaces.difference_update(other.interfaces)
        return Record(python, sorted(interfaces))


def read(version: str) -> Record:
    """Return the entries that a release added."""
    return Record(**json.loads((FOLDER / f"{version}.json").read_text(encoding="utf-8")))


def write(version: str, record: Record) -> None:
    """Write the entries that a release added, one per line."""
    entries = ",\n".join(
        f"  {json.dumps(name)}: {json.dumps(value)}" for name, value in record.python.items()
    )
    text = f'{{"python": {{\n{entries}\n}},\n"interfaces": {json.dumps(record.interfaces, indent=2)}}}\n'
    (FOLDER / f"{version}.json").write_text(text, encoding="utf-8")
