"""Deletion with dependents, long names, foreground propagation, external management and a lagging cache."""

from __future__ import annotations

from datetime import timedelta

import pytest
from tests.support.deletion_case import Case
from tests.support.environment import TEAM, Harness
from tests.support.owned_objects import (
    MIRROR,
    assert_secrets_unchanged,
    complete_job_with_running_pod,
    end_pod,
    protected_secrets,
    requests,
    runner_objects,
)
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

from captf_controllers.api import labels, names
from captf_runtime.client.errors import ServiceUnavailable
from captf_runtime.objects import JOB, SECRET, Object, format_time, labels_of, name_of, owner_references
from captf_runtime.testing.faults import Action, Match, forbidden, internal_error, unavailable

FOREGROUND = "foregroundDeletion"


# A cluster waits for its dependents


def test_waiting_for_dependents_records_one_event(cluster_case: Case) -> None:
    case = cluster_case
    case.provision()
    for name in ("m1", "m2"):
        case.harness.add("TerraformMachine", name, cluster="c1")
    run_steps(case, do.delete, reconcile.requeues(delays.BLOCKED))
    case.harness.delete("TerraformMachine", "m1")
    run_steps(
        case,
        reconcile.requeues(delays.BLOCKED),
        check.message_contains("DeletionBlocked", "1 TerraformMachine (m2)"),
    )
    assert sum(note.startswith("DeletionBlocked") for note in case.event_messages("ConditionChanged")) == 1
    case.harness.delete("TerraformMachine", "m2")
    run_steps(case, reconcile.starts("destroy"), check.condition("DeletionBlocked", "False", "NotBlocked"))


def test_terminating_dependents_and_those_of_other_managers_block_the_deletion(cluster_case: Case) -> None:
    run_steps(cluster_case, given.provisioned, do.add_machine)
    harness = cluster_case.harness
    harness.patch("TerraformMachine", "m9", {"metadata": {"labels": {labels.WATCH_FILTER: "theirs"}}})
    harness.keep("TerraformMachine", "m9")
    harness.delete("TerraformMachine", "m9")
    run_steps(cluster_case, do.delete, reconcile.requeues(delays.BLOCKED, "DependentsExist"))


# Names


class LongNamed(Case):
    """An object whose name is too long for a label value."""

    name = "x" + "-long" * 20

    def job(self, op: str = "") -> Object:
        return self.harness.running_job(names.label_value(self.name))


@pytest.mark.parametrize("kind", ["TerraformMachine", "TerraformMachinePool"])
@pytest.mark.parametrize("end", [reconcile.finishes_destroy, reconcile.retains])
def test_object_with_a_long_name_is_destroyed_or_retained(harness: Harness, kind: str, end: Step) -> None:
    case = LongNamed(harness, kind)
    run_steps(
        case,
        given.running_apply,
        do.succeed_job,
        do.settle,
        do.split_state_into_chunks,
        do.add_lock_and_plan_key,
    )
    kept = set(protected_secrets(case) if end is reconcile.retains else map(name_of, case.backups()))
    if end is reconcile.retains:
        run_steps(case, do.set_retain_policy, do.delete, reconcile.retains)
    else:
        run_steps(
            case,
            do.delete,
            reconcile.starts("destroy"),
            do.fail_job,
            reconcile.requeues(delays.FIRST_BACKOFF),
            do.wait(delays.FIRST_BACKOFF),
            reconcile.starts("destroy"),
        )
        assert case.holder() == name_of(case.job())
        run_steps(case, do.succeed_job, reconcile.finishes_destroy)
    run_steps(case, check.cleaned_up)
    assert set(protected_secrets(case)) == kept
    assert not [lease for lease in harness.leases() if case.suffix in lease]


# No owner


def test_new_object_without_an_owner_is_released_immediately(case: Case) -> None:
    run_steps(
        case,
        given.new_object,
        do.remove_owner_references,
        do.delete,
        reconcile.releases_without_destroy,
        check.message_contains("FinalizerRemoved", "no owner"),
    )
    assert requests(case.harness, resource="rolebindings"), "the namespace is swept"
    assert f'name="{case.name}"' not in case.harness.scrape()


def test_object_without_an_owner_leaves_no_inputs(case: Case) -> None:
    run_steps(case, given.running_apply, do.fail_job_in_init, do.settle)
    durable, _ = case.inputs_secrets
    assert case.has_secret(durable)
    run_steps(
        case,
        do.remove_owner_references,
        do.delete,
        reconcile.releases_without_destroy,
        check.message_contains("FinalizerRemoved", "no owner"),
        check.cleaned_up,
    )
    assert not case.has_secret(durable)


def test_owner_reference_with_a_wrong_uid_holds_the_deletion(case: Case) -> None:
    case.provision()
    reference = case.object["metadata"]["ownerReferences"][0]
    case.patch({"metadata": {"ownerReferences": [{**reference, "uid": "forged"}]}})
    run_steps(case, do.delete, reconcile.requeues(delays.POLL, "StaleOwnerReference"))
    case.annotate(destroy_infrastructure=case.uid)
    run_steps(case, reconcile.does_not_requeue(), reconcile.starts("destroy"))


# Finalizers


@scenarios(
    Scenario(do.remove_all_finalizers, do.delete),
    Scenario(do.mark_externally_managed, do.remove_block_move_annotation),
)
def test_externally_managed_or_released_object_is_not_modified(case: Case, scenario: Scenario) -> None:
    run_steps(case, given.provisioned, scenario)
    assert case.reconcile() == 0
    assert case.harness.writes() == []


@scenarios(
    Scenario(
        given.provisioned,
        do.delete_in_foreground,
        reconcile.starts("destroy"),
        reconcile.requeues(delays.POLL),
    ),
    Scenario(
        given.provisioned,
        do.pause,
        do.settle,
        do.delete_in_foreground,
        reconcile.does_not_requeue(),
        check.message_contains("Deleting", "until the object is unpaused"),
    ),
)
def test_foreground_deletion_becomes_background(case: Case, scenario: Scenario) -> None:
    run_steps(case, scenario, check.event_once("ForegroundDeletionConverted"))
    assert FOREGROUND not in case.object["metadata"]["finalizers"]
    assert case.states()


# External management


@pytest.mark.parametrize("policy", ["Destroy", "Retain"])
@scenarios(
    Scenario(do.split_state_into_chunks),
    Scenario(inject.lost_state),
    Scenario(do.split_state_into_chunks, inject.corrupt_state),
)
def test_externally_managed_object_is_released_and_its_secrets_are_retained(
    case: Case, policy: str, scenario: Scenario
) -> None:
    case.provision(deletionPolicy=policy)
    run_steps(case, scenario, do.add_lock_and_plan_key)
    kept, conditions = set(protected_secrets(case)), case.status["conditions"]
    run_steps(
        case, do.mark_externally_managed, do.delete, reconcile.releases_external, check.nothing_acquired
    )
    assert not case.has_secret(names.plan_key_secret(case.kind, case.name))
    assert (set(protected_secrets(case)), case.status["conditions"]) == (kept, conditions)
    for secret in protected_secrets(case).values():
        assert (labels_of(secret)[labels.RETAINED_FROM_UID], owner_references(secret)) == (case.uid, [])
    (note,) = case.event_messages("ExternallyManagedReleased")
    assert f"kept {len(case.states())} state, 1 backup and 2 inputs Secrets" in note
    assert f"captf.io/retained-from-uid={case.uid}" in note


def test_external_release_does_not_relabel_secrets_of_an_earlier_object(case: Case) -> None:
    run_steps(case, given.retained_state_found)
    with assert_secrets_unchanged(case):
        run_steps(case, do.mark_externally_managed, do.delete, reconcile.releases_external)
    assert (
        "kept 0 state, 0 backup and 0 inputs Secrets" in case.event_messages("ExternallyManagedReleased")[0]
    )


def test_externally_managed_object_waits_for_its_job(case: Case) -> None:
    job = case.destroying()
    run_steps(
        case,
        do.mark_externally_managed,
        reconcile.requeues(delays.BLOCKED),
        check.message_contains("Deleting", "{job}"),
        do.wait(delays.POLL),
        inject.job_missing_from_cache,
        reconcile.requeues(delays.BLOCKED),
        check.message_contains("Deleting", "{job}"),
    )
    complete_job_with_running_pod(case, job)
    run_steps(
        case,
        inject.refresh_cache,
        reconcile.requeues(delays.BLOCKED),
        check.message_contains("Deleting", "{job}"),
    )
    end_pod(case, job)
    run_steps(case, reconcile.releases_external)


def test_external_release_does_not_depend_on_cluster_api(case: Case) -> None:
    run_steps(case, given.provisioned, do.mark_externally_managed, do.reconcile_once, do.delete)
    for resource in ("clusters", "machines", "machinepools"):
        case.harness.server.faults.add(Match("get", resource), internal_error())
    run_steps(case, reconcile.releases_external)


def test_external_release_sweeps_the_namespace(cluster_case: Case) -> None:
    run_steps(
        cluster_case,
        given.provisioned,
        do.mark_externally_managed,
        do.delete_without_extra_finalizer,
        reconcile.releases_external,
    )
    assert runner_objects(cluster_case.harness) == set()


# A lagging cache


@pytest.mark.acceptance("HD23")
@pytest.mark.parametrize(
    ("change", "end"),
    [
        (do.remove_abandon_annotation, reconcile.requeues(delays.POLL, "StateCorrupt")),
        (do.set_retain_policy, reconcile.retains),
    ],
)
def test_abandon_annotation_in_a_stale_cache_has_no_effect(case: Case, change: Step, end: Step) -> None:
    run_steps(
        case,
        given.running_destroy,
        inject.corrupt_state,
        do.fail_job,
        do.abandon,
        inject.stale_cached_object,
        change,
        reconcile.requeues(delays.LAG),
    )
    assert len(protected_secrets(case)) == 4
    run_steps(case, inject.refresh_cache, end)


def test_stale_cache_leaves_conditions_and_condition_facts_consistent(machine_case: Case) -> None:
    machine_case.provision()
    facts = machine_case.status["conditionFacts"]
    run_steps(
        machine_case,
        inject.stale_cached_object,
        do.pause_cluster,
        reconcile.does_not_requeue(),
        do.unpause_cluster,
        inject.lost_state,
        reconcile.requeues(delays.POLL, "NotPaused"),
    )
    assert [one for one in machine_case.status["conditionFacts"] if one["type"] != "StateReadable"] == facts


def test_stale_cache_does_not_hide_a_status_whose_write_has_failed_after_its_commit(
    machine_case: Case,
) -> None:
    case = machine_case
    case.provision()
    status_patch = Match(verb="patch", resource="terraformmachines", subresource="status")
    case.harness.server.faults.add(status_patch, internal_error(after_commit=True), times=1)
    run_steps(case, inject.stale_cached_object, do.pause_cluster, reconcile.raises(), do.unpause_cluster)
    assert case.status_and_reason("Paused") == "True/Paused"
    case.reconcile()
    assert case.status_and_reason("Paused") == "False/NotPaused"


def test_reconcile_after_a_failed_write_uses_the_cache_if_the_read_is_rejected(machine_case: Case) -> None:
    case = machine_case
    case.provision()
    faults = case.harness.server.faults
    faults.add(Match(verb="patch", subresource="status"), internal_error(), times=1)
    run_steps(case, do.pause_cluster, reconcile.raises(), do.unpause_cluster)
    faults.add(Match(verb="get", resource="terraformmachines"), forbidden(), times=1)
    case.reconcile()
    assert case.status_and_reason("Paused") == "False/NotPaused"


@pytest.mark.parametrize("write_fails", [True, False])
def test_stale_cache_is_not_used_after_an_outage_of_the_api_server(
    machine_case: Case, write_fails: bool
) -> None:
    case, faults = machine_case, machine_case.harness.server.faults
    case.provision()
    case.harness.cache.lag({case.kind: 600})
    if write_fails:
        faults.add(Match(verb="patch", subresource="status"), internal_error(after_commit=True), times=1)
    run_steps(
        case, do.pause_cluster, reconcile.raises() if write_fails else do.reconcile_once, do.unpause_cluster
    )
    outage = faults.add(Match(verb="get", resource="terraformmachines"), unavailable())
    with pytest.raises(ServiceUnavailable):
        case.reconcile()
    outage.remove()
    case.reconcile()
    assert case.status_and_reason("Paused") == "False/NotPaused"


# Messages after a failed destroy


@pytest.mark.parametrize(
    ("end", "event"), [(do.exceed_job_deadline, "JobDeadlineExceeded"), (do.fail_job, "JobFailed")]
)
def test_event_of_a_failed_destroy_names_the_next_attempt_once(case: Case, end: Step, event: str) -> None:
    run_steps(
        case,
        given.running_destroy,
        end,
        reconcile.requeues(delays.FIRST_BACKOFF),
        check.message_contains(event, "the next attempt starts no earlier than"),
    )
    assert (
        case.event_messages(event)[0].count(format_time(case.harness.clock.now() + timedelta(seconds=60)))
        == 1
    )
    assert "Next attempt" in case.message("ApplyJobSucceeded")


@scenarios(
    Scenario(do.fill_job_slots, reconcile.requeues(delays.JOB_SLOT, "WaitingForJobSlot", jitter=True)),
    Scenario(do.start_cluster_operation, reconcile.requeues(delays.BLOCKED, "WaitingForClusterOperation")),
)
def test_wait_after_a_failed_destroy_still_offers_abandon(machine_case: Case, scenario: Scenario) -> None:
    """The message of the wait replaces that of the failure, but the failure still allows an abandon."""
    case = machine_case
    run_steps(
        case,
        given.running_destroy,
        do.fail_job,
        reconcile.requeues(delays.FIRST_BACKOFF),
        do.wait(delays.FIRST_BACKOFF),
        scenario,
    )
    waiting = case.message("ApplyJobSucceeded")
    run_steps(
        case, do.settle, check.offers_abandon("ApplyJobSucceeded"), check.offers_retain("ApplyJobSucceeded")
    )
    assert case.message("ApplyJobSucceeded") == waiting
    run_steps(
        case,
        do.abandon,
        reconcile.abandons,
        check.message_contains("InfrastructureAbandoned", "ApplyJobSucceeded DestroyFailed)"),
    )


# A step that fails


@pytest.mark.parametrize("failure", [forbidden("policy says no"), internal_error()])
def test_repeatedly_failing_cleanup_step_is_reported(case: Case, failure: Action) -> None:
    """The destroy has succeeded. A failure of the cleanup that follows must be visible in a condition."""
    run_steps(case, given.running_destroy, do.succeed_job)
    case.harness.server.faults.add(Match(verb="delete", name=names.state_secret(case.suffix)), failure)
    for _ in range(2):
        run_steps(
            case,
            reconcile.raises(),
            check.message_starts_with("Deleting", "A step of the deletion failed and will be retried:"),
        )
        assert str(failure.message) in case.message("Deleting")
    run_steps(case, inject.clear_api_faults, reconcile.finishes_destroy)


# Orphaned dependents and earlier objects


def test_orphaning_deletion_leaves_no_credentials_behind(case: Case) -> None:
    """The garbage collector removes the mirror's last owner. Retain starts no Job, so it does not add one again."""
    case.provision(deletionPolicy="Retain")
    if case.kind != "TerraformCluster":
        case.harness.client.patch(SECRET, MIRROR, {"metadata": {"ownerReferences": None}}, TEAM)
    run_steps(
        case,
        do.delete_and_orphan_dependents,
        do.collect_garbage,
        reconcile.retains,
        check.event_once("MirrorRemoved"),
    )
    assert not case.has_secret(MIRROR)


@pytest.mark.acceptance("CG13")
@scenarios(
    Scenario(do.collect_garbage, reconcile.starts("destroy")),
    Scenario(reconcile.starts("destroy"), do.collect_garbage, reconcile.requeues(delays.LAG)),
)
def test_orphaning_deletion_leaves_no_backups_behind(case: Case, scenario: Scenario) -> None:
    """Leftover backups would make a new object with the same name appear to have lost its state."""
    case.provision()
    case.delete(keep=False, policy="Orphan")
    run_steps(case, scenario, do.succeed_job, do.settle, check.object_deleted, do.collect_garbage)
    assert case.backups() == []
    run_steps(case, do.recreate, do.settle, check.condition("StateReadable", "Unknown", "StateNotFound"))


def test_active_job_of_an_earlier_object_does_not_block_the_destroy(case: Case) -> None:
    """A status that was restored from a cluster backup may name a Job of an earlier object with the same name."""
    case.provision()
    job = name_of(case.jobs("apply")[0])
    mine = case.harness.client.get(JOB, job, TEAM)["metadata"]["ownerReferences"]
    earlier = [{**mine[0], "uid": "00000000-0000-4000-8000-000000000000"}]
    case.harness.client.patch(JOB, job, {"metadata": {"ownerReferences": earlier}}, TEAM)
    active = {"name": job, "operation": "apply", "attempt": 1}
    case.patch({"status": {"activeJob": active}}, subresource="status")
    run_steps(case, do.delete, reconcile.starts("destroy"))


def test_destroy_of_an_earlier_object_does_not_become_part_of_a_new_deletion(machine_case: Case) -> None:
    """A restore writes the status while the cache still shows the object without it."""
    case = machine_case
    run_steps(case, given.provisioned, do.delete, inject.stale_cached_object)
    restored = {"uid": "earlier", "destroy": {"outcome": "Succeeded"}}
    case.patch({"status": {"deletion": restored}}, subresource="status")
    case.harness.hold_run_lease(case.kind, case.name, "captf-of-another")
    case.reconcile()
    deletion = case.status["deletion"]
    assert (deletion["uid"], deletion.get("destroy")) == (case.uid, None)
