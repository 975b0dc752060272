"""Tests of a live object whose state is lost, and of the recovery options that its condition suggests."""

from __future__ import annotations

import pytest
from tests.support.deletion_case import Case, image_of
from tests.support.environment import DIGEST, TEAM
from tests.support.owned_objects import patch_metadata
from tests.support.steps import Scenario, check, delays, do, given, inject, reconcile, run_steps, scenarios

from captf_runtime.objects import SECRET, annotations_of

INPUTS_HASH = "captf.io/inputs-hash"


@pytest.fixture
def case(machine_case: Case) -> Case:
    return machine_case


@scenarios(Scenario(inject.lost_state), Scenario(inject.lost_inputs_secrets, do.delete_all_jobs))
def test_missing_or_empty_state_is_restored_on_request(case: Case, scenario: Scenario) -> None:
    case.provision()
    patch_metadata(case, case.states(), annotations={INPUTS_HASH: None})
    run_steps(
        case,
        scenario,
        reconcile.requeues(delays.POLL, "StateLost"),
        check.message_contains("StateReadable", "captf.io/restore-state"),
        do.request_restore,
        reconcile.starts("restore"),
    )
    run_steps(
        case,
        do.succeed_job,
        do.settle,
        check.condition("StateReadable", "True", "StateRead"),
        check.condition("RestoreJobSucceeded", "True", "StateRestored"),
    )


@scenarios(Scenario(inject.lost_state), Scenario(inject.corrupt_state), Scenario(inject.lost_all_secrets))
def test_loss_of_the_state_is_no_change_of_the_inputs(case: Case, scenario: Scenario) -> None:
    run_steps(case, given.provisioned, do.settle, scenario, do.settle)
    assert case.status_and_reason("StateReadable").startswith("False/")
    assert case.status_and_reason("InputsApplied") == "True/InputsApplied"


def test_edit_during_the_loss_of_the_state_is_pending(mutable_case: Case) -> None:
    run_steps(
        mutable_case,
        given.provisioned,
        inject.lost_state,
        do.settle,
        check.condition("InputsApplied", "True", "InputsApplied"),
        do.change_variables,
        do.settle,
        check.condition("InputsApplied", "False", "ApplyPending"),
    )


def test_state_deleted_during_adoption_is_reported_as_lost(case: Case) -> None:
    """If the state counted as never created, the next apply would duplicate the infrastructure."""
    run_steps(case, given.running_apply, do.succeed_job)
    case.harness.write_watch.watch(
        lambda _: case.remove_secrets(one for one in case.states() if INPUTS_HASH in annotations_of(one))
    )
    run_steps(case, do.settle, reconcile.requeues(delays.POLL, "StateLost"), check.event_once("JobCreated"))


def test_restore_clears_the_record_of_an_unconfirmed_apply(case: Case) -> None:
    run_steps(
        case,
        given.running_apply,
        do.write_state,
        do.fail_job,
        do.settle,
        inject.lost_state,
        inject.lost_inputs_secrets,
    )
    case.annotate(unconfirmed_apply="captf-m-m1-apply-a1-abcdef")
    run_steps(case, do.request_restore, reconcile.starts("restore"), do.succeed_job)
    case.reconcile()
    run_steps(case, check.not_annotated("unconfirmed-apply"))


def test_inputs_record_without_files_is_not_applied(case: Case) -> None:
    """Applying an empty root module instead would destroy the existing resources."""
    case.provision()
    patch_metadata(case, case.states(), annotations={INPUTS_HASH: None})
    for record in case.inputs_secrets:
        case.harness.client.patch(SECRET, record, {"data": {"main.tf.json": None}}, TEAM)
    run_steps(case, do.delete_all_jobs, do.settle, reconcile.requeues(delays.POLL, "StateLost"))
    assert case.jobs() == []


def test_chunks_keep_their_owner_while_a_job_may_be_writing_them(case: Case) -> None:
    """The run lease reveals a Job that is not in the cache yet. Patching its state would make its next write fail."""
    case.provision()
    patch_metadata(case, case.states(), ownerReferences=None)
    before = case.states()
    run_steps(case, do.hold_run_lease_for_missing_job, do.settle)
    assert case.states() == before
    run_steps(case, do.wait(delays.OVER_A_MINUTE), do.settle, check.event_once("OwnerReferencesRepaired"))
    assert case.states()[0]["metadata"]["ownerReferences"]


def test_machine_without_an_inputs_hash_applies_its_stored_inputs_with_the_pinned_digest(case: Case) -> None:
    case.provision()
    inputs_hash = annotations_of(case.states()[0])[INPUTS_HASH]
    stored = case.files_of(case.inputs_secrets[1])
    run_steps(case, do.delete_all_jobs, do.change_cluster_exports)
    patch_metadata(case, case.states(), annotations={INPUTS_HASH: None})
    run_steps(case, reconcile.starts("apply"))
    job = case.job("apply")
    assert image_of(job).endswith(DIGEST)
    assert case.run_files(job) == stored
    run_steps(case, do.succeed_job, do.settle, check.condition("Ready", "True", "Ready"))
    assert annotations_of(case.states()[0])[INPUTS_HASH] == inputs_hash
    assert not case.unfinished_jobs()
