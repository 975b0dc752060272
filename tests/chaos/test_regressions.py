"""Fixed examples of the failures that the randomized search has found."""

from __future__ import annotations

import pytest
from tests.chaos import actions, deletion_events, starting_points
from tests.chaos.checked_environment import ApiFault, CheckedEnvironment
from tests.chaos.cloud import CLUSTER_REF, MACHINE_REF, POOL_REF, ObjectRef
from tests.chaos.cloud_environment import is_finished
from tests.chaos.invariants import REJECTING_WEBHOOK, conditions_of
from tests.chaos.known_issues import KnownIssue
from tests.chaos.simulated_runner import pod_name
from tests.support.environment import TEAM, Outcome

from captf_controllers.api import ledger_keys, names, storage_keys
from captf_controllers.api.kinds import MACHINE
from captf_controllers.runner.protocol.verification import StopCause
from captf_runtime.objects import JOB, NAMESPACE, POD, SECRET, Object, annotations_of, name_of
from captf_runtime.testing import faults


def assert_held(env: CheckedEnvironment, ref: ObjectRef, reason: str) -> None:
    for _ in range(3):
        env.checked_reconcile(ref)
    assert (env.status_and_reason(*ref, "StateReadable"), env.unfinished_jobs(ref)) == (f"False/{reason}", [])


def start_first_apply(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """Create the object and start the pod of its first apply."""
    if ref != CLUSTER_REF:
        env.ensure_cluster()
    env.add(ref.kind, ref.name)
    for _ in range(3):
        env.checked_reconcile(ref)
    for job in env.unfinished_jobs(ref):
        env.runner.start(job)


def test_lost_plan_key_does_not_end_the_backoff_of_an_apply(env: CheckedEnvironment) -> None:
    """An inputs hash that depended on that key would look like a correction of the spec."""
    starting_points.reset(env, starting_points.cluster_ready)
    actions.change_region(env, CLUSTER_REF, "south")
    env.settle(*CLUSTER_REF)
    env.runner.finish(env.running_job(CLUSTER_REF.name, op="apply"), "failed")
    env.settle(*CLUSTER_REF)
    actions.delete_secrets(env, CLUSTER_REF, "plan key")
    for _ in range(3):
        env.checked_reconcile(CLUSTER_REF)
    assert not env.unfinished_jobs(CLUSTER_REF)


def test_failed_drift_check_is_reported_once(env: CheckedEnvironment) -> None:
    """A later reconcile no longer has the runner's result, and must not report a different failure."""
    env.ensure_cluster()
    env.advance(2000)
    env.checked_reconcile(CLUSTER_REF)
    for job in env.unfinished_jobs(CLUSTER_REF):
        env.runner.finish(job, "failed")
    fault = ApiFault(faults.internal_error(), "patch", subresource="status")
    assert env.checked_reconcile(CLUSTER_REF, fault=fault).error
    for _ in range(3):
        env.checked_reconcile(CLUSTER_REF)
    events = [event for event in env.events.of("JobFailed") if "drift" in event["related"]]
    assert len(events) == 1
    assert "step plan failed" in env.condition(*CLUSTER_REF, "DriftJobSucceeded")["message"]


@pytest.mark.parametrize(
    ("operation", "outcome", "condition", "cause"),
    [
        ("drift", "failed", "DriftJobSucceeded", "step plan failed"),
        ("destroy", "pull-failed", "ApplyJobSucceeded", "cannot be pulled"),
    ],
)
def test_reported_failure_stays_if_its_job_is_read_again_without_the_pod(
    env: CheckedEnvironment, operation: str, outcome: Outcome, condition: str, cause: str
) -> None:
    env.ensure_cluster()
    if operation == "destroy":
        actions.delete(env, CLUSTER_REF)
    env.advance(2000)
    for _ in range(3):
        env.checked_reconcile(CLUSTER_REF)
    (job,) = env.unfinished_jobs(CLUSTER_REF)
    assert env.run_of(job).op == operation
    env.runner.finish(job, outcome)
    env.checked_reconcile(CLUSTER_REF)
    reported = env.condition(*CLUSTER_REF, condition)
    assert cause in reported["message"]

    # A lagging cache has the Job without the annotation that marks it as recorded.
    env.client.patch(JOB, name_of(job), {"metadata": {"annotations": {storage_keys.BOOKKEPT: None}}}, TEAM)
    env.remove(POD, pod_name(job))
    env.checked_reconcile(CLUSTER_REF)
    assert env.condition(*CLUSTER_REF, condition) == reported


def test_false_not_found_after_the_plan_of_a_destroy_is_a_known_issue(env: CheckedEnvironment) -> None:
    env.ensure_cluster()
    actions.delete(env, CLUSTER_REF)
    for _ in range(3):
        env.checked_reconcile(CLUSTER_REF)
    (job,) = env.unfinished_jobs(CLUSTER_REF)
    assert env.runner.start(job)
    actions.respond_not_found(env, CLUSTER_REF, 150)
    env.runner.finish(job)
    env.checked_reconcile(CLUSTER_REF)
    assert not env.has_finalizer(CLUSTER_REF)
    assert env.cloud.excused == {(KnownIssue.NOT_FOUND_AFTER_PLAN, CLUSTER_REF.name)}


def test_removed_finalizer_also_gives_up_what_the_running_apply_creates(env: CheckedEnvironment) -> None:
    start_first_apply(env, CLUSTER_REF)
    (job,) = env.unfinished_jobs(CLUSTER_REF)
    actions.delete(env, CLUSTER_REF)
    actions.remove_finalizers(env, CLUSTER_REF)
    env.runner.finish_without_api_server(job, pod_survives=True)
    assert env.cloud.existing
    env.check_invariants()


def test_object_is_held_if_namespace_is_deleted_during_first_apply(
    env: CheckedEnvironment, ref: ObjectRef
) -> None:
    start_first_apply(env, ref)
    env.client.delete(NAMESPACE, TEAM, propagation_policy="Background")
    for job in env.unfinished_jobs():
        env.runner.kill(job, "unrecorded")
    env.step()
    assert_held(env, ref, "ApplyOutcomeUnknown")
    recorded = annotations_of(env.get(*ref))[ledger_keys.UNCONFIRMED_APPLY]
    assert recorded in env.condition(*ref, "StateReadable")["message"]
    # A user removes the resource at the provider and confirms that.
    env.cloud.waive(ref, "removed by hand")
    env.annotate(*ref, confirm_no_resources=recorded)
    env.checked_reconcile(ref)
    assert not env.has_finalizer(ref)


def test_first_apply_is_not_repeated_if_its_job_and_records_are_deleted(
    env: CheckedEnvironment, ref: ObjectRef
) -> None:
    start_first_apply(env, ref)
    env.force_delete_secrets(map(name_of, env.secrets_of(ref)))
    for job in env.unfinished_jobs(ref):
        env.runner.kill(job, "unrecorded")
    assert_held(env, ref, "ApplyOutcomeUnknown")


def test_deletion_is_held_if_secrets_are_lost_right_after_first_apply(
    env: CheckedEnvironment, ref: ObjectRef
) -> None:
    """The apply succeeds and all Secrets are deleted before the next reconcile. Only the Job remains."""
    start_first_apply(env, ref)
    for job in env.unfinished_jobs(ref):
        env.runner.finish(job)
    env.force_delete_secrets(map(name_of, env.secrets_of(ref)))
    actions.delete(env, ref)
    assert_held(env, ref, "StateLost")


@pytest.mark.parametrize("checks_lineage", [True, False])
def test_destroy_on_missing_state_does_not_count_as_success(
    env: CheckedEnvironment, ref: ObjectRef, checks_lineage: bool
) -> None:
    """Terraform treats a missing state as empty and succeeds. The object is held until the state is restored."""
    env.runner.checks_lineage = checks_lineage
    destroy = create_destroy_job(env, ref)
    env.force_delete_secrets(env.state_of(ref).secrets)
    env.runner.finish(destroy)
    assert_held(env, ref, "StateLost")
    message = env.condition(*ref, "StateReadable")["message"]
    assert "captf.io/restore-state" in message
    if not checks_lineage:
        assert name_of(destroy) in message
    # After the Job is deleted, the object itself still shows that it was applied.
    env.remove(JOB, name_of(destroy))
    assert_held(env, ref, "StateLost")
    restore_and_destroy(env, ref)


@pytest.mark.parametrize("pod_started", [False, True])
def test_deletion_is_held_if_state_is_lost_before_and_after_destroy(
    env: CheckedEnvironment, ref: ObjectRef, pod_started: bool
) -> None:
    """The state is deleted, and so is the empty one that Terraform creates, before the next reconcile."""
    destroy = create_destroy_job(env, ref)
    if pod_started:
        env.runner.start(destroy)
    for _ in range(2):
        env.force_delete_secrets(env.state_of(ref).secrets)
        if not is_finished(env.client.get(JOB, name_of(destroy), TEAM)):
            env.runner.finish(destroy)
    assert_held(env, ref, "StateLost")
    restore_and_destroy(env, ref)


@pytest.mark.parametrize(("checks_lineage", "pod_started"), [(True, True), (False, False)])
def test_state_written_by_refresh_on_missing_state_is_not_trusted(
    env: CheckedEnvironment, ref: ObjectRef, checks_lineage: bool, pod_started: bool
) -> None:
    """The refresh stores a state with outputs but no resources. A destroy on it would remove nothing."""
    env.runner.checks_lineage = checks_lineage
    env.provisioned(*ref)
    env.advance(2000)
    env.checked_reconcile(ref)
    (check,) = env.unfinished_jobs(ref)
    if pod_started:
        env.runner.start(check)
    env.force_delete_secrets(env.state_of(ref).secrets)
    env.runner.finish(check)
    assert_held(env, ref, "StateLost")
    actions.delete(env, ref)
    assert_held(env, ref, "StateLost")
    # After the Job is deleted, the backups still show the original lineage.
    env.remove(JOB, name_of(check))
    assert_held(env, ref, "StateLost")
    restore_and_destroy(env, ref)


def create_destroy_job(env: CheckedEnvironment, ref: ObjectRef) -> Object:
    """Provision and delete the object. Return its destroy Job, whose pod has not started."""
    env.provisioned(*ref)
    actions.delete(env, ref)
    env.checked_reconcile(ref)
    (destroy,) = env.unfinished_jobs(ref)
    return destroy


def restore_and_destroy(env: CheckedEnvironment, ref: ObjectRef) -> None:
    """Restore the newest backup, and check that the object and its resources are then deleted."""
    assert env.get(*ref)["status"]["stateBackups"]
    actions.request_state_restore(env, ref, "newest")
    for _ in range(8):
        env.checked_reconcile(ref)
        for job in env.unfinished_jobs(ref):
            env.runner.finish(job)
        env.advance(120)
    assert not env.has_finalizer(ref)
    assert not env.cloud.tracked(ref)


def test_failed_destroy_is_not_reported_again_after_its_job_is_deleted(
    env: CheckedEnvironment, ref: ObjectRef
) -> None:
    """The end of the pause adds the retry time and the recovery options to the message about the deleted Job."""
    start_first_apply(env, ref)
    actions.finish_job(env, ref, "succeeded")
    env.checked_reconcile(ref)
    actions.delete(env, ref)
    env.checked_reconcile(ref)
    actions.pause_object(env, ref, True)
    actions.finish_job(env, ref, "failed")
    env.checked_reconcile(ref)
    env.delete_finished_jobs(ref)
    actions.pause_object(env, ref, False)
    for _ in range(3):
        env.checked_reconcile(ref)
    assert "Next attempt" in env.condition(*ref, "ApplyJobSucceeded")["message"]
    assert len(env.events.of("JobFailed")) == 1


def test_failed_destroy_is_not_reported_again_after_another_wait(env: CheckedEnvironment) -> None:
    """A new key ends the backoff, but the identity denies the retry. Without the mirror, the backoff resumes."""
    ref = CLUSTER_REF
    env.ensure_cluster()
    actions.delete(env, ref)
    env.checked_reconcile(ref)
    (job,) = env.unfinished_jobs(ref)
    env.runner.finish(job, "failed")
    env.checked_reconcile(ref)
    env.delete_finished_jobs(ref)
    actions.deny_namespace(env, ref)
    actions.replace_key(env, ref, actions.OTHER_ACCOUNT)
    env.checked_reconcile(ref)
    assert env.status_and_reason(*ref, "ApplyJobSucceeded") == "False/IdentityNotAllowed"
    env.checked_reconcile(ref)
    assert env.status_and_reason(*ref, "ApplyJobSucceeded") == "False/DestroyFailed"
    assert [event["related"] for event in env.events.of("JobFailed")].count(name_of(job)) == 1


def test_failed_job_is_not_reported_again_if_it_could_not_be_marked(env: CheckedEnvironment) -> None:
    """The next reconcile reads the unmarked Job again, and describes it differently because its pod is gone."""
    env.ensure_cluster()
    env.advance(2000)
    env.checked_reconcile(CLUSTER_REF)
    (job,) = env.unfinished_jobs(CLUSTER_REF)
    env.runner.finish(job, "failed")
    env.checked_reconcile(CLUSTER_REF, fault=ApiFault(faults.internal_error(), "patch", "jobs", times=100))
    env.remove(POD, pod_name(job))
    env.checked_reconcile(CLUSTER_REF)
    assert [event["reason"] for event in env.events.events if event["related"] == name_of(job)] == [
        "JobFailed"
    ]


@pytest.mark.parametrize("seen_by", ["a reconcile", "an earlier manager", "only the watch"])
def test_stale_owner_does_not_end_the_pause_of_an_incomplete_move(
    env: CheckedEnvironment, seen_by: str
) -> None:
    ref = MACHINE_REF
    starting_points.reset(env, starting_points.all_ready)
    actions.pause_cluster(env, CLUSTER_REF, True)
    if seen_by == "only the watch":
        env.reconcilers[ref.kind].seen_unpaused.record_pause(TEAM, ref.name)
    else:
        env.settle(*ref)
    if seen_by == "an earlier manager":
        env.restart()
    env.cache.lag({"Machine": 8, "TerraformMachine": 3})
    env.server.objects.remove(MACHINE, env.client.get(MACHINE, ref.name, TEAM))
    env.collect_garbage()
    actions.pause_cluster(env, CLUSTER_REF, False)
    for _ in range(12):
        env.checked_reconcile(ref)
    assert (env.status_and_reason(*ref, "Paused"), env.unfinished_jobs(ref)) == ("True/LeftBehind", [])


@pytest.mark.parametrize("is_deleted", [True, False])
def test_unread_first_apply_with_a_wrong_key_creates_nothing(
    env: CheckedEnvironment, is_deleted: bool
) -> None:
    ref = MACHINE_REF
    starting_points.reset(env, starting_points.machine_and_pool_applying)
    actions.replace_key(env, ref, actions.OTHER_ACCOUNT)
    env.settle(*ref)
    actions.finish_job(env, ref, "succeeded")
    assert not env.cloud.tracked(ref)
    env.delete_finished_jobs(ref)
    actions.recreate_identity(env, ref)
    if is_deleted:
        actions.delete(env, ref)
    for _ in range(5):
        env.advance(61)
        env.settle(*ref)
        actions.finish_job(env, ref, "succeeded")
    accounts = [env.cloud.existing[name].values.account for name in env.cloud.tracked(ref)]
    assert accounts == ([] if is_deleted else [actions.HOME_ACCOUNT])


def test_job_is_reported_once_while_its_secrets_cannot_be_written_or_deleted(env: CheckedEnvironment) -> None:
    start_first_apply(env, CLUSTER_REF)
    (job,) = env.unfinished_jobs(CLUSTER_REF)
    env.runner.finish(job)
    fault = ApiFault(faults.forbidden("denied"), "create,update,patch,delete", "secrets", times=None)
    for _ in range(2):
        env.checked_reconcile(CLUSTER_REF, fault=fault)
    env.checked_reconcile(CLUSTER_REF)
    assert len(env.events.of("JobSucceeded")) == 1


def test_pod_of_a_deleted_job_delays_the_next_job_for_its_grace_period(env: CheckedEnvironment) -> None:
    env.ensure_cluster()
    env.advance(2000)
    env.checked_reconcile(CLUSTER_REF)
    actions.start_job(env, CLUSTER_REF)
    actions.delete_running_job(env, CLUSTER_REF, "unchanged", pod_stays=True)
    for seconds, jobs in (590, 0), (20, 1):
        actions.advance_time(env, CLUSTER_REF, seconds)
        for _ in range(3):
            env.checked_reconcile(CLUSTER_REF)
        assert len(env.unfinished_jobs(CLUSTER_REF)) == jobs


def test_unmarked_jobs_of_the_same_second_are_each_reported_once(env: CheckedEnvironment) -> None:
    env.ensure_cluster()
    env.advance(2000)
    fault = ApiFault(faults.internal_error(), "update,patch", "jobs", times=None)
    env.checked_reconcile(CLUSTER_REF)
    for _ in range(2):
        actions.finish_job(env, CLUSTER_REF, "interrupted")
        for _ in range(2):
            env.checked_reconcile(CLUSTER_REF, fault=fault)
    assert len(env.events.of("JobInterrupted")) == 2


def test_restored_state_does_not_show_a_password_from_before_its_rotation(env: CheckedEnvironment) -> None:
    def run_next_job() -> None:
        env.advance(61)
        env.checked_reconcile(CLUSTER_REF)
        (job,) = env.unfinished_jobs(CLUSTER_REF)
        env.runner.finish(job)
        env.checked_reconcile(CLUSTER_REF)

    def health_message() -> str:
        return conditions_of(env.object_of(CLUSTER_REF))["InfrastructureHealthy"]["message"]

    env.ensure_cluster()
    for number in 1, 2:
        actions.rotate_password(env, CLUSTER_REF, number)
        run_next_job()
    actions.request_state_restore(env, CLUSTER_REF, "oldest")
    run_next_job()
    assert "is hidden" in health_message()
    run_next_job()
    assert health_message() == "logged in with (sensitive)"


def test_unmarked_job_is_reported_once_although_a_restore_is_recorded_twice(env: CheckedEnvironment) -> None:
    env.ensure_cluster()
    rejection = ApiFault(faults.internal_error(), "update,patch", "jobs", times=None)
    actions.change_size(env, CLUSTER_REF, 2)
    env.advance(61)
    env.checked_reconcile(CLUSTER_REF)
    actions.finish_job(env, CLUSTER_REF, "succeeded")
    actions.request_state_restore(env, CLUSTER_REF, "newest")
    env.advance(61)
    env.checked_reconcile(CLUSTER_REF, fault=rejection)
    env.runner.finish(env.running_job(CLUSTER_REF.name, op="restore"))
    reported = env.events.of("JobSucceeded")
    env.checked_reconcile(CLUSTER_REF, fault=ApiFault(faults.conflict(), "patch", "terraformclusters"))
    env.checked_reconcile(CLUSTER_REF)
    assert env.events.of("JobSucceeded") == reported


@pytest.mark.parametrize(("failing", "reports"), [("get", 1), ("patch", 1), ("get,patch", 2)])
def test_job_is_reported_again_only_after_several_failed_requests(
    env: CheckedEnvironment, failing: str, reports: int
) -> None:
    """This is the limit in docs/reference/events.md. The invariant must allow no other repetition."""
    start_first_apply(env, POOL_REF)
    (job,) = env.unfinished_jobs(POOL_REF)
    env.runner.finish(job)
    env.advance(5000)
    # The reconcile takes the lease for a check, but neither creates that Job nor writes the status.
    lost_status = faults.Match(resource="terraformmachinepools", subresource="status")
    env.server.faults.add(lost_status, faults.internal_error(), times=1)
    env.checked_reconcile(POOL_REF, fault=ApiFault(faults.internal_error(), "create", "jobs"))
    # The next one looks for the holder of the lease, and marks the apply.
    env.checked_reconcile(POOL_REF, fault=ApiFault(faults.internal_error(), failing, "jobs", times=None))
    for _ in range(3):
        env.checked_reconcile(POOL_REF)
    assert [event["related"] for event in env.events.of("JobSucceeded")].count(name_of(job)) == reports
    assert len(env.cloud.repeatable_events) == reports - 1


def test_deleted_job_is_reported_again_if_the_cache_shows_it_late(env: CheckedEnvironment) -> None:
    """This is a limit in docs/reference/events.md. It must not count against the next Job with that name."""
    env.ensure_cluster()
    actions.delete(env, CLUSTER_REF)
    env.cache.lag({"Job": 8})
    env.checked_reconcile(CLUSTER_REF)
    (job,) = env.unfinished_jobs(CLUSTER_REF)
    env.runner.start(job)
    env.advance(4)
    actions.delete_running_job(env, CLUSTER_REF, "unchanged", pod_stays=True)
    for _ in range(3):  # The cache shows no Job, then the deleted Job, and then no Job again.
        env.checked_reconcile(CLUSTER_REF)
        env.advance(5)
    assert [event["related"] for event in env.events.of("JobInterrupted")] == [name_of(job)] * 2

    env.remove(POD, pod_name(job))
    env.advance(300)
    env.checked_reconcile(CLUSTER_REF)
    env.runner.finish(env.running_job(CLUSTER_REF.name, op="destroy"), "interrupted")
    env.advance(10)
    env.checked_reconcile(CLUSTER_REF)
    assert [event["related"] for event in env.events.of("JobInterrupted")] == [name_of(job)] * 3
    assert env.cloud.excused == {(KnownIssue.REPEATED_EVENT, name_of(job))}


def test_simulated_apply_does_not_create_a_server_that_was_lost_after_its_plan(
    env: CheckedEnvironment,
) -> None:
    env.ensure_cluster()
    actions.change_size(env, CLUSTER_REF, 2)
    env.advance(61)
    env.checked_reconcile(CLUSTER_REF)
    job = env.running_job(CLUSTER_REF.name, op="apply")
    env.runner.start(job)
    actions.delete_by_hand(env, CLUSTER_REF, "server")
    remaining = set(env.cloud.existing)
    env.runner.finish(job)
    assert set(env.cloud.existing) == remaining


@pytest.mark.parametrize("verbs", ["delete", "create,patch", "delete,patch"])
def test_rejection_is_reported_by_the_reconcile_that_deletes_a_stuck_job(
    env: CheckedEnvironment, verbs: str
) -> None:
    env.ensure_cluster()
    actions.request_run(env, CLUSTER_REF, "refresh", "1")
    env.settle(*CLUSTER_REF)
    job = env.running_job(CLUSTER_REF.name, op="refresh")
    env.force_delete_secrets([names.per_run_secret(name_of(job))])
    env.advance(2000)
    denial = faults.forbidden(f'admission webhook "{REJECTING_WEBHOOK}" denied the request')
    fault = ApiFault(denial, verbs, times=None, subresource="")
    for _ in range(3):
        env.checked_reconcile(CLUSTER_REF, fault=fault)
        assert REJECTING_WEBHOOK in env.condition(*CLUSTER_REF, "RequestRejected")["message"]
    assert bool(env.events.of("StuckJobDeleted")) == ("delete" not in verbs)


def test_new_key_that_the_cache_shows_late_ends_only_one_backoff(env: CheckedEnvironment) -> None:
    env.ensure_cluster()
    env.advance(61)
    actions.replace_key(env, CLUSTER_REF, actions.HOME_ACCOUNT)
    actions.change_size(env, CLUSTER_REF, 2)
    env.cache.lag({"Secret": 8})
    before = len(env.cloud.runs)
    for _ in range(15):
        env.checked_reconcile(CLUSTER_REF)
        actions.finish_job(env, CLUSTER_REF, "failed")
        env.advance(3)
    assert len(env.cloud.runs) - before == 2


def test_changed_exports_end_the_backoff_of_a_pool(env: CheckedEnvironment) -> None:
    starting_points.reset(env, starting_points.all_ready)
    actions.change_size(env, POOL_REF, 7)
    env.checked_reconcile(POOL_REF)
    actions.finish_job(env, POOL_REF, "failed")
    for _ in range(2):
        assert not env.checked_reconcile(POOL_REF).new_runs

    actions.manage_externally(env, CLUSTER_REF, True)  # Such a cluster has no exports.
    assert [run.op for run in env.checked_reconcile(POOL_REF).new_runs] == ["apply"]


@pytest.mark.parametrize("has_cluster", [True, False])
def test_renamed_vm_that_a_wrong_key_has_missed_is_never_left_running(
    env: CheckedEnvironment, has_cluster: bool
) -> None:
    starting_points.reset(env, starting_points.all_ready_with_parts)
    if not has_cluster:
        actions.delete_owner(env, CLUSTER_REF)
    actions.rename_server(env, MACHINE_REF)
    actions.replace_key(env, MACHINE_REF, actions.OTHER_ACCOUNT)
    actions.delete(env, MACHINE_REF)
    env.settle(*MACHINE_REF)
    actions.finish_job(env, MACHINE_REF, "succeeded")
    env.settle(*MACHINE_REF)
    assert env.state_of(MACHINE_REF).ids

    actions.recreate_identity(env, MACHINE_REF)  # This restores the applied key.
    actions.advance_time(env, MACHINE_REF, 120)
    env.settle(*MACHINE_REF)
    run = env.run_of(env.running_job(MACHINE_REF.name))
    actions.finish_job(env, MACHINE_REF, "succeeded")
    env.checked_reconcile(MACHINE_REF)
    assert run.blocked
    for _ in range(2):
        actions.advance_time(env, MACHINE_REF, 661)
        env.settle(*MACHINE_REF)
        actions.finish_job(env, MACHINE_REF, "succeeded")
    assert not env.cloud.left_running
    assert env.cloud.tracked(MACHINE_REF)
    assert env.last_stop(MACHINE_REF) == StopCause.RENAMED


def test_plan_job_previews_a_change_of_the_identity(env: CheckedEnvironment) -> None:
    """A user approves the plan of the apply, so both Jobs use the identity in the spec."""
    starting_points.reset(env, starting_points.cluster_ready)
    state = env.state_of(CLUSTER_REF)
    deletion_events.require_approvals(env, CLUSTER_REF)
    actions.change_identity(env, CLUSTER_REF, actions.HOME_ACCOUNT)
    env.settle(*CLUSTER_REF)
    job = env.running_job(CLUSTER_REF.name, op="plan")
    env.runner.finish(job)
    env.checked_reconcile(CLUSTER_REF)
    values = env.run_of(job).values
    assert values is not None
    assert values.identity == names.credential_mirror(actions.OTHER_IDENTITY)
    assert env.state_of(CLUSTER_REF) == state


def test_abandon_names_a_crd_that_was_deleted_after_the_object(env: CheckedEnvironment) -> None:
    starting_points.reset(env, starting_points.all_ready)
    actions.abandon(env, MACHINE_REF, "uid")
    with env.manager_down():
        actions.delete(env, MACHINE_REF)
        actions.delete_crd(env, MACHINE_REF)
    env.checked_reconcile(MACHINE_REF)
    (event,) = env.events.of("InfrastructureAbandoned")
    assert "(Paused CRDDeleted)" in event["note"]


@pytest.mark.parametrize("loses_inputs", [False, True])
def test_successful_apply_is_in_doubt_only_without_its_job_and_its_inputs(
    env: CheckedEnvironment, loses_inputs: bool
) -> None:
    start_first_apply(env, CLUSTER_REF)
    actions.finish_job(env, CLUSTER_REF, "succeeded")
    actions.delete_finished_jobs(env, CLUSTER_REF)
    if loses_inputs:
        actions.delete_secrets(env, CLUSTER_REF, "inputs")
    env.advance(601)
    env.settle(*CLUSTER_REF)
    expected = "False/ApplyOutcomeUnknown" if loses_inputs else "True/StateRead"
    assert env.status_and_reason(*CLUSTER_REF, "StateReadable") == expected
    actions.abandon(env, CLUSTER_REF, "uid")
    actions.delete(env, CLUSTER_REF)
    actions.run_normally(env, 3)
    assert not env.has_finalizer(CLUSTER_REF)


def test_garbage_collector_removes_the_mirror_of_an_object_whose_identity_is_unknown(
    env: CheckedEnvironment,
) -> None:
    starting_points.reset(env, starting_points.all_ready)
    actions.delete_secrets(env, MACHINE_REF, "inputs")
    for ref in (POOL_REF, CLUSTER_REF):
        actions.manage_externally(env, ref, True)
        actions.delete(env, ref)
        env.checked_reconcile(ref)
    env.collect_garbage()
    actions.set_deletion_policy(env, MACHINE_REF, "Retain")
    actions.delete(env, MACHINE_REF)
    actions.run_normally(env, 3)
    assert not env.has_finalizer(MACHINE_REF)
    assert env.peek(SECRET, names.credential_mirror("cloud")) is None
