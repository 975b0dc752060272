"""Fixtures for the objects under test, the ``captf`` command, and the test environment on a real API server."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.support.command_line import CommandLine
from tests.support.deletion_case import KINDS, Case
from tests.support.environment import Harness
from tests.support.real_environment import RealHarness


@pytest.fixture(params=sorted(KINDS))
def case(harness: Harness, request: pytest.FixtureRequest) -> Case:
    """Run the test once for each of TerraformCluster, TerraformMachine and TerraformMachinePool."""
    return Case(harness, request.param)


@pytest.fixture(params=["TerraformCluster", "TerraformMachinePool"])
def mutable_case(harness: Harness, request: pytest.FixtureRequest) -> Case:
    """Run the test once for each kind that applies again when its spec changes."""
    return Case(harness, request.param)


@pytest.fixture(params=["TerraformMachine", "TerraformMachinePool"])
def member_case(harness: Harness, request: pytest.FixtureRequest) -> Case:
    """Run the test once for each kind that inherits settings from a TerraformCluster."""
    return Case(harness, request.param)


@pytest.fixture
def cluster_case(harness: Harness) -> Case:
    """Run the test for a TerraformCluster."""
    return Case(harness, "TerraformCluster")


@pytest.fixture
def machine_case(harness: Harness) -> Case:
    """Run the test for a TerraformMachine."""
    return Case(harness, "TerraformMachine")


@pytest.fixture
def captf(harness: Harness, tmp_path: Path) -> CommandLine:
    return CommandLine(harness, harness.server.kubeconfig(tmp_path / "config"))


@pytest.fixture(scope="module")
def shared_real_harness() -> Iterator[RealHarness]:
    """Start a real API server for the test module. Tests use the ``real_harness`` fixture, which resets it."""
    with RealHarness() as harness:
        yield harness


@pytest.fixture
def real_harness(shared_real_harness: RealHarness) -> Iterator[Harness]:
    """Yield a fresh test environment on a real API server. Fail if the server rejected or pruned a manager's write."""
    shared_real_harness.server.rejections.clear()
    shared_real_harness.reset()
    yield shared_real_harness
    assert shared_real_harness.server.rejections == []


@pytest.fixture
def harness(harness: Harness, request: pytest.FixtureRequest) -> Harness:
    """Use the real API server for tests that are marked ``real_apiserver``, and the fake one for all others."""
    return (
        request.getfixturevalue("real_harness")
        if request.node.get_closest_marker("real_apiserver")
        else harness
    )
