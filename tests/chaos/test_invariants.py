"""The safety invariants hold for random sequences of user actions, Job outcomes, crashes and API faults.

A Hypothesis state machine drives a cluster, a machine and a pool on the fake API server, with the webhooks, the
garbage collector and a MachineHealthCheck. The checks in `invariants.py` and `deletion_rules` run after every step.
At the end of each example, a user must be able to delete every object.
"""

from __future__ import annotations

import pytest
from tests.chaos import starting_points
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.starting_points import StartingPoint
from tests.chaos.state_machine import (
    PROFILE,
    ManagementCluster,
    run_sequence,
)


@pytest.mark.parametrize("seed", range(PROFILE.max_examples))
@pytest.mark.parametrize("start", starting_points.ALL)
def test_invariants_hold_for_random_event_sequences(
    env: CheckedEnvironment, start: StartingPoint, seed: int
) -> None:
    run_sequence(ManagementCluster, env, start, seed)
