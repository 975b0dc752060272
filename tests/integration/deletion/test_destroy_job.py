"""The destroy Job: when it starts, which inputs it uses, and how it is retried."""

from __future__ import annotations

import re

import pytest
from tests.support.deletion_case import Case, arguments_of, credentials_of, image_of
from tests.support.environment import DIGEST, OUTPUTS, RUNNER_IMAGE, TEAM
from tests.support.owned_objects import MIRROR, reference_to, remove, runner_objects
from tests.support.steps import (
    Scenario,
    Step,
    check,
    delays,
    do,
    given,
    inject,
    reconcile,
    run_steps,
    scenarios,
)

from captf_controllers.api import names
from captf_controllers.api.kinds import TERRAFORM_PLAN
from captf_runtime.client.errors import ApiError
from captf_runtime.objects import (
    CONFIG_MAP,
    JOB,
    LEASE,
    ROLE_BINDING,
    SERVICE_ACCOUNT,
    Object,
    name_of,
    uid_of,
)

# Starting the destroy


@pytest.mark.acceptance("DJ1")
def test_deletion_starts_a_destroy_job(case: Case) -> None:
    job = case.destroying()
    assert re.fullmatch(rf"captf-{case.short}-{case.name}-destroy-a1-[0-9a-f]{{6}}", name_of(job))
    assert case.status["activeJob"]["name"] == name_of(job)
    assert case.created_jobs() == [name_of(job)] == [case.holder()]
    assert_unguarded(job)
    assert image_of(job) == f"example.com/modules/x@{DIGEST}"
    assert job["spec"]["template"]["spec"]["initContainers"][0]["image"] == RUNNER_IMAGE
    run_steps(case, check.message_contains("Deleting", "destroy Job {job}"), check.no_event("DigestUnknown"))


@pytest.mark.acceptance("DJ2")
def test_only_destroy_jobs_start_during_deletion(case: Case) -> None:
    case.provision(drift={"intervalSeconds": 300})
    if case.kind != "TerraformCluster":
        exports = {**OUTPUTS["TerraformCluster"], "exports": {"network_id": "net-2"}}
        case.harness.write_state("TerraformCluster", "prod", outputs=exports)
    run_steps(case, do.delete, reconcile.starts("destroy"))
    for round_ in range(4):
        if case.kind != "TerraformMachine":
            case.spec(variables={"round": round_})
        run_steps(
            case,
            reconcile.requeues(delays.POLL),
            reconcile.requeues(delays.POLL),
            do.fail_job,
            do.wait(seconds=10800),
            reconcile.starts("destroy"),
        )
    assert len(case.created_jobs()) == 5
    assert case.jobs("drift") == case.jobs("refresh") == []


@pytest.mark.acceptance("DJ3")
def test_pending_manual_plan_does_not_block_the_destroy(cluster_case: Case) -> None:
    case = cluster_case
    case.provision(applyPolicy="Manual")
    metadata = {
        "name": "c1-plan",
        "labels": names.owner_labels(case.kind, case.name),
        "ownerReferences": [reference_to(case) | {"controller": True}],
    }
    spec = {
        "reason": "Manual",
        "targetRef": {"kind": case.kind, "name": case.name},
        "inputsHash": "h2:" + "1" * 64,
        "planHash": "h1:" + "2" * 64,
        "summary": {"create": 1},
    }
    plan = case.harness.create(TERRAFORM_PLAN, {"metadata": metadata, "spec": spec}, TEAM)
    run_steps(case, do.change_variables, do.delete, reconcile.starts("destroy"))
    assert_unguarded(case.job())
    assert case.harness.client.get(TERRAFORM_PLAN, "c1-plan", TEAM) == plan
    assert "spec.approved" not in case.message("ApplyJobSucceeded")


@pytest.mark.acceptance("DJ3")
def test_blocked_apply_does_not_block_the_destroy(mutable_case: Case) -> None:
    case = mutable_case
    run_steps(
        case,
        given.provisioned,
        do.change_variables,
        reconcile.starts("apply"),
        do.block_job_on_destructive_plan,
        do.settle,
    )
    run_steps(
        case,
        check.condition("ApplyJobSucceeded", "False", "DestructivePlanBlocked"),
        do.delete,
        reconcile.starts("destroy"),
    )
    run_steps(
        case,
        check.condition("ApplyJobSucceeded", "Unknown", "ApplyWithdrawn"),
        check.message_contains("ApplyJobSucceeded", "no longer needs approval"),
    )
    assert_unguarded(case.job())


def assert_unguarded(job: Object) -> None:
    arguments = arguments_of(job)
    assert "--op=destroy" in arguments
    for flag in ("--guard-deletes", "--expect-plan", "--allow-deletes-hash", "--plan-key-file"):
        assert not any(argument.startswith(flag) for argument in arguments)
    assert not any(volume["name"] == "plan-key" for volume in job["spec"]["template"]["spec"]["volumes"])


@pytest.mark.acceptance("DJ4")
def test_destroy_skips_the_job_policy_check(case: Case) -> None:
    case.provision()
    case.spec(jobs={"activeDeadlineSeconds": 300, "lockTimeoutSeconds": 300})
    if case.kind != "TerraformMachine":
        run_steps(case, do.change_variables, reconcile.requeues(delays.NEEDS_USER, "JobPolicyInvalid"))
    run_steps(case, do.delete, reconcile.starts("destroy"))
    assert case.job()["spec"]["activeDeadlineSeconds"] == 300
    assert "--lock-timeout=300" in arguments_of(case.job())


@pytest.mark.acceptance("DJ5")
def test_missing_dependencies_do_not_block_the_destroy(case: Case) -> None:
    source = {"metadata": {"name": "extra", "labels": {"captf.io/variables": "true"}}, "data": {"a": "1"}}
    case.add(variablesFrom=[{"configMapRef": {"name": "extra"}}])
    case.harness.create(CONFIG_MAP, source, TEAM)
    case.harness.provision(case.kind, case.name)
    before = case.harness.condition(case.kind, case.name, "DependenciesReady")
    case.harness.client.delete(CONFIG_MAP, "extra", TEAM, propagation_policy="Background")
    if case.kind != "TerraformCluster":
        case.remove_secret(f"{case.name}-bootstrap")
    case.remove_owner()
    case.delete()
    assert case.reconcile() == 60
    assert case.job("destroy")
    after = case.harness.condition(case.kind, case.name, "DependenciesReady")
    assert (after["status"], after["reason"]) == (before["status"], before["reason"])
    assert after["lastTransitionTime"] == before["lastTransitionTime"]


# Inputs


def rendered(case: Case, *steps: Step) -> dict[str, bytes]:
    """Run the steps and return the root module files of the Job that is then running."""
    run_steps(case, *steps)
    return case.run_files(case.job())


@pytest.mark.acceptance("DJ6")
@pytest.mark.parametrize("durable_secret", ["there", "gone"])
def test_destroy_uses_the_applied_inputs(case: Case, durable_secret: str) -> None:
    files = rendered(case, given.running_apply)
    run_steps(case, do.succeed_job, do.settle)
    if durable_secret == "gone":
        case.remove_secret(case.inputs_secrets[0])
    assert rendered(case, do.delete, reconcile.starts("destroy")) == files
    assert set(files) == {"main.tf.json", "terraform.tfvars.json"}


@pytest.mark.acceptance("DJ6")
@scenarios(
    Scenario(do.change_variables),
    Scenario(do.change_variables, reconcile.starts("apply"), do.block_job_on_destructive_plan, do.settle),
    Scenario(
        do.change_variables,
        reconcile.starts("apply"),
        do.fail_job_in_validation,
        reconcile.requeues(delays.FIRST_BACKOFF),
    ),
)
def test_destroy_ignores_inputs_that_never_changed_resources(mutable_case: Case, scenario: Scenario) -> None:
    files = rendered(mutable_case, given.running_apply)
    assert (
        rendered(mutable_case, do.succeed_job, do.settle, scenario, do.delete, reconcile.starts("destroy"))
        == files
    )


@pytest.mark.acceptance("DJ6")
def test_destroy_uses_the_inputs_of_a_failed_apply_that_may_have_changed_resources(
    mutable_case: Case,
) -> None:
    attempt = rendered(mutable_case, given.provisioned, do.change_variables, reconcile.starts("apply"))
    assert b'"size"' in b"".join(attempt.values())
    assert (
        rendered(
            mutable_case,
            do.fail_job,
            reconcile.requeues(delays.FIRST_BACKOFF),
            do.delete,
            reconcile.starts("destroy"),
            check.event_once("DestroyInputsMismatch"),
        )
        == attempt
    )


@pytest.mark.acceptance("DJ7")
def test_destroy_uses_the_current_spec_if_the_inputs_secrets_are_lost(mutable_case: Case) -> None:
    files = rendered(
        mutable_case,
        given.provisioned,
        inject.lost_inputs_secrets,
        do.change_variables,
        do.delete,
        reconcile.starts("destroy"),
    )
    assert b'"size":2' in b"".join(files.values()).replace(b" ", b"")


@pytest.mark.acceptance("DJ9")
@scenarios(
    Scenario(do.delete),
    Scenario(
        do.remove_all_finalizers,
        do.delete_without_extra_finalizer,
        do.recreate,
        do.change_image,
        do.settle,
        check.provisioned,
        do.delete,
    ),
)
def test_machine_is_destroyed_with_the_recorded_image_and_identity(
    machine_case: Case, scenario: Scenario
) -> None:
    case, harness = machine_case, machine_case.harness
    harness.add_identity("old")
    harness.add_identity("new")
    harness.provisioned("TerraformCluster", "prod", defaults={"identityRef": {"name": "old"}})
    harness.provisioned(case.kind, case.name)
    harness.patch("TerraformCluster", "prod", {"spec": {"defaults": {"identityRef": {"name": "new"}}}})
    run_steps(case, scenario, reconcile.starts("destroy"))
    assert image_of(case.job()) == f"example.com/modules/x@{DIGEST}"
    assert credentials_of(case.job()) == "captf-creds-old"
    run_steps(case, do.succeed_job, reconcile.finishes_destroy)
    assert not case.has_secret("captf-creds-old")


# Leases


@pytest.mark.acceptance("DJ11")
def test_cluster_waits_for_machine_operations(cluster_case: Case) -> None:
    case = cluster_case
    run_steps(
        case,
        given.provisioned,
        do.start_machine_operation,
        do.delete,
        reconcile.requeues(delays.BLOCKED),
        reconcile.requeues(delays.BLOCKED),
        check.message_contains("ApplyJobSucceeded", "captf-m9"),
    )
    assert case.status_and_reason("ApplyJobSucceeded") == "Unknown/WaitingForMachineOperations"
    holders = case.holder(), case.holder_of(names.cluster_lease(TEAM, "c1"))
    remove(case, LEASE, names.run_lease(names.state_suffix(TEAM, "TerraformMachine", "m9")))
    run_steps(case, reconcile.starts("destroy"))
    assert set(holders) == {name_of(case.job())}


@pytest.mark.acceptance("DJ12", "HD21")
@pytest.mark.parametrize(
    ("scenario", "op"),
    [
        (Scenario(given.provisioned, do.delete), "destroy"),
        (Scenario(given.held_deletion, do.request_restore), "restore"),
    ],
)
def test_machine_waits_for_a_cluster_operation(
    member_case: Case, scenario: Scenario, op: reconcile.Operation
) -> None:
    case, type_ = member_case, "RestoreJobSucceeded" if op == "restore" else "ApplyJobSucceeded"
    run_steps(
        case,
        scenario,
        do.start_cluster_operation,
        reconcile.requeues(delays.BLOCKED),
        reconcile.requeues(delays.BLOCKED),
        check.condition(type_, "Unknown", "WaitingForClusterOperation"),
    )
    assert op == "destroy" or case.status_and_reason("ApplyJobSucceeded") == "True/ApplySucceeded"
    run_steps(
        case,
        check.message_contains(type_, do.OTHER_JOB),
        check.offers_retain(type_),
        check.event_once("WaitingForClusterOperation"),
    )
    run_steps(
        case, check.nothing_acquired, do.delete_other_job, do.wait(delays.OVER_A_MINUTE), reconcile.starts(op)
    )


# Credentials


@pytest.mark.acceptance("DJ14", "DJ15")
@scenarios(Scenario(do.settle), Scenario(do.delete, reconcile.starts("destroy")))
def test_credentials_are_prepared_for_a_live_object_and_before_a_destroy(
    case: Case, scenario: Scenario
) -> None:
    run_steps(
        case,
        given.provisioned,
        inject.lost_mirror,
        inject.lost_service_account,
        inject.lost_role_binding,
        scenario,
    )
    assert case.has_secret(MIRROR)
    assert runner_objects(case.harness) == {SERVICE_ACCOUNT, ROLE_BINDING}


@pytest.mark.acceptance("DJ14")
@scenarios(
    Scenario(given.provisioned, do.disallow_namespace, do.settle, check.no_event("JobCreated")),
    Scenario(given.running_apply, do.disallow_namespace, reconcile.requeues(delays.POLL)),
)
def test_live_object_checks_credentials_on_every_reconcile(case: Case, scenario: Scenario) -> None:
    run_steps(case, scenario, check.condition("IdentityAllowed", "False", "NamespaceNotAllowed"))


# Results and retries


@pytest.mark.acceptance("DJ20", "DJ26")
def test_failed_destroy_is_retried_with_backoff_and_reported(case: Case) -> None:
    case.destroying()
    assert case.fail(5) == [60, 120, 600, 600, 600]
    run_steps(
        case,
        reconcile.requeues(delays.MAX_BACKOFF),
        check.condition("ApplyJobSucceeded", "False", "DestroyFailed"),
        check.message_contains("ApplyJobSucceeded", "Error: boom"),
    )
    run_steps(
        case,
        check.offers_retain("ApplyJobSucceeded"),
        check.offers_abandon("ApplyJobSucceeded"),
        check.no_event("JobInterrupted"),
    )
    assert [name.split("-")[-2] for name in case.created_jobs()] == ["a1", "a2", "a3", "a4", "a5"]
    assert f'captf_jobs_total{{kind="{case.kind}",op="destroy",result="failed"}} 5.0' in case.harness.scrape()
    notes = case.event_messages("JobFailed")
    assert [len(note.encode()) <= 512 for note in notes] == [True] * 5
    assert "a backoff of 60 s after 1 failure" in notes[0]


@pytest.mark.acceptance("DJ20", "DJ24")
def test_no_job_starts_during_the_backoff(case: Case) -> None:
    run_steps(
        case,
        given.running_destroy,
        do.fail_job,
        reconcile.requeues(delays.FIRST_BACKOFF),
        do.wait(seconds=45),
        reconcile.requeues(delays.FIRST_BACKOFF - 45, "DestroyFailed"),
    )
    before = case.object
    run_steps(case, do.wait(seconds=14), reconcile.requeues(delays.FIRST_BACKOFF - 45 - 14))
    assert case.object == before
    run_steps(case, do.wait(seconds=1), reconcile.starts("destroy"))


@pytest.mark.acceptance("DJ21")
def test_destroy_that_exceeds_its_deadline_is_a_failure_and_not_an_interruption(case: Case) -> None:
    case.destroying()
    assert case.fail(4, "deadline") == [60, 120, 600, 600]
    run_steps(
        case,
        reconcile.requeues(delays.MAX_BACKOFF),
        check.condition("ApplyJobSucceeded", "False", "JobDeadlineExceeded"),
        check.no_event("JobInterrupted"),
    )
    assert len(case.event_messages("JobDeadlineExceeded")) == 4


@pytest.mark.acceptance("DJ23")
@pytest.mark.parametrize(
    ("act", "how"), [(do.evict_job, "interrupted"), (do.delete_running_job, "deleted while it was running")]
)
def test_interrupted_destroy_is_retried_without_backoff(case: Case, act: Step, how: str) -> None:
    job = case.destroying()
    before = case.harness.condition(case.kind, case.name, "ApplyJobSucceeded")
    run_steps(
        case,
        act,
        reconcile.starts("destroy"),
        reconcile.requeues(delays.POLL),
        check.event_once("JobInterrupted", "Warning"),
    )
    run_steps(
        case,
        check.message_starts_with(
            "JobInterrupted", f"destroy Job {name_of(job)} was {how}; it is retried without backoff"
        ),
    )
    assert uid_of(case.job("destroy")) != uid_of(job)
    assert case.harness.condition(case.kind, case.name, "ApplyJobSucceeded") == before


@pytest.mark.acceptance("DJ23")
def test_interruption_is_reported_once_when_the_reconcile_is_retried(case: Case) -> None:
    run_steps(case, given.running_destroy, do.evict_job, inject.failing_object_and_status_patches)
    with pytest.raises(ApiError):
        case.reconcile()
    run_steps(case, inject.clear_api_faults, do.settle, check.event_once("JobInterrupted"))


@pytest.mark.acceptance("DJ23", "HD25")
def test_interruption_keeps_the_condition_of_an_earlier_failure(case: Case) -> None:
    """The condition is kept even if the failed Job is deleted, so that it cannot be derived again."""
    failed = name_of(case.destroying())
    run_steps(
        case,
        do.fail_job,
        reconcile.requeues(delays.FIRST_BACKOFF),
        do.wait(delays.FIRST_BACKOFF),
        reconcile.starts("destroy"),
    )
    remove(case, JOB, failed)
    run_steps(case, do.collect_garbage, do.evict_job, reconcile.starts("destroy"))
    run_steps(
        case,
        check.condition("ApplyJobSucceeded", "False", "DestroyFailed"),
        check.message_contains("ApplyJobSucceeded", failed),
    )


@pytest.mark.acceptance("DJ24", "DJ25")
@pytest.mark.parametrize(
    ("limit", "waits"), [(10, [60, 120, 240, 480, 600, 600]), (0, [600] * 2), (1, [600] * 2), (2, [60, 600])]
)
def test_backoff_doubles_until_the_maximum_or_the_history_limit(
    case: Case, limit: int, waits: list[int]
) -> None:
    case.destroying(jobs={"failedJobsHistoryLimit": limit})
    assert case.fail(len(waits)) == waits


@pytest.mark.acceptance("DJ28")
def test_retry_continues_from_the_state_of_the_failed_attempt(case: Case) -> None:
    run_steps(case, given.running_destroy, do.write_state)
    left = case.files_of(names.state_secret(case.suffix))
    run_steps(
        case,
        do.fail_job,
        reconcile.requeues(delays.FIRST_BACKOFF),
        do.wait(delays.FIRST_BACKOFF),
        reconcile.starts("destroy"),
    )
    assert case.files_of(names.state_secret(case.suffix)) == left
    assert case.status["observedStateSerial"] == 2
    first, second = (
        [one for one in arguments_of(job) if one.startswith(("--state-suffix", "--state-labels"))]
        for job in case.jobs("destroy")
    )
    assert first == second != []
    run_steps(case, do.succeed_job, reconcile.finishes_destroy)


def test_outputs_removed_by_a_partial_destroy_are_not_reported_as_invalid(case: Case) -> None:
    case.destroying()
    before = case.status_and_reason("OutputsValid"), case.status_and_reason("InfrastructureHealthy")
    run_steps(
        case,
        do.write_state,
        do.fail_job,
        reconcile.requeues(delays.FIRST_BACKOFF, "DestroyFailed"),
        check.no_event("OutputsInvalid"),
    )
    assert (case.status_and_reason("OutputsValid"), case.status_and_reason("InfrastructureHealthy")) == before


@pytest.mark.acceptance("DJ26")
def test_destroy_has_no_retry_limit(machine_case: Case) -> None:
    machine_case.destroying()
    assert machine_case.fail(20)[-1] == 600
    assert 'op="destroy",result="failed"} 20.0' in machine_case.harness.scrape()
