"""Tests of the condition `RequestRejected`. `tests/chaos/test_lasting_rejections.py` rejects each request in turn."""

from __future__ import annotations

import pytest
from tests.support.deletion_case import Case
from tests.support.steps import check, do, given, inject, reconcile, run_steps

from captf_controllers.advice.classification import classify
from captf_controllers.api import names
from captf_controllers.api.annotations import BLOCK_MOVE
from captf_controllers.controllers.setup import RETRY_LIMITS
from captf_controllers.jobs.views import view_job
from captf_controllers.status.rejections import safe_message
from captf_runtime.client import ApiError
from captf_runtime.objects import JOB, annotations_of, name_of, namespace_of
from captf_runtime.queue.ratelimit import RateLimiter
from captf_runtime.testing.faults import Match, error, unavailable

DENIED = 'admission webhook "rules.example.com" denied the request'
is_reported = check.condition("RequestRejected", "True", "RequestRejected")
is_not_reported = check.no_condition("RequestRejected")


def reject(case: Case, match: Match, message: str = DENIED, code: int = 400) -> None:
    case.harness.server.faults.clear()
    case.harness.server.faults.add(match, error(code, "", message))


def own_patch(case: Case, subresource: str = "") -> Match:
    return Match("patch", f"{case.kind.lower()}s", subresource=subresource)


def finish_first_apply(case: Case) -> None:
    run_steps(case, given.new_object, reconcile.starts("apply"), do.succeed_job)


def has_alert(case: Case) -> bool:
    return 'reason="RequestRejected"} 1' in case.harness.scrape()


@pytest.mark.parametrize("code", [400, 405, 500])
def test_only_the_condition_is_written_if_the_object_cannot_be_patched(case: Case, code: int) -> None:
    finish_first_apply(case)
    before = case.status
    reject(case, own_patch(case), code=code)
    run_steps(case, reconcile.raises(), is_reported)
    others = {
        field: [one for one in case.status[field] if one["type"] != "RequestRejected"]
        for field in ("conditions", "conditionFacts")
    }
    assert case.status | others == before
    assert has_alert(case)
    run_steps(case, inject.clear_api_faults, do.reconcile_once, is_not_reported)
    assert not has_alert(case)


def test_other_error_neither_starts_nor_ends_the_report(machine_case: Case) -> None:
    case = machine_case
    finish_first_apply(case)
    for expected in (is_not_reported, is_reported):
        case.harness.server.faults.clear()
        case.harness.server.faults.add(own_patch(case), unavailable())
        run_steps(case, reconcile.raises(), expected)
        reject(case, own_patch(case))
        run_steps(case, reconcile.raises())


def test_alert_reports_an_object_whose_status_cannot_be_written(case: Case) -> None:
    finish_first_apply(case)
    reject(case, own_patch(case, "status"))
    run_steps(case, reconcile.raises(), is_not_reported)
    assert has_alert(case)


@pytest.mark.parametrize("deleting", [False, True])
def test_changing_port_in_the_error_causes_no_write(case: Case, deleting: bool) -> None:
    run_steps(case, *((given.provisioned, do.delete) if deleting else (given.new_object,)))
    versions = []
    for port in (40001, 40002, 40003):
        message = (
            f'failed calling webhook "rules.example.com": failed to call webhook: read tcp 127.0.0.1:{port}'
        )
        reject(case, Match("create", "jobs"), message, 500)
        run_steps(case, reconcile.raises(), is_reported)
        versions.append(case.object["metadata"]["resourceVersion"])
    assert versions[1] == versions[2]
    assert classify(case.object).reason == ("Deleting" if deleting else "JobCannotStart")
    reject(case, Match("create", "jobs"))
    run_steps(case, reconcile.raises(), check.message_contains("RequestRejected", DENIED))


@pytest.mark.parametrize(
    "cause",
    [
        'failed calling webhook "rules.example.com": received invalid webhook response: expected response.uid=',
        "failed to encrypt: the KMS key is disabled, request ",
    ],
)
def test_changing_id_in_an_internal_error_causes_no_write(machine_case: Case, cause: str) -> None:
    finish_first_apply(machine_case)
    versions = set()
    for request_id in ("7f3a", "91bc"):
        reject(machine_case, own_patch(machine_case), f"Internal error occurred: {cause}{request_id}", 500)
        run_steps(machine_case, reconcile.raises(), is_reported)
        versions.add(machine_case.object["metadata"]["resourceVersion"])
    assert len(versions) == 1


@pytest.mark.real_apiserver
def test_message_about_a_mutated_job_has_the_cause_instead_of_the_pod_template(machine_case: Case) -> None:
    run_steps(machine_case, given.new_object, reconcile.starts("apply"))
    job = machine_case.job()
    mutation = {"spec": {"template": {"spec": {"hostname": "mutated"}}}}
    with pytest.raises(ApiError) as raised:
        machine_case.harness.client.patch(JOB, name_of(job), mutation, namespace_of(job))
    assert safe_message(raised.value).endswith("is invalid: spec.template: Invalid value: field is immutable")


def test_job_that_cannot_be_marked_is_reported_without_affecting_readiness(case: Case) -> None:
    finish_first_apply(case)
    reject(case, Match("patch", "jobs"), "spec.template: field is immutable", 422)
    assert 0 < case.settle() <= 60
    run_steps(
        case,
        check.message_contains("RequestRejected", "field is immutable"),
        check.condition("Ready", "True", "Ready"),
        check.no_condition("Stalled"),
    )
    run_steps(case, inject.clear_api_faults, do.reconcile_once, is_not_reported)
    assert view_job(case.jobs("apply")[0]).is_recorded


def test_job_that_cannot_be_marked_has_one_event_even_after_a_later_job(machine_case: Case) -> None:
    finish_first_apply(machine_case)
    reject(machine_case, Match("patch", "jobs", subresource=""))
    run_steps(machine_case, do.settle, do.wait(2000), do.settle, do.succeed_job, do.settle)
    assert len(machine_case.event_messages("JobSucceeded")) == 1


def test_applied_inputs_and_backup_are_stored_after_the_rejection_ends(machine_case: Case) -> None:
    case = machine_case
    finish_first_apply(case)
    reject(case, Match("create", "secrets"))
    run_steps(case, do.settle, is_reported, check.condition("Ready", "True", "Ready"))
    assert not all(map(case.has_secret, case.inputs_secrets))
    run_steps(case, inject.clear_api_faults, do.settle, is_not_reported)
    assert all(map(case.has_secret, case.inputs_secrets))
    assert case.backups()


def test_rejected_record_of_an_apply_does_not_keep_its_per_run_secret(cluster_case: Case) -> None:
    """That Secret may have bootstrap data, and the next attempt to store the record needs nothing from it."""
    case = cluster_case
    run_steps(case, given.provisioned, do.change_variables, reconcile.starts("apply"))
    run_secret = names.per_run_secret(name_of(case.unfinished_jobs()[0]))
    do.succeed_job(case)
    reject(case, Match("patch", "secrets", name=names.durable_inputs_secret(case.kind, case.name)))
    run_steps(case, do.reconcile_once, is_reported)
    assert not case.has_secret(run_secret)

    run_steps(case, do.require_manual_approval, do.revert_variables, reconcile.starts("plan"))


@pytest.mark.parametrize(("failing", "longest"), [(1, 60), (600, 60), (1200, 120)])
def test_backoff_exceeds_a_minute_only_if_many_objects_fail(failing: int, longest: int) -> None:
    limiter: RateLimiter[int] = RateLimiter(RETRY_LIMITS)
    assert max(limiter.when(key, 0) for _ in range(20) for key in range(failing)) == longest
    assert limiter.when(failing, 0) == RETRY_LIMITS.base


@pytest.mark.parametrize(
    ("code", "message"),
    [
        (400, f"{DENIED}: it holds hunter2"),
        (
            500,
            'failed calling webhook "rules.example.com": failed to call webhook: '
            'an error on the server ("cannot parse hunter2") has prevented the request from succeeding',
        ),
    ],
)
def test_error_that_the_controller_logs_does_not_quote_a_secret(
    machine_case: Case, code: int, message: str
) -> None:
    given.new_object(machine_case)
    reject(machine_case, Match("create", "secrets"), message, code)
    with pytest.raises(ApiError, match=r"rules\.example\.com") as raised:
        machine_case.reconcile()
    assert "hunter2" not in f"{raised.value} {raised.value!r} {machine_case.object}"


def test_object_is_requeued_if_the_removal_of_the_condition_conflicts(machine_case: Case) -> None:
    """The other write may have changed only the status, which enqueues nothing while the condition is set."""
    case = machine_case
    finish_first_apply(case)
    reject(case, Match("patch", "jobs"))
    run_steps(case, do.settle, is_reported, inject.clear_api_faults)
    case.harness.server.faults.add(own_patch(case, "status"), error(409, "Conflict"))
    assert 0 < case.reconcile() <= 60
    run_steps(case, is_reported, inject.clear_api_faults)
    assert case.reconcile() > 60
    run_steps(case, is_not_reported)


def test_reconcile_that_patches_only_annotations_removes_the_condition(case: Case) -> None:
    """An externally managed object reads its run lease before it removes the block-move annotation."""
    run_steps(case, given.provisioned, do.mark_externally_managed)
    reject(case, Match("get", "leases"), code=403)
    run_steps(case, reconcile.raises(), is_reported, inject.clear_api_faults)
    assert BLOCK_MOVE in annotations_of(case.object)
    case.reconcile()
    assert BLOCK_MOVE not in annotations_of(case.object)
    run_steps(case, is_not_reported)
