"""Read `harmless.toml`, the mutants that the search need not notice. The tests must still notice them."""

from __future__ import annotations

import tomllib
from collections.abc import Mapping, Sequence
from pathlib import Path

from hack.mutants.conditions import Mutant

#: By source file and function: the texts of its conditions, or "all". If a function has the same text twice, the
#: ending " is always True" or " is always False" selects one of them.
Harmless = Mapping[str, Mapping[str, Sequence[str] | str]]


def read_harmless() -> Harmless:
    return tomllib.loads(Path(__file__).with_suffix(".toml").read_text(encoding="utf-8"))


def is_harmless(mutant: Mutant, harmless: Harmless) -> bool:
    """Return whether the mutant is listed. A new or changed condition is not, unless its whole function is."""
    conditions = harmless.get(Path(mutant.path).name, {}).get(mutant.function, ())
    texts = {mutant.condition, f"{mutant.condition} is always {mutant.replacement}"}
    return conditions == "all" or not texts.isdisjoint(conditions)
