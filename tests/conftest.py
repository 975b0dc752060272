"""The test environment that all tests of a process share. It is reset before each test that uses it."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from tests.support.environment import Harness

# pytest shows the values of a failed `assert` only in test files and in registered modules.
pytest.register_assert_rewrite(
    "tests.chaos.fleet_faults",
    "tests.chaos.stateful_machines",
    "tests.e2e.log_problems",
    "tests.e2e.plain_vms",
    "tests.e2e.upgrade_case",
    "tests.e2e.upgrade_vm_cases",
    "tests.integration.cli.retained_states",
    "tests.integration.cli.state_edits",
    "tests.libvirt.shipped_modules",
    "tests.support.admission_reviews",
    "tests.support.plan_approval",
    "tests.support.pool_edits",
    "tests.support.runner_pod",
    "tests.support.stuck_member",
    "tests.system.applied_module",
    "tests.system.vm_modules.lifecycle",
    "tests.system.vm_modules.proxmox_walkthrough",
    "tests.unit.contract.variable_sources",
)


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
