"""Minimal event sequences for outages, hand-overs, restores, an uninstall, Job TTLs and unapproved changes.

The checks in `invariants.py` run during each sequence. The assertions here add the expected outcome.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from typing import get_args

import pytest
from tests.chaos import actions, starting_points
from tests.chaos.actions import run_normally
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import ALL_REFS, CLUSTER_REF, MACHINE_REF, POOL_REF, ObjectRef
from tests.chaos.invariants import VARIABLE_MARKER
from tests.support.cluster_backup import RestoreOptions, Tool
from tests.support.environment import KINDS, Outcome

from captf_controllers.api import names
from captf_runtime import log
from captf_runtime.objects import SECRET, is_deleting, name_of, owner_references


@pytest.mark.parametrize("ending", get_args(actions.OutageEnding))
@pytest.mark.parametrize(
    ("starting_point", "target"),
    [(starting_points.pool_replacing, POOL_REF), (starting_points.machine_and_pool_applying, MACHINE_REF)],
)
def test_resource_created_during_api_outage_stays_tracked(
    env: CheckedEnvironment,
    starting_point: starting_points.StartingPoint,
    target: ObjectRef,
    ending: actions.OutageEnding,
) -> None:
    starting_points.reset(env, starting_point)
    actions.api_outage_during_run(env, target, ending)
    run_normally(env)
    expected = "True/StateRead" if ending == "upload succeeds" else "False/ApplyOutcomeUnknown"
    assert env.status_and_reason(*target, "StateReadable") == expected


@pytest.mark.parametrize("target", [MACHINE_REF, POOL_REF])
def test_creation_without_a_response_is_not_repeated(env: CheckedEnvironment, target: ObjectRef) -> None:
    starting_points.reset(env, starting_points.machine_and_pool_applying)
    actions.lose_response(env, target)
    run_normally(env)
    actions.delete(env, target)
    run_normally(env)
    assert env.status_and_reason(*target, "StateReadable") == "False/ApplyOutcomeUnknown"
    assert len(env.cloud.tracked(target)) == 1


@pytest.mark.parametrize("deletes_job", [False, True])
@pytest.mark.parametrize("ending", get_args(actions.UnreadEnding))
@pytest.mark.parametrize("target", [MACHINE_REF, POOL_REF])
def test_hold_does_not_depend_on_a_result_that_is_deleted_unread(
    env: CheckedEnvironment, target: ObjectRef, ending: actions.UnreadEnding, deletes_job: bool
) -> None:
    starting_points.reset(env, starting_points.machine_and_pool_applying)
    actions.lose_result(env, target, ending, deletes_job)
    run_normally(env)
    expected = "True/StateRead" if ending in ("failed", "succeeded") else "False/ApplyOutcomeUnknown"
    assert env.status_and_reason(*target, "StateReadable") == expected
    assert len(env.cloud.tracked(target)) == 1


@pytest.mark.parametrize("deletes_job", [False, True])
def test_replacement_waits_for_approval_if_its_plan_is_deleted_unread(
    env: CheckedEnvironment, deletes_job: bool
) -> None:
    starting_points.reset(env, starting_points.cluster_ready)
    before = env.cloud.tracked(CLUSTER_REF)
    actions.change_zone(env, CLUSTER_REF, "b")
    env.advance(1)
    env.settle(*CLUSTER_REF)
    actions.lose_result(env, CLUSTER_REF, "succeeded", deletes_job)
    run_normally(env)
    assert env.status_and_reason(*CLUSTER_REF, "ApplyJobSucceeded") == "False/DestructivePlanBlocked"
    assert env.cloud.tracked(CLUSTER_REF) == before


@pytest.mark.parametrize("has_manager", [True, False])
def test_replacement_during_a_deletion_keeps_the_finalizer(
    env: CheckedEnvironment, ref: ObjectRef, has_manager: bool
) -> None:
    starting_points.reset(env, starting_points.all_deleting)
    with nullcontext() if has_manager else env.manager_down():
        actions.replace_with_manifest(env, ref)
    env.collect_garbage()
    env.check_invariants()
    assert env.has_finalizer(ref)


def test_replacement_during_a_pause_does_not_hide_the_next_one(env: CheckedEnvironment) -> None:
    starting_points.reset(env, starting_points.cluster_ready)
    actions.pause_cluster(env, CLUSTER_REF, True)
    actions.replace_with_manifest(env, CLUSTER_REF, owner_returns=False)
    with env.manager_down():
        actions.delete_directly(env, CLUSTER_REF)
        actions.replace_with_manifest(env, CLUSTER_REF, owner_returns=False)
    assert env.has_finalizer(CLUSTER_REF)


def test_replacement_after_a_restore_without_the_status_keeps_the_finalizer(
    env: CheckedEnvironment, ref: ObjectRef
) -> None:
    starting_points.reset(env, starting_points.all_ready)
    actions.restore_backup(env, ref, RestoreOptions(Tool.KUBECTL, status=False))
    actions.replace_with_manifest(env, ref, owner_returns=False)
    assert env.has_finalizer(ref)


@pytest.mark.parametrize("has_owner", [True, False])
@pytest.mark.parametrize("event", [actions.start_job, actions.lose_response])
def test_replacement_after_a_restore_keeps_the_record_of_an_unfinished_first_apply(
    env: CheckedEnvironment, event: Callable[[CheckedEnvironment, ObjectRef], None], has_owner: bool
) -> None:
    starting_points.reset(env, starting_points.machine_and_pool_applying)
    event(env, MACHINE_REF)
    env.settle(*MACHINE_REF)
    if not has_owner:
        actions.start_drain(env, MACHINE_REF)  # Velero does not restore a terminating Machine.
    actions.restore_backup(env, MACHINE_REF, RestoreOptions())
    assert bool(owner_references(env.get(*MACHINE_REF))) == has_owner
    assert not actions.replace_with_manifest(env, MACHINE_REF)


def test_removal_of_the_finalizer_during_a_first_apply_is_no_replacement(env: CheckedEnvironment) -> None:
    starting_points.reset(env, starting_points.machine_and_pool_applying)
    actions.delete(env, MACHINE_REF)
    actions.finish_job(env, MACHINE_REF, "pull-failed")
    run_normally(env, 2)
    assert env.object_of(MACHINE_REF) is None


@pytest.mark.parametrize("kind", get_args(actions.OwnerKind))
def test_restore_with_an_old_owner_destroys_nothing(env: CheckedEnvironment, kind: actions.OwnerKind) -> None:
    starting_points.reset(env, starting_points.all_ready)
    actions.restore_with_old_owner(env, MACHINE_REF, kind)
    run_normally(env, 2)
    assert env.status_and_reason(*MACHINE_REF, "Paused") == "True/StaleOwnerReference"


def test_crd_deletion_destroys_nothing(env: CheckedEnvironment, ref: ObjectRef) -> None:
    starting_points.reset(
        env, starting_points.cluster_ready if ref == CLUSTER_REF else starting_points.all_ready
    )
    actions.delete_crd(env, ref)
    run_normally(env, 2)
    assert env.has_finalizer(ref)
    assert env.cloud.tracked(ref)
    assert (env.status_and_reason(*ref, "Paused"), env.jobs(op="destroy")) == ("True/CRDDeleted", [])
    message = env.condition(*ref, "Deleting")["message"]
    assert f"the CRD {KINDS[ref.kind].resource} is terminating" in message
    assert "spec.deletionPolicy: Retain" in message
    assert "spec.adoptRetainedState: true" in message
    assert len(env.events.of("CRDDeleted")) == 1


@pytest.mark.parametrize(
    "afterwards",
    [
        lambda env: None,
        lambda env: env.collect_garbage(),
        lambda env: [env.checked_reconcile(MACHINE_REF), env.restart_manager()],
        lambda env: env.add("TerraformMachine", "m2"),
    ],
    ids=["reconciled first", "collected first", "second restart", "Cluster created again"],
)
def test_hand_over_without_a_manager_destroys_nothing(
    env: CheckedEnvironment, afterwards: Callable[[CheckedEnvironment], object]
) -> None:
    starting_points.reset(env, starting_points.all_ready)
    with env.manager_down():
        actions.hand_over(env, CLUSTER_REF)
        env.advance(60)
    assert [is_deleting(env.get(*ref)) for ref in ALL_REFS] == [True, False, True]
    afterwards(env)
    run_normally(env, 2)
    assert [env.status_and_reason(*ref, "Paused") for ref in (MACHINE_REF, POOL_REF)] == [
        "True/LeftBehind"
    ] * 2
    assert env.condition(*CLUSTER_REF, "Paused")["status"] == "True"


@pytest.mark.parametrize("manager_runs", [True, False])
def test_unfinished_hand_over_destroys_nothing(
    env: CheckedEnvironment, ref: ObjectRef, manager_runs: bool
) -> None:
    starting_points.reset(env, starting_points.all_ready)
    with nullcontext() if manager_runs else env.manager_down():
        actions.hand_over(env, ref, complete=False)
        env.advance(60)
    run_normally(env, 2)
    assert env.status_and_reason(*ref, "Paused") == "True/LeftBehind"


def test_paused_annotation_does_not_hide_a_hand_over(env: CheckedEnvironment, ref: ObjectRef) -> None:
    starting_points.reset(env, starting_points.all_ready)
    actions.pause_object(env, ref, True)
    with env.manager_down():
        actions.hand_over(env, ref)
        env.advance(60)
    run_normally(env, 2)
    actions.pause_object(env, ref, False)
    run_normally(env, 2)
    assert env.status_and_reason(*ref, "Paused") == "True/LeftBehind"


def hand_over_without_a_manager(env: CheckedEnvironment, ref: ObjectRef) -> None:
    with env.manager_down():
        actions.hand_over(env, ref)
        env.advance(60)


def unfinished_hand_over(env: CheckedEnvironment, ref: ObjectRef) -> None:
    actions.hand_over(env, ref, complete=False)


@pytest.mark.parametrize(
    ("disaster", "reason"),
    [
        (actions.hand_over, "LeftBehind"),
        (unfinished_hand_over, "LeftBehind"),
        (hand_over_without_a_manager, "LeftBehind"),
        (actions.delete_crd, "CRDDeleted"),
    ],
)
def test_external_management_does_not_hide_the_cause_of_a_deletion(
    env: CheckedEnvironment,
    ref: ObjectRef,
    disaster: Callable[[CheckedEnvironment, ObjectRef], None],
    reason: str,
) -> None:
    starting_points.reset(env, starting_points.all_ready)
    resources = set(env.cloud.existing)
    actions.request_run(env, ref, "refresh", "1")
    env.checked_reconcile(ref)
    job = env.running_job(ref.name, op="refresh")
    actions.manage_externally(env, ref, True)
    disaster(env, ref)
    env.collect_garbage()
    env.checked_reconcile(ref)
    assert name_of(job) in env.condition(*ref, "Deleting")["message"]
    actions.manage_externally(env, ref, False)
    run_normally(env, 3)
    assert env.status_and_reason(*ref, "Paused") == f"True/{reason}"
    assert set(env.cloud.existing) == resources


@pytest.mark.parametrize("manager_runs", [True, False])
@pytest.mark.parametrize("propagation", ["Background", "Foreground"])
def test_second_deletion_does_not_overtake_the_drain(
    env: CheckedEnvironment, propagation: actions.Propagation, manager_runs: bool
) -> None:
    starting_points.reset(env, starting_points.all_ready)
    with nullcontext() if manager_runs else env.manager_down():
        actions.start_drain(env, MACHINE_REF, propagation)
        actions.delete_directly(env, MACHINE_REF)
    run_normally(env, 2)
    assert env.cloud.tracked(MACHINE_REF)
    assert not is_deleting(env.get(*MACHINE_REF))
    actions.end_drain(env, MACHINE_REF)
    run_normally(env, 2)
    assert (env.object_of(MACHINE_REF), env.cloud.tracked(MACHINE_REF)) == (None, [])


def pause_and_resume(env: CheckedEnvironment) -> None:
    actions.pause_cluster(env, CLUSTER_REF, True)
    run_normally(env, 1)
    env.restart_manager()
    actions.pause_cluster(env, CLUSTER_REF, False)


@pytest.mark.parametrize("interrupt", [CheckedEnvironment.restart_manager, pause_and_resume])
@pytest.mark.parametrize("propagation", get_args(actions.Propagation))
def test_interrupted_deletion_of_a_machine_needs_no_person(
    env: CheckedEnvironment, propagation: actions.Propagation, interrupt: Callable[[CheckedEnvironment], None]
) -> None:
    starting_points.reset(env, starting_points.all_ready)
    actions.start_drain(env, MACHINE_REF, propagation)
    interrupt(env)
    run_normally(env, 1)
    assert env.cloud.tracked(MACHINE_REF)
    with env.manager_down():
        actions.end_drain(env, MACHINE_REF)
    actions.end_drain(env, MACHINE_REF)
    interrupt(env)
    run_normally(env, 3)
    assert (env.object_of(MACHINE_REF), env.cloud.tracked(MACHINE_REF)) == (None, [])


def test_restore_with_old_owner_uids_destroys_nothing(env: CheckedEnvironment) -> None:
    starting_points.reset(env, starting_points.all_ready)
    resources = set(env.cloud.existing)
    actions.restore_backup(env, CLUSTER_REF, RestoreOptions(Tool.KUBECTL))
    run_normally(env)
    assert set(env.cloud.existing) == resources
    assert all(map(env.has_finalizer, ALL_REFS))


def test_kubectl_restore_ends_a_deletion_and_destroys_nothing(env: CheckedEnvironment) -> None:
    starting_points.reset(env, starting_points.all_deleting)
    resources = set(env.cloud.existing)
    actions.restore_backup(env, CLUSTER_REF, RestoreOptions(Tool.KUBECTL))
    run_normally(env)
    assert set(env.cloud.existing) == resources
    assert all(map(env.has_finalizer, ALL_REFS))


def restore_with_the_status_of_a_deletion(env: CheckedEnvironment) -> None:
    starting_points.reset(env, starting_points.all_deleting)
    actions.restore_backup(env, CLUSTER_REF, RestoreOptions(Tool.KUBECTL, status=True))
    run_normally(env)


def test_restored_status_does_not_report_a_deletion_that_has_ended(env: CheckedEnvironment) -> None:
    restore_with_the_status_of_a_deletion(env)
    assert env.status_and_reason(*MACHINE_REF, "Deleting") == "False/NotDeleting"
    assert env.status_and_reason(*MACHINE_REF, "Ready").startswith("True")


def test_deletion_from_before_a_restore_does_not_hide_a_hand_over(env: CheckedEnvironment) -> None:
    restore_with_the_status_of_a_deletion(env)
    resources = set(env.cloud.existing)
    hand_over_without_a_manager(env, CLUSTER_REF)
    run_normally(env, 2)
    assert env.status_and_reason(*MACHINE_REF, "Paused") == "True/LeftBehind"
    assert set(env.cloud.existing) == resources


def start_destroy(env: CheckedEnvironment, ref: ObjectRef) -> None:
    starting_points.reset(
        env, starting_points.cluster_ready if ref == CLUSTER_REF else starting_points.all_ready
    )
    actions.delete(env, ref)
    env.settle(*ref)


def restore_as_live_objects(env: CheckedEnvironment) -> None:
    """Restore a dump ten minutes later, with the status and with valid owner references."""
    actions.take_backup(env, CLUSTER_REF)
    assert env.backup is not None
    for _, obj in env.backup.content.items:
        obj["metadata"].pop("deletionTimestamp", None)
    env.advance(600)
    actions.restore_backup(env, CLUSTER_REF, RestoreOptions(status=True))


def test_restored_deletion_does_not_hide_a_hand_over_before_the_first_reconcile(
    env: CheckedEnvironment, ref: ObjectRef
) -> None:
    start_destroy(env, ref)
    actions.finish_job(env, ref, "failed")
    env.checked_reconcile(ref)
    restore_as_live_objects(env)
    hand_over_without_a_manager(env, ref)
    run_normally(env, 2)
    assert env.status_and_reason(*ref, "Paused") == "True/LeftBehind"


def test_restored_status_does_not_report_a_failed_destroy(env: CheckedEnvironment, ref: ObjectRef) -> None:
    start_destroy(env, ref)
    actions.finish_job(env, ref, "failed")
    env.checked_reconcile(ref)
    restore_as_live_objects(env)
    run_normally(env, 2)
    assert env.status_and_reason(*ref, "ApplyJobSucceeded") == "True/ApplySucceeded"


@pytest.mark.parametrize("outcome", ["failed", "succeeded"])
def test_destroy_from_before_a_restore_does_not_replace_the_next_one(
    env: CheckedEnvironment, outcome: Outcome
) -> None:
    start_destroy(env, CLUSTER_REF)
    actions.pause_object(env, CLUSTER_REF, True)  # The pause delays the cleanup.
    actions.finish_job(env, CLUSTER_REF, "succeeded", "recorded")
    env.checked_reconcile(CLUSTER_REF)
    assert env.status_and_reason(*CLUSTER_REF, "ApplyJobSucceeded") == "True/DestroySucceeded"
    restore_as_live_objects(env)
    actions.pause_object(env, CLUSTER_REF, False)
    actions.change_size(env, CLUSTER_REF, 7)
    for _ in range(3):
        env.checked_reconcile(CLUSTER_REF)
    assert env.running_job(CLUSTER_REF.name, op="apply")
    actions.delete(env, CLUSTER_REF)
    env.checked_reconcile(CLUSTER_REF)
    actions.finish_job(env, CLUSTER_REF, outcome, "recorded")
    actions.delete_finished_jobs(env, CLUSTER_REF)
    run_normally(env, 3)
    assert env.object_of(CLUSTER_REF) or not env.cloud.existing


@pytest.mark.parametrize("outcome", ["failed", "succeeded"])
@pytest.mark.parametrize("status", [False, True])
def test_kubectl_restore_of_a_destroyed_machine_creates_nothing(
    env: CheckedEnvironment, outcome: Outcome, status: bool
) -> None:
    starting_points.reset(env, starting_points.all_deleting)
    actions.finish_job(env, MACHINE_REF, outcome, "recorded")
    actions.restore_backup(env, CLUSTER_REF, RestoreOptions(Tool.KUBECTL, status=status, jobs=True))
    run_normally(env)
    assert not env.cloud.tracked(MACHINE_REF)


def test_restore_without_owner_references_regains_them(env: CheckedEnvironment) -> None:
    def owners() -> dict[str, list[str]]:
        return {
            name_of(one): sorted(each.name for each in owner_references(one)) for one in env.stored(SECRET)
        }

    starting_points.reset(env, starting_points.all_ready)
    before = owners()
    assert before[names.accepted_access_secret(CLUSTER_REF.name)]
    actions.restore_backup(env, CLUSTER_REF, RestoreOptions(status=True))
    for ref in ALL_REFS:
        env.settle(*ref)
    assert {name: owners()[name] for name in before} == before


@pytest.mark.parametrize("status", [False, True])
def test_objects_restored_before_their_secrets_wait_for_them(env: CheckedEnvironment, status: bool) -> None:
    starting_points.reset(env, starting_points.all_ready)
    resources = set(env.cloud.existing)
    actions.restore_backup(env, CLUSTER_REF, RestoreOptions(secrets=False, status=status))
    run_normally(env, 2)
    assert env.status_and_reason(*CLUSTER_REF, "StateReadable") == "False/StateLost"
    actions.restore_late_secrets(env, CLUSTER_REF)
    run_normally(env, 2)
    assert [env.status_and_reason(*ref, "StateReadable") for ref in ALL_REFS] == ["True/StateRead"] * 3
    assert set(env.cloud.existing) == resources


@pytest.mark.parametrize(
    "options",
    [RestoreOptions(jobs=True), RestoreOptions(), RestoreOptions(secrets=False), RestoreOptions(Tool.ETCD)],
    ids=["with Jobs", "without Jobs", "without Secrets", "etcd"],
)
def test_backup_taken_during_first_apply_creates_no_duplicate(
    env: CheckedEnvironment, options: RestoreOptions
) -> None:
    starting_points.reset(env, starting_points.cluster_applying)
    actions.start_job(env, CLUSTER_REF)
    actions.take_backup(env, CLUSTER_REF)
    run_normally(env, 1)
    actions.restore_backup(env, CLUSTER_REF, options)
    run_normally(env)
    assert len(env.cloud.existing) == 1
    assert env.status_and_reason(*CLUSTER_REF, "StateReadable") == "False/ApplyOutcomeUnknown"


def test_failed_state_restore_is_not_repeated_after_status_is_lost(env: CheckedEnvironment) -> None:
    starting_points.reset(env, starting_points.state_restore_failed)
    actions.restore_backup(env, CLUSTER_REF, RestoreOptions())
    run_normally(env, 2)
    assert not env.jobs(op="restore")


def test_job_ttl_does_not_end_the_backoff(env: CheckedEnvironment) -> None:
    starting_points.reset(env, starting_points.cluster_applying)
    env.jobs_expire = True
    actions.finish_job(env, CLUSTER_REF, "failed")
    for _ in range(4):
        env.checked_reconcile(CLUSTER_REF)
    assert not env.jobs()
    run_normally(env, 3)
    assert env.status_and_reason(*CLUSTER_REF, "Ready") == "True/Ready"


@pytest.mark.parametrize("correction", ["destroy image", "password"])
def test_correcting_a_destroy_does_not_apply_a_blocked_change(
    env: CheckedEnvironment, correction: str
) -> None:
    starting_points.reset(env, starting_points.cluster_deleted_with_blocked_change)
    actions.finish_job(env, CLUSTER_REF, "failed")
    env.checked_reconcile(CLUSTER_REF)
    if correction == "password":
        actions.rotate_password(env, CLUSTER_REF, 1)
    else:
        actions.set_destroy_image(env, CLUSTER_REF)
    run_normally(env)
    assert not env.cloud.existing


@pytest.mark.parametrize("deleted", [False, True])
def test_changed_identity_is_not_used_before_it_is_applied(env: CheckedEnvironment, deleted: bool) -> None:
    starting_points.reset(env, starting_points.cluster_ready)
    actions.change_identity(env, CLUSTER_REF)
    if deleted:
        actions.delete(env, CLUSTER_REF)
    actions.advance_time(env, CLUSTER_REF, 2400)
    run_normally(env, 2)
    assert bool(env.cloud.existing) != deleted


def test_retained_state_is_not_deleted_with_its_namespace(env: CheckedEnvironment) -> None:
    starting_points.reset(env, starting_points.cluster_ready)
    actions.set_deletion_policy(env, CLUSTER_REF, "Retain")
    actions.delete_namespace(env, CLUSTER_REF, "unchanged")
    run_normally(env, 1)
    assert env.state_of(CLUSTER_REF).ids == tuple(env.cloud.existing)


def test_secret_variable_in_health_message_is_not_published(env: CheckedEnvironment, ref: ObjectRef) -> None:
    starting_points.reset(env, starting_points.all_ready)
    env.checked_reconcile(ref)
    assert env.status_and_reason(*ref, "InfrastructureHealthy") == "True/Healthy"


def test_secret_in_the_log_is_detected_after_another_test_has_reset_the_log(
    env: CheckedEnvironment, monkeypatch: pytest.MonkeyPatch
) -> None:
    def reconcile_and_leak(kind: str, name: str) -> float:
        log.get_logger("test").debug("read the variables", text=VARIABLE_MARKER)
        return 0

    monkeypatch.setattr(env, "reconcile", reconcile_and_leak)
    log.configure("warning", "text")
    with pytest.raises(AssertionError, match="appears in the log"):
        env.checked_reconcile(MACHINE_REF)
