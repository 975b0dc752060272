"""Tests that conditions report when the API server rejects a Job or a resource that the Job needs."""

from __future__ import annotations

import pytest
from tests.support.deletion_case import Case
from tests.support.environment import IDENTITY, TEAM
from tests.support.steps import Scenario, check, delays, do, given, inject, reconcile, run_steps, scenarios

from captf_controllers.api import names
from captf_runtime.objects import JOB, ROLE_BINDING, SECRET, SERVICE_ACCOUNT, Kind, Object, name_of
from captf_runtime.testing.faults import Action, Match, error, forbidden

QUOTA = 'jobs.batch "x" is forbidden: exceeded quota: team, requested: count/jobs.batch=1'
CALLING = 'Internal error occurred: failed calling webhook "v.example.com": connection refused'
DENIED = 'admission webhook "v.example.com" denied the request: '
QUOTED = "hunter2-of-the-module"

REJECTIONS: dict[str, tuple[Action, str]] = {
    "quota": (forbidden(QUOTA), "exceeded quota: team"),
    "webhook": (forbidden(f"{DENIED}no Jobs on Mondays"), "no Jobs on Mondays"),
    "webhook unreachable": (error(500, "InternalError", CALLING), "failed calling webhook"),
    "invalid": (error(422, "Invalid", "spec.template.spec is wrong"), "spec.template.spec is wrong"),
    "bad request": (error(400, "BadRequest", "no such field"), "no such field"),
    "too large": (error(413, "RequestEntityTooLarge", "limit is 3145728"), "limit is 3145728"),
}


def reject(case: Case, resource: str, response: Action) -> None:
    case.harness.server.faults.add(Match(verb="create", resource=resource), response)


@pytest.mark.parametrize("response", REJECTIONS)
def test_rejected_apply_is_reported_with_one_event_until_it_is_accepted(
    machine_case: Case, response: str
) -> None:
    case = machine_case
    rejection, expected = REJECTIONS[response]
    run_steps(case, given.new_object)
    reject(case, "jobs", rejection)
    for _ in range(3):
        run_steps(
            case,
            reconcile.raises(),
            check.condition("ApplyJobSucceeded", "False", "JobCannotStart"),
            check.event_once("JobFailed"),
        )
        run_steps(
            case,
            check.message_contains("ApplyJobSucceeded", expected),
            check.condition("Ready", "False", "NotReady"),
            check.message_contains("Ready", expected),
        )
        message = case.message("ApplyJobSucceeded")
        assert message.startswith("The apply Job cannot be started: ")
        assert "change the quota, policy, admission webhook or permission" in message
    run_steps(
        case,
        inject.clear_api_faults,
        reconcile.starts("apply"),
        check.condition("ApplyJobSucceeded", "Unknown", "NoApplyYet"),
    )
    run_steps(case, do.succeed_job, do.settle, check.condition("ApplyJobSucceeded", "True", "ApplySucceeded"))


@scenarios(Scenario(inject.exceeded_lease_quota), Scenario(inject.exceeded_job_quota))
def test_rejected_lease_or_job_is_reported_for_each_kind(case: Case, scenario: Scenario) -> None:
    run_steps(
        case,
        given.new_object,
        scenario,
        reconcile.raises("JobCannotStart"),
        check.message_contains("ApplyJobSucceeded", "exceeded quota"),
    )


def test_previous_outcome_is_shown_again_once_the_job_is_accepted(mutable_case: Case) -> None:
    run_steps(
        mutable_case,
        given.provisioned,
        do.change_variables,
        inject.exceeded_job_quota,
        reconcile.raises(),
        check.condition("ApplyJobSucceeded", "False", "JobCannotStart"),
    )
    run_steps(mutable_case, check.condition("InputsApplied", "False", "ApplyPending"))
    run_steps(
        mutable_case,
        inject.clear_api_faults,
        reconcile.starts("apply"),
        check.condition("ApplyJobSucceeded", "True", "ApplySucceeded"),
    )


def test_transient_error_does_not_change_the_condition(machine_case: Case) -> None:
    run_steps(machine_case, given.new_object)
    reject(machine_case, "jobs", error(500, "ServerTimeout", "try again"))
    run_steps(machine_case, reconcile.raises(), check.condition("ApplyJobSucceeded", "Unknown", "NoApplyYet"))


@scenarios(
    Scenario(given.provisioned),
    Scenario(
        given.provisioned,
        do.wait(delays.DRIFT_INTERVAL + 200),
        reconcile.requeues(delays.POLL),
        do.succeed_job,
        do.settle,
    ),
)
def test_rejected_drift_check_is_reported(cluster_case: Case, scenario: Scenario) -> None:
    case = cluster_case
    run_steps(case, scenario)
    shown = case.status_and_reason("DriftJobSucceeded")
    run_steps(
        case,
        do.wait(delays.DRIFT_INTERVAL + 200),
        inject.exceeded_job_quota,
        reconcile.raises(),
        reconcile.raises("ApplySucceeded", "Ready"),
    )
    run_steps(
        case,
        check.condition("DriftJobSucceeded", "False", "JobCannotStart"),
        check.message_contains("DriftJobSucceeded", "exceeded quota"),
    )
    run_steps(
        case,
        check.message_contains("ConditionChanged", "JobCannotStart"),
        inject.clear_api_faults,
        reconcile.requeues(delays.POLL),
    )
    assert case.status_and_reason("DriftJobSucceeded") in (shown, "Unknown/DriftJobRunning")


def test_rejected_restore_is_reported(machine_case: Case) -> None:
    case = machine_case
    run_steps(
        case,
        given.provisioned,
        do.request_restore,
        inject.exceeded_job_quota,
        reconcile.raises(),
        reconcile.raises(),
        check.message_contains("ConditionChanged", "JobCannotStart"),
    )
    assert case.status_and_reason("RestoreJobSucceeded") == "False/JobCannotStart"
    assert case.message("RestoreJobSucceeded").startswith("The restore Job cannot be started: ")
    run_steps(
        case, inject.clear_api_faults, reconcile.starts("restore"), check.no_condition("RestoreJobSucceeded")
    )


# Rejected Secrets and RBAC resources


def test_rejected_inputs_secret_is_reported_while_the_job_waits(machine_case: Case) -> None:
    """The Job already exists and is shown as active. It is recreated until its Secret is accepted."""
    case = machine_case
    run_steps(
        case,
        given.new_object,
        inject.exceeded_secret_quota,
        reconcile.raises(),
        check.message_contains("ApplyJobSucceeded", "exceeded quota"),
    )
    message = case.message("ApplyJobSucceeded")
    assert message.startswith(f"Job {name_of(case.job('apply'))}: ")
    for scenario in (
        Scenario(reconcile.requeues(delays.POLL)),
        Scenario(
            do.wait(delays.OVER_A_MINUTE),
            reconcile.requeues(delays.IMMEDIATE, "JobCannotStart"),
            do.collect_garbage,
            reconcile.raises(),
        ),
    ) * 2:
        run_steps(case, scenario, check.event_once("JobFailed"))
        assert case.message("ApplyJobSucceeded") == message
    run_steps(
        case,
        inject.clear_api_faults,
        do.wait(delays.OVER_A_MINUTE),
        reconcile.requeues(delays.IMMEDIATE),
        do.collect_garbage,
        reconcile.starts("apply"),
        check.condition("ApplyJobSucceeded", "Unknown", "NoApplyYet"),
    )


def test_rejected_inputs_secret_of_a_destroy_does_not_allow_an_abandon(case: Case) -> None:
    run_steps(
        case,
        given.provisioned,
        do.abandon,
        do.delete,
        inject.exceeded_secret_quota,
        reconcile.raises(),
        check.message_contains("Deleting", "exceeded quota"),
    )
    for _ in range(2):
        run_steps(
            case,
            reconcile.requeues(delays.POLL, "JobCannotStart"),
            check.message_contains("ApplyJobSucceeded", "exceeded quota"),
        )
        run_steps(
            case,
            check.offers_retain("ApplyJobSucceeded"),
            do.wait(delays.OVER_A_MINUTE),
            reconcile.requeues(delays.IMMEDIATE),
            do.collect_garbage,
            reconcile.raises(),
        )
    run_steps(
        case,
        inject.clear_api_faults,
        reconcile.requeues(delays.POLL),
        do.wait(delays.OVER_A_MINUTE),
        reconcile.requeues(delays.IMMEDIATE),
        do.collect_garbage,
        reconcile.starts("destroy"),
        check.condition("ApplyJobSucceeded", "True", "ApplySucceeded"),
    )
    run_steps(case, do.succeed_job, reconcile.finishes_destroy)


def test_secret_content_quoted_by_a_webhook_is_not_shown(machine_case: Case) -> None:
    case = machine_case
    run_steps(case, given.new_object)
    reject(case, "secrets", forbidden(f"{DENIED}tfvars hold {QUOTED}"))
    run_steps(case, reconcile.raises())
    assert DENIED.rstrip(": ") in case.message("ApplyJobSucceeded")
    assert QUOTED not in str(case.object)
    assert QUOTED not in str(case.harness.events.events)


@pytest.mark.parametrize(
    ("resource", "kind", "name", "condition", "reason"),
    [
        ("secrets", SECRET, names.credential_mirror(IDENTITY), "CredentialsMirrored", "MirrorFailed"),
        ("serviceaccounts", SERVICE_ACCOUNT, "captf-runner", "RunnerRBACReady", "RBACFailed"),
        ("rolebindings", ROLE_BINDING, "captf-runner", "RunnerRBACReady", "RBACFailed"),
    ],
)
def test_rejected_credentials_are_reported_until_they_are_accepted(
    machine_case: Case, resource: str, kind: Kind, name: str, condition: str, reason: str
) -> None:
    case = machine_case
    case.provision()
    case.harness.client.delete(kind, name, TEAM, propagation_policy="Background")
    reject(case, resource, forbidden(f"{DENIED}it holds {QUOTED}"))
    for _ in range(2):
        run_steps(case, reconcile.raises())
        assert case.status_and_reason(condition) == f"False/{reason}"
        message = case.message(condition)
        assert DENIED.rstrip(": ") in message
        assert "or permission that rejects the request" in message
        assert resource != "secrets" or QUOTED not in str(case.object)
    run_steps(case, inject.clear_api_faults, do.settle)
    assert case.status_and_reason(condition).startswith("True/")


# Rejected pods


@pytest.mark.parametrize("deleting", [False, True])
def test_job_without_a_pod_is_reported_until_it_has_one(machine_case: Case, deleting: bool) -> None:
    """A LimitRange, pod quota or Pod Security rejects the pod and not the Job, so only the Job's events show it."""
    case = machine_case
    case.provision()
    if deleting:
        case.delete()
        op, type_ = "destroy", "ApplyJobSucceeded"
    else:
        case.advance(2000)
        op, type_ = "drift", "DriftJobSucceeded"
    assert case.reconcile() == 60
    job = case.job(op)
    case.advance(119)
    case.reconcile()
    assert case.status_and_reason(type_) != "False/JobCannotStart"
    case.advance(1)
    for _ in range(2):
        assert case.reconcile() == 60
        assert case.status_and_reason(type_) == "False/JobCannotStart"
        assert case.message(type_).startswith(f"Job {name_of(job)}: no pod was created")
        assert f"kubectl describe job -n {TEAM} {name_of(job)}" in case.message(type_)
    case.harness.start_pod(job)
    assert case.reconcile() == 60
    assert case.status_and_reason(type_) == ("True/ApplySucceeded" if deleting else "Unknown/DriftJobRunning")
    case.end()
    case.reconcile()
    assert case.status_and_reason(type_) == ("True/DestroySucceeded" if deleting else "True/DriftChecked")
    assert case.released is deleting


def test_deleted_pod_is_not_reported_as_rejected(machine_case: Case) -> None:
    """A Job whose pod was deleted has no pod until the Job controller fails it, but nothing was rejected."""
    case = machine_case
    case.provision()
    case.advance(2000)
    assert case.reconcile() == 60
    job = case.job("drift")
    status: Object = {"status": {"active": 1}}
    case.harness.client.patch(JOB, name_of(job), status, TEAM, subresource="status")
    case.advance(300)
    assert case.reconcile() == 60
    assert case.status_and_reason("DriftJobSucceeded") == "Unknown/DriftJobRunning"


def test_failure_event_has_the_error_and_then_the_retry_time(machine_case: Case) -> None:
    """The event is one sentence, even if Terraform's error ends with a period."""
    case = machine_case
    case.add()
    case.settle()
    case.end("failed", tail="Error: The quota is used up.")
    case.reconcile()
    (note,) = case.event_messages("JobFailed")
    assert "Error: The quota is used up; the next attempt starts no earlier than " in note
