"""One request for a refresh, a drift check or a retry starts one Job, and overrides nothing but a backoff."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from itertools import count

import pytest
from tests.support import cluster_backup, situations
from tests.support.deletion_case import Case
from tests.support.environment import TEAM, Crash

from captf_controllers.api import annotations as keys
from captf_controllers.api import names, storage_keys
from captf_controllers.api.kinds import role_of
from captf_controllers.webhooks.workload import check_workload
from captf_runtime.objects import JOB, POD, Object, name_of

DRIFT = {"create": 0, "update": 1, "replace": 0, "delete": 0}
PLAN = {"hash": "p2:" + "1" * 64, "create": 0, "update": 0, "delete": 0, "replace": 1, "resources": ["x.y"]}


def request(case: Case, type_: str, value: str | None = "1") -> str:
    """Set a request's annotation, reconcile, and return the request's phase."""
    case.annotate(**{f"{type_}_requested_at": value})
    case.settle()
    return str(entry(case, type_).get("phase", ""))


def entry(case: Case, type_: str) -> Object:
    return next((one for one in case.status.get("runRequests", ()) if one["type"] == type_), {})


def finish(case: Case, outcome: str = "succeeded", **result: object) -> None:
    case.advance(1)
    case.end(outcome, **result)
    case.settle()


def delete_jobs(case: Case) -> None:
    for job in case.jobs():
        case.harness.client.delete(JOB, name_of(job), TEAM, propagation_policy="Background")
    case.harness.step()


def is_idle(case: Case) -> bool:
    case.settle()
    return "activeJob" not in case.status


@pytest.mark.parametrize("type_", ["refresh", "drift"])
def test_each_value_starts_one_check(case: Case, type_: str) -> None:
    case.provision()
    for value in ("1", "x" * 5000):
        assert request(case, type_, value) == "Running"
        assert entry(case, type_)["job"] == name_of(case.job(type_))
        finish(case)
        assert entry(case, type_)["phase"] == "Succeeded"
        delete_jobs(case)
        case.harness.restart()
        assert is_idle(case)
    assert len(case.event_messages("RunRequestStarted")) == 2


def test_webhook_accepts_the_annotations(case: Case) -> None:
    situations.failed_destroy(case)
    old = case.object
    for type_ in ("refresh", "drift", "retry"):
        request(case, type_)
    assert storage_keys.HANDLED_REQUESTS in case.annotations
    assert check_workload(role_of(case.kind), case.object, old, by_manager=False) == []


def test_crash_after_any_write_runs_the_request_once(machine_case: Case) -> None:
    case, harness = machine_case, machine_case.harness
    case.provision()
    case.annotate(drift_requested_at="1")
    start = harness.checkpoint()

    def crash(at: int, write: int) -> None:
        if write == at:
            raise Crash

    for at in count(1):
        harness.rewind(start)
        harness.write_watch.watch(partial(crash, at))
        runs = 0
        for _ in range(6):
            with suppress(Crash):
                case.settle()
                job = case.status.get("activeJob", {}).get("name")
                if job and case.has_secret(names.per_run_secret(job)):
                    runs += 1
                    case.end()
            harness.restart()
            case.advance(61)
        assert (runs, entry(case, "drift")["phase"]) == (1, "Succeeded"), f"crash after write {at}"
        if harness.write_watch.count < at:
            break
    assert at > 8


@pytest.mark.parametrize("handled", [True, False])
def test_request_runs_once_across_a_restore_without_status_and_jobs(case: Case, handled: bool) -> None:
    case.provision()
    case.annotate(drift_requested_at="1")
    if handled:
        case.settle()
        finish(case)
    backup = cluster_backup.take_backup(case.harness)
    cluster_backup.lose_namespace(case.harness)
    options = cluster_backup.RestoreOptions(cluster_backup.Tool.VELERO, jobs=False)
    cluster_backup.restore_backup(case.harness, backup, options)
    case.harness.restart()
    case.settle()
    assert case.status_and_reason("StateReadable") == "True/StateRead"
    assert len(case.jobs("drift")) == (0 if handled else 1)


def test_value_that_a_gitops_tool_keeps_applying_runs_once(machine_case: Case) -> None:
    case = machine_case
    case.provision()
    request(case, "refresh", "in git")
    finish(case)
    for number in range(10):
        assert request(case, "refresh", f"by hand {number}") == "Running"
        assert request(case, "refresh", "in git") == "Running"
        finish(case)
        assert entry(case, "refresh")["requestedAt"] == f"by hand {number}"
        assert is_idle(case)


@pytest.mark.parametrize("record", [None, "not json", '{"drift": 7}'])
def test_request_is_not_repeated_if_its_record_is_overwritten(machine_case: Case, record: str | None) -> None:
    case = machine_case
    case.provision()
    request(case, "drift")
    finish(case)
    delete_jobs(case)
    before = case.annotations
    case.annotate(handled_requests=record)
    assert is_idle(case)
    assert case.annotations == before


def test_request_during_a_check_starts_another_one(machine_case: Case) -> None:
    case = machine_case
    case.provision()
    request(case, "refresh")
    assert (request(case, "refresh", "2"), request(case, "drift")) == ("Pending", "Pending")
    for op in ("refresh", "drift"):
        finish(case)
        assert entry(case, op)["job"] == name_of(case.job(op))


def test_deleted_job_fails_its_request(machine_case: Case) -> None:
    case = machine_case
    case.provision()
    request(case, "drift")
    case.harness.cache.hidden = {name_of(case.job())}
    assert request(case, "drift") == "Running"
    case.harness.cache.hidden = set()
    delete_jobs(case)
    case.advance(61)
    assert is_idle(case)
    assert entry(case, "drift")["phase"] == "Failed"


def test_drift_check_without_a_result_does_not_count_as_free_of_drift(machine_case: Case) -> None:
    case = machine_case
    case.provision()
    request(case, "drift")
    case.end()
    case.harness.client.delete(
        POD, f"{entry(case, 'drift')['job']}-x7k2p", TEAM, propagation_policy="Background"
    )
    assert request(case, "drift") == "Failed"


@pytest.mark.parametrize(
    ("situation", "op"), [(situations.first_apply_failed, "apply"), (situations.failed_destroy, "destroy")]
)
def test_retry_ends_one_backoff(case: Case, situation: situations.Situation, op: str) -> None:
    situation(case)
    assert request(case, "retry") == "Running"
    assert entry(case, "retry")["job"] == name_of(case.job(op))
    finish(case, "failed")
    assert (entry(case, "retry")["phase"], "Error: boom" in entry(case, "retry")["message"]) == (
        "Failed",
        True,
    )
    assert (is_idle(case), case.settle()) == (True, 120)


def test_retry_is_served_by_an_attempt_that_is_already_running(machine_case: Case) -> None:
    case = machine_case
    situations.failed_destroy_due_again(case)
    case.settle()
    assert request(case, "retry") == "Running"
    finish(case, "failed")
    assert is_idle(case)


def test_rejected_retry_does_not_end_a_later_backoff(machine_case: Case) -> None:
    case = machine_case
    case.destroying()
    assert request(case, "retry") == "Rejected"
    finish(case, "failed")
    assert is_idle(case)
    (event,) = case.event_messages("RunRequestNotStarted")
    assert "Nothing to retry: destroy Job" in event


def test_retry_repeats_a_remediation_that_reached_its_limit(cluster_case: Case) -> None:
    case = cluster_case
    case.provision(drift={"action": "Remediate"}, jobs={"failedJobsHistoryLimit": 1})
    request(case, "drift")
    finish(case, drift=DRIFT)
    finish(case, "failed")
    case.advance(700)
    assert is_idle(case)
    assert request(case, "retry") == "Running"
    assert case.job("apply")


def test_only_a_retry_waits_for_the_approval_of_a_plan(cluster_case: Case) -> None:
    case = cluster_case
    case.provision()
    case.spec(variables={"size": 2})
    case.settle()
    finish(case, "failed")
    request(case, "retry")
    finish(case, "blocked", plan=PLAN, steps=("init", "validate", "plan"))
    assert "needs approval" in entry(case, "retry")["message"]
    assert request(case, "retry", "2") == "Blocked"
    assert entry(case, "retry")["message"].startswith("A plan must be approved first")
    for type_ in ("refresh", "drift"):
        assert request(case, type_) == "Running"
        finish(case)
        assert entry(case, type_)["phase"] == "Succeeded"
    assert is_idle(case)
    assert case.status_and_reason("ApplyJobSucceeded") == "False/DestructivePlanBlocked"


@pytest.mark.parametrize(
    ("situation", "reason"),
    [
        (situations.held, "StateLost"),
        (situations.unconfirmed, "ApplyOutcomeUnknown"),
        (situations.found_retained, "RetainedStateFound"),
        (situations.paused_by_annotation, "paused"),
    ],
)
def test_no_request_overrides_a_hold_or_a_pause(
    case: Case, situation: situations.Situation, reason: str
) -> None:
    situation(case)
    jobs = case.jobs()
    for type_ in ("retry", "refresh", "drift"):
        assert request(case, type_) == "Blocked"
        assert reason in entry(case, type_)["message"]
    assert case.jobs() == jobs
    assert len(case.event_messages("RunRequestNotStarted")) == 3


def test_retry_does_not_destroy_without_a_state(case: Case) -> None:
    situations.failed_destroy(case)
    case.remove_secrets(case.states())
    assert (request(case, "retry"), is_idle(case)) == ("Blocked", True)


def test_request_names_missing_credentials(machine_case: Case) -> None:
    situations.identity_not_allowed_alive(machine_case)
    assert request(machine_case, "refresh") == "Blocked"
    assert "NamespaceNotAllowed" in entry(machine_case, "refresh")["message"]


def test_blocked_request_runs_later_unless_it_is_withdrawn(machine_case: Case) -> None:
    case = machine_case
    situations.paused_by_annotation(case)
    assert (request(case, "refresh"), request(case, "drift")) == ("Blocked", "Blocked")
    assert request(case, "refresh", None) == ""
    case.patch({"metadata": {"annotations": {keys.PAUSED: None}}})
    case.settle()
    assert case.job("drift")


def test_request_waits_for_a_job_slot(machine_case: Case) -> None:
    case = machine_case
    situations.failed_destroy(case)
    case.harness.restart(max_active_jobs=1)
    case.harness.take_slot("another")
    assert request(case, "retry") == "Pending"
    assert "waits for a Job slot" in entry(case, "retry")["message"]
    case.harness.env.slots.job_deleted(TEAM, "another")
    assert request(case, "retry") == "Running"


def test_request_moves_to_the_job_that_replaces_one_that_could_not_start(cluster_case: Case) -> None:
    case = cluster_case
    case.provision()
    request(case, "drift")
    first = entry(case, "drift")["job"]
    case.block_pod()
    case.spec(jobs={"activeDeadlineSeconds": 1800})
    case.end_stopped()
    assert entry(case, "drift")["job"] == name_of(case.job("drift")) != first


def test_request_names_a_missing_owner(machine_case: Case) -> None:
    case = machine_case
    case.add()
    case.patch({"metadata": {"ownerReferences": None}})
    assert request(case, "refresh") == "Pending"
    assert "DependenciesReady: WaitingForOwner)" in entry(case, "refresh")["message"]
