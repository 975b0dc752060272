"""A real API server's schemas, validation rules and RBAC accept all of the manager's writes.

The fixture fails a test if the server rejects a request of the manager or prunes one of its fields. The CLI tests
make the same check for objects that are blocked.
"""

from __future__ import annotations

import pytest
from tests.support.deletion_case import Case
from tests.support.environment import TEAM

from captf_controllers.api.kinds import TERRAFORM_MACHINE

pytestmark = pytest.mark.real_apiserver


def test_lifecycle_with_an_adoption_and_a_failed_destroy_is_accepted(case: Case) -> None:
    case.provision(deletionPolicy="Retain")
    assert case.status_and_reason("Ready").startswith("True/")
    case.delete(keep=False)
    case.reconcile()

    case.harness.add(case.kind, case.name, cluster=case.cluster, adoptRetainedState=True)
    case.settle()
    case.settle()
    assert case.status_and_reason("StateReadable") == "True/StateRead"

    case.delete()
    assert case.reconcile() == 60
    case.advance(case.fail()[0])
    assert case.status_and_reason("ApplyJobSucceeded") == "False/DestroyFailed"
    case.reconcile()
    case.end()
    case.reconcile()
    assert case.released


def test_fixture_detects_a_pruned_field(machine_case: Case) -> None:
    harness = machine_case.harness
    harness.add("TerraformMachine", "m1")
    harness.manager_client.patch(TERRAFORM_MACHINE, "m1", {"status": {"typo": 1}}, TEAM, subresource="status")
    assert "status.typo" in harness.server.rejections.pop()
