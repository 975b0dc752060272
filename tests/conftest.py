"""The test environment that all tests of a process share. It is reset before each test that uses it."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from tests.support.environment import Harness


@pytest.fixture(scope="session")
def shared_harness() -> Iterator[Harness]:
    """Start the shared test environment. Tests use the ``harness`` fixture, which resets it."""
    with Harness() as harness:
        yield harness


@pytest.fixture
def harness(shared_harness: Harness) -> Harness:
    """Return a test environment that contains only the CRDs, two namespaces and an identity."""
    shared_harness.reset()
    return shared_harness
