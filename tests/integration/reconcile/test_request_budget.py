"""Limits on the number of API requests for an object's lifecycle, and for an unchanged object.

Reads from informers are not requests, and the test environment serves them without one.
"""

from __future__ import annotations

from collections import Counter
from functools import cache
from itertools import takewhile

import pytest
from tests.support.deletion_case import Case
from tests.support.environment import IDENTITY, OPERATOR, TEAM, Harness

from captf_controllers.api import names
from captf_controllers.api.kinds import TERRAFORM_CLUSTER_IDENTITY
from captf_controllers.api.owner import Owner
from captf_controllers.reconcile import reconciler, writes
from captf_runtime.objects import JOB, LEASE, ROLE_BINDING, SECRET, SERVICE_ACCOUNT, name_of
from captf_runtime.queue import DEFAULT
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


DESTROY_START = [
    *["get customresourcedefinitions"] * 3,  # An uninstall must not destroy anything.
    "get machines",  # A deletion by the garbage collector after a restore must not destroy anything.
    "get leases",  # The cache may not show a running Job.
    "get namespaces",  # It must still be allowed, and not terminating.
    *["get secrets"] * 2,  # The destroy runs with the applied values.
    "get leases",  # The state lock may be foreign or stale.
    "list secrets",  # The state must be readable.
    "get terraformclusteridentities",  # The namespace must still be allowed.
    "get secrets",  # The current key.
    "create leases",
    "get leases",  # The cluster's apply or destroy must not overlap with this Job.
    "get terraformmachines",  # A pause or Retain takes priority.
    "get clusters",  # A move may have paused the Cluster.
    "get terraformclusters",  # An inherited Retain takes priority.
    "create jobs",
    "create secrets",
    "patch terraformmachines/status",
]
DESTROY_END = [
    "list pods",
    "delete secrets",
    "delete leases",
    "list secrets",  # The destroy must have emptied the state.
    "list secrets",  # The notes, for the record of the deletion.
    *["delete secrets", "patch secrets"] * 3,  # The state and both inputs have a finalizer.
    "delete leases",  # The state lock.
    "list secrets",  # The backups.
    "patch secrets",
    "patch secrets",  # The mirror's owners.
    "patch terraformmachines",
]


def test_deletion_of_a_machine_makes_thirty_six_requests(machine_case: Case) -> None:
    """With the webhook's read of the Machine and four events, the total is 41."""
    case = machine_case
    case.provision()
    case.harness.create(LEASE, {"metadata": {"name": names.state_lock_lease(case.suffix)}}, TEAM)
    case.settle()
    case.delete(keep=False)
    assert Counter(requests_until_settled(case)) == Counter(DESTROY_START)
    case.end()
    assert Counter(requests_until_settled(case)) == Counter(DESTROY_END)
    assert case.harness.find(case.kind, case.name) is None


CHECK_START = [
    "get secrets",  # The durable inputs,
    "get secrets",  # and the applied inputs: the check runs with the applied values.
    "get leases",  # The state lock may be foreign or stale.
    "get secrets",  # The state must be readable.
    "get terraformclusteridentities",  # The namespace must still be allowed.
    "create leases",  # One Job at a time, because a check can write the state.
    "get terraformmachines",  # A pause or a deletion takes priority.
    "get clusters",  # A move may have paused the Cluster.
    "create jobs",
    "create secrets",  # The Job's inputs.
    "patch terraformmachines/status",
]
CHECK_END = [
    "list pods",  # The result.
    "delete secrets",
    "delete leases",
    "delete jobs",  # The history limit.
    "get leases",  # The check has used the state lock,
    "list secrets",  # and may have stored a new health or a loss in the state.
    "patch terraformmachines/status",
    "patch jobs",  # The outcome is recorded only once.
]
FOUND_ALL = {
    "credentials": "ab",
    "matched": ["aws"],
    "tested": ["aws"],
    "providers": ["aws"],
    "knows_providers": True,
    "has_found_resources": True,
    "is_complete": True,
}


def requests_until_settled(case: Case) -> list[str]:
    case.harness.forget_requests()
    case.settle()
    case.reconcile()
    return [f"{one.verb} {one.resource}/{one.subresource}".rstrip("/") for one in case.harness.requests()]


@pytest.fixture
def due(harness: Harness) -> Case:
    """A machine with a full history of clean drift checks, whose next check is overdue."""
    case = Case(harness, "TerraformMachine")
    case.provision()
    harness.create(LEASE, {"metadata": {"name": names.state_lock_lease(case.suffix)}}, TEAM)
    for _ in range(3):
        case.advance(2400)
        case.settle()
        case.end(verification=FOUND_ALL)
        case.settle()
    case.advance(2400)
    return case


def test_clean_drift_check_makes_nineteen_requests(due: Case) -> None:
    env = due.harness.env
    # In a large fleet, the machine's own objects have been evicted since its last check.
    env.states.clear()
    env.contents.forget(LEASE, TEAM, names.state_lock_lease(due.suffix))
    for name in (*due.inputs_secrets, names.state_secret(due.suffix)):
        env.contents.forget(SECRET, TEAM, name)
    assert requests_until_settled(due) == CHECK_START
    due.advance(2)
    due.harness.start_pod(due.job("drift"))
    assert requests_until_settled(due) == []
    due.end(verification=FOUND_ALL)
    assert requests_until_settled(due) == CHECK_END
    assert len(due.jobs("drift")) == 3


@pytest.mark.parametrize(
    "news", [{"credentials": "cd", "matched": []}, {"has_new_miss": True, "not_found": "a.b"}]
)
def test_new_credentials_or_a_miss_revalidate_the_ledger_before_the_first_write(
    due: Case, news: dict
) -> None:
    due.settle()
    due.end(verification=FOUND_ALL | news)
    reads = takewhile(lambda entry: entry.verb in ("get", "list"), requests_of_one_reconcile(due))
    assert {entry.name for entry in reads} >= set(due.inputs_secrets)


def test_check_releases_a_run_lease_that_was_modified(due: Case) -> None:
    due.settle()
    lease = names.run_lease(due.suffix)
    due.harness.client.patch(LEASE, lease, {"metadata": {"annotations": {"touched": "yes"}}}, TEAM)
    due.end()
    due.settle()
    assert not due.harness.exists(LEASE, lease, TEAM)


def test_overdue_check_in_a_large_fleet_waits_for_its_turn_without_a_request(due: Case) -> None:
    for number in range(1000):
        due.harness.env.slots.owner_seen(Owner(due.kind, TEAM, str(number), str(number)))
    wait = due.reconcile()
    if not due.unfinished_jobs():  # The UID is random, so it may be the machine's turn already.
        due.advance(wait + 1)
    due.settle()
    due.end()
    due.settle()
    due.advance(10 * 256 + 100)  # The cycle of this fleet is 256 s, so the turn has just ended.
    assert requests_until_settled(due) == []
    due.advance(due.reconcile() + 1)
    assert "create jobs" in requests_until_settled(due)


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


@pytest.fixture
def full_reconciles(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    found, run = [], reconciler.run_phases
    monkeypatch.setattr(reconciler, "run_phases", lambda scope: found.append(scope.name) or run(scope))
    return found


def test_own_writes_of_a_check_cause_no_reconcile(due: Case, full_reconciles: list[str]) -> None:
    requests_until_settled(due)
    assert len(full_reconciles) == 1
    due.end(verification=FOUND_ALL)
    requests_until_settled(due)
    assert len(full_reconciles) == 2


@pytest.mark.parametrize("has_ended", [False, True])
def test_skipped_reconcile_would_write_nothing(due: Case, has_ended: bool) -> None:
    due.reconcile()
    if has_ended:
        due.end(verification=FOUND_ALL)
        due.reconcile()
    due.harness.restart()
    assert {entry.verb for entry in requests_of_one_reconcile(due)} <= {"get", "list"}


@pytest.mark.parametrize("has_ended", [False, True])
def test_deletion_just_before_the_status_write_of_a_check_is_not_missed(
    due: Case, has_ended: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if has_ended:
        due.settle()
        due.end(verification=FOUND_ALL)
    write = writes.patch_object

    def delete_first(*arguments):
        due.delete()
        return write(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(writes, "patch_object", delete_first)
        due.reconcile()
    due.reconcile()
    assert due.status_and_reason("Deleting") == "True/Deleting"


def test_poll_of_a_started_check_keeps_its_priority(due):
    due.reconcile()
    assert due.harness.reconcile_result(due.kind, due.name).priority == DEFAULT


def test_running_check_is_not_counted_as_up_to_date(due, monkeypatch):
    due.reconcile()
    seen = []
    monkeypatch.setattr(
        type(due.harness.env.metrics), "decision", lambda self, *labels: seen.append(labels[-1])
    )
    due.reconcile()
    assert seen == ["JobActive"]


def test_vanished_check_ends_the_skip(due):
    due.reconcile()
    due.harness.client.delete(JOB, name_of(due.job("drift")), TEAM, propagation_policy="Background")
    assert requests_of_one_reconcile(due)


@pytest.mark.parametrize("news", [{}, {"credentials": "cd", "matched": []}])
def test_skip_leaves_no_write_and_keeps_the_schedule(due, news):
    due.settle()
    due.end(verification=FOUND_ALL | news)
    due.reconcile()
    delay = due.reconcile()
    due.harness.restart()
    assert {entry.verb for entry in requests_of_one_reconcile(due)} <= {"get", "list"}
    assert due.reconcile() == pytest.approx(delay, abs=1)
