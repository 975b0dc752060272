"""Limits on the number of API requests for an object's lifecycle, and for an unchanged object.

Reads from informers are not requests, and the test environment serves them without one.
"""

from __future__ import annotations

from collections import Counter
from functools import cache

import pytest
from tests.support.deletion_case import Case
from tests.support.environment import IDENTITY, OPERATOR, TEAM

from captf_controllers.api import names
from captf_controllers.api.kinds import TERRAFORM_CLUSTER_IDENTITY
from captf_runtime.objects import ROLE_BINDING, SECRET, SERVICE_ACCOUNT
from captf_runtime.testing.front.request_log import LoggedRequest

#: The maximum number of requests from an object's creation to its deletion. Lower a limit when a change saves
#: requests, and raise it only with a reason.
LIFE_CEILING = {"TerraformCluster": 113, "TerraformMachine": 95, "TerraformMachinePool": 98}


def test_lifecycle_stays_within_the_request_budget(case: Case) -> None:
    case.add()
    case.harness.forget_requests()
    case.harness.events.events.clear()
    case.harness.provision(case.kind, case.name)
    case.delete(keep=False)
    case.settle()
    case.end()
    case.settle()
    assert case.harness.find(case.kind, case.name) is None
    found = Counter(
        f"{entry.verb} {entry.resource}{'/' if entry.subresource else ''}{entry.subresource}"
        for entry in case.harness.requests()
    )
    listed = "\n".join(f"{count:4} {what}" for what, count in sorted(found.items()))
    assert found.total() <= LIFE_CEILING[case.kind], f"{found.total()} requests:\n{listed}"
    assert len(case.harness.events.events) <= 8


def requests_of_one_reconcile(case: Case) -> list[LoggedRequest]:
    case.harness.forget_requests()
    case.reconcile()
    return case.harness.requests()


def test_idle_object_makes_no_request_until_a_check_is_due(case: Case) -> None:
    case.provision()
    due = case.settle()
    case.harness.advance(due - 2)
    assert requests_of_one_reconcile(case) == []
    assert case.reconcile() == pytest.approx(2)
    case.harness.advance(3)
    assert ("create", "jobs") in {(entry.verb, entry.resource) for entry in requests_of_one_reconcile(case)}


def test_only_the_changed_dependency_is_read_again(case: Case) -> None:
    case.provision()
    case.settle()
    for kind, namespace, name in (
        *((SECRET, TEAM, name) for name in case.inputs_secrets),
        (SECRET, TEAM, names.state_secret(case.suffix)),
        (SECRET, TEAM, names.credential_mirror(IDENTITY)),
        (SECRET, OPERATOR, "cloud-credentials"),
        (TERRAFORM_CLUSTER_IDENTITY, "", IDENTITY),
        (SERVICE_ACCOUNT, TEAM, "captf-runner"),
        (ROLE_BINDING, TEAM, "captf-runner"),
    ):
        case.harness.client.patch(kind, name, {"metadata": {"annotations": {"touched": "yes"}}}, namespace)
        asked = [entry.resource for entry in requests_of_one_reconcile(case)]
        assert asked == [kind.plural] * len(asked), name
        assert 1 <= len(asked) <= 2, name
        case.reconcile()
        assert requests_of_one_reconcile(case) == [], name


def test_waiting_for_a_job_makes_no_request(case: Case) -> None:
    case.add()
    case.settle()
    assert case.jobs("apply")
    assert requests_of_one_reconcile(case) == []


def test_new_machine_or_namespace_causes_no_request_for_idle_objects(case: Case) -> None:
    case.provision()
    case.settle()
    status = {"status": {"namespaces": ["another"]}}
    case.harness.client.patch(TERRAFORM_CLUSTER_IDENTITY, IDENTITY, status, subresource="status")
    case.harness.add("TerraformMachine", "new", cluster=case.cluster)
    case.harness.provision("TerraformMachine", "new")
    for name in case.inputs_secrets:  # Simulate a large fleet, whose Secrets do not all fit in the cache.
        case.harness.env.contents.forget(SECRET, TEAM, name)
    assert requests_of_one_reconcile(case) == []


def test_stale_informer_does_not_start_a_job(case: Case, monkeypatch: pytest.MonkeyPatch) -> None:
    """The informers still show a deleted identity when a check is due. The reconcile verifies it and starts no Job."""
    case.provision()
    due = case.settle()
    monkeypatch.setattr(case.harness.cache, "lookup_versions", cache(case.harness.cache.lookup_versions))
    case.reconcile()
    case.harness.client.delete(TERRAFORM_CLUSTER_IDENTITY, IDENTITY, propagation_policy="Background")
    assert requests_of_one_reconcile(case) == []
    case.harness.advance(due + 1)
    asked = {entry.resource for entry in requests_of_one_reconcile(case)}
    assert TERRAFORM_CLUSTER_IDENTITY.plural in asked
    assert "jobs" not in asked
