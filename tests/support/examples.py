"""Scales the length of a Hypothesis search with the kind of test run."""

from __future__ import annotations

from hypothesis import settings


def examples(in_ci: int) -> int:
    """Return the number of examples for a property: `in_ci` in CI, half as many in `make test`.

    `CAPTF_EXAMPLES` sets the percentage.
    """
    return max(1, in_ci * settings().max_examples // 100)
