"""Hypothesis strategies for the inputs of pure decisions."""

from __future__ import annotations

import inspect

from hypothesis import strategies as st


def builds_all(class_: type, **strategies: st.SearchStrategy) -> st.SearchStrategy:
    """Like `st.builds`, but fail for a field without a strategy, which would always have its default."""
    missing = inspect.signature(class_).parameters.keys() - strategies.keys()
    assert not missing, f"Add a strategy for these fields of {class_.__name__}: {', '.join(sorted(missing))}"
    return st.builds(class_, **strategies)
