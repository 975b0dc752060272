"""Tests of recording a finished Job in edge cases: a rejected write, and Jobs that finish in the same second."""

from __future__ import annotations

import pytest
from tests.support.environment import TEAM, Harness

from captf_controllers.api import ledger_keys, names
from captf_controllers.state.protection import discard
from captf_runtime.objects import NAMESPACE, annotations_of, name_of

KIND, NAME = "TerraformMachine", "m1"


@pytest.fixture
def harness(harness: Harness) -> Harness:
    harness.ensure_cluster()
    return harness


def test_success_is_recorded_on_the_object_if_the_applied_secret_is_rejected(harness: Harness) -> None:
    """A terminating namespace rejects the applied Secret, and its state and inputs are already deleted."""
    harness.add(KIND, NAME)
    harness.settle(KIND, NAME)
    harness.finish_job(harness.running_job(NAME, op="apply"))
    harness.client.delete(NAMESPACE, TEAM, propagation_policy="Background")
    for secret in (*harness.state_secrets(KIND, NAME), {"metadata": {"name": f"captf-inputs-m-{NAME}"}}):
        discard(harness.client, TEAM, name_of(secret))
    harness.delete(KIND, NAME)
    harness.reconcile(KIND, NAME)
    assert len(harness.events.of("AppliedInputsUnknown", NAME)) == 1
    assert not harness.released(KIND, NAME)
    assert harness.status_and_reason(KIND, NAME, "StateReadable") == "False/StateLost"
    suffix = names.state_suffix(TEAM, KIND, NAME)
    assert annotations_of(harness.get(KIND, NAME))[ledger_keys.APPLIED_AS] == suffix


def test_restore_in_the_same_second_as_an_apply_triggers_a_new_apply(harness: Harness) -> None:
    """Kubernetes records whole seconds. If two Jobs finish in the same second, the later one wrote the state."""
    harness.patch("TerraformCluster", "prod", {"spec": {"variables": {"size": 2}}})
    harness.settle("TerraformCluster", "prod")
    second = harness.running_job("prod", op="apply")
    harness.advance(1)
    harness.annotate("TerraformCluster", "prod", restore_state="1")
    harness.finish_job(second)
    harness.settle("TerraformCluster", "prod")
    restore = harness.running_job("prod", op="restore")
    harness.finish_job(restore)
    harness.settle("TerraformCluster", "prod")
    third = harness.running_job("prod", op="apply")
    assert name_of(third) != name_of(second)
    harness.finish_job(third)
    harness.settle("TerraformCluster", "prod")
    assert harness.status_and_reason("TerraformCluster", "prod", "InputsApplied") == "True/InputsApplied"
