"""Fixtures for the tests that run against the simulated cloud."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import ALL_REFS, ObjectRef
from tests.chaos.fleet import SHAPES, Fleet, Shape


@pytest.fixture(scope="module")
def module_env() -> Iterator[CheckedEnvironment]:
    with CheckedEnvironment() as env:
        yield env


@pytest.fixture
def env(module_env: CheckedEnvironment) -> CheckedEnvironment:
    """An environment with no workload objects and an empty cloud."""
    module_env.start_from("no objects", lambda: None)
    return module_env


@pytest.fixture(params=ALL_REFS, ids=lambda ref: ref.kind)
def ref(request: pytest.FixtureRequest) -> ObjectRef:
    """The cluster, the machine and the pool in turn."""
    return request.param


@pytest.fixture(params=SHAPES, ids=lambda shape: shape.name)
def shape(request: pytest.FixtureRequest) -> Shape:
    return request.param


@pytest.fixture
def fleet(module_env: CheckedEnvironment, shape: Shape) -> Fleet:
    return Fleet(module_env, shape)
