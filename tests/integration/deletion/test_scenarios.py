"""Deletion rules as scenarios: sequences of user actions, Job results and faults, with each reconcile's result."""

from __future__ import annotations

import pytest
from tests.support.deletion_case import Case
from tests.support.steps import Scenario, check, delays, do, given, inject, reconcile, run_steps, scenarios


@pytest.mark.acceptance("HD2", "CG3")
@scenarios(
    never_applied=Scenario(given.new_object, do.delete, reconcile.releases_without_destroy),
    apply_failed_in_validation=Scenario(
        given.running_apply, do.fail_job_in_validation, do.delete, reconcile.releases_without_destroy
    ),
    apply_crashed_in_init=Scenario(
        given.running_apply, do.crash_job_in_init, do.delete, reconcile.releases_without_destroy
    ),
    empty_state_after_failed_validation=Scenario(
        given.running_apply,
        do.write_empty_state,
        do.fail_job_in_validation,
        reconcile.requeues(delays.FIRST_BACKOFF),
        do.delete,
        reconcile.releases_without_destroy,
    ),
    locked_empty_state=Scenario(
        given.running_apply,
        do.write_empty_state,
        do.fail_job_in_validation,
        do.lock_state,
        do.delete,
        reconcile.starts("destroy"),
    ),
    empty_state_after_an_apply=Scenario(
        given.provisioned,
        do.write_empty_state,
        do.delete,
        reconcile.starts("destroy"),
        do.succeed_job,
        reconcile.finishes_destroy,
    ),
    apply_succeeds_during_the_deletion=Scenario(
        given.running_apply,
        do.delete,
        reconcile.requeues(delays.POLL),
        reconcile.requeues(delays.POLL),
        do.succeed_job,
        reconcile.starts("destroy"),
    ),
    apply_job_lost_during_the_deletion=Scenario(
        given.running_apply,
        do.delete,
        reconcile.requeues(delays.POLL),
        do.delete_running_apply_job,
        reconcile.requeues(delays.POLL, "ApplyOutcomeUnknown"),
        do.write_state,
        reconcile.starts("destroy"),
    ),
    lost_apply_wrote_a_state=Scenario(
        given.running_apply,
        do.delete_running_apply_job,
        do.write_state,
        do.delete,
        reconcile.starts("destroy"),
    ),
    confirmation_must_name_the_lost_apply=Scenario(
        given.running_apply,
        do.delete_running_apply_job,
        do.delete,
        reconcile.requeues(delays.POLL),
        do.confirm_for_another_job,
        reconcile.requeues(delays.POLL),
        do.confirm_no_resources,
        inject.conflict_on_patch,
        reconcile.requeues(delays.LAG),
        reconcile.releases_without_destroy,
    ),
    lost_apply_left_an_empty_state=Scenario(
        given.running_apply,
        do.delete_running_apply_job,
        do.write_empty_state,
        reconcile.requeues(delays.POLL, "ApplyOutcomeUnknown"),
        do.delete,
        reconcile.requeues(delays.POLL),
        do.confirm_no_resources,
        reconcile.releases_without_destroy,
    ),
    apply_job_lost_while_paused=Scenario(
        given.running_apply,
        do.pause,
        do.delete_running_apply_job,
        reconcile.does_not_requeue(),
        do.unpause,
        reconcile.does_not_requeue(),
        do.delete,
        reconcile.requeues(delays.POLL, "ApplyOutcomeUnknown"),
    ),
    apply_job_lost_while_paused_and_deleting=Scenario(
        given.running_apply,
        do.pause,
        do.delete,
        do.delete_running_apply_job,
        reconcile.does_not_requeue(),
        do.unpause,
        reconcile.does_not_requeue(),
        reconcile.requeues(delays.POLL, "ApplyOutcomeUnknown"),
    ),
    state_reappears_during_a_hold=Scenario(given.held_deletion, do.write_state, reconcile.starts("destroy")),
    state_has_resources_after_a_destroy=Scenario(
        given.running_destroy, do.succeed_job, do.write_state, reconcile.starts("destroy")
    ),
)
def test_destroy_is_skipped_only_if_nothing_was_created(case: Case, scenario: Scenario) -> None:
    run_steps(case, scenario)


@pytest.mark.acceptance("HD9")
@scenarios(
    never_applied_and_paused=Scenario(
        given.new_object, do.remove_owner_references, do.pause, do.delete, reconcile.releases_without_destroy
    ),
    provisioned=Scenario(
        given.provisioned, do.remove_owner_references, do.delete, reconcile.starts("destroy")
    ),
    apply_job_lost_before_the_owner=Scenario(
        given.running_apply,
        do.delete_running_apply_job,
        reconcile.requeues(delays.POLL),
        do.remove_owner_references,
        do.delete,
        reconcile.requeues(delays.POLL, "ApplyOutcomeUnknown"),
    ),
    apply_job_lost_during_the_deletion=Scenario(
        given.running_apply,
        do.remove_owner_references,
        do.delete,
        do.delete_running_apply_job,
        reconcile.requeues(delays.POLL, "ApplyOutcomeUnknown"),
    ),
    running_job_without_lease_or_status=Scenario(
        given.running_apply,
        inject.lost_run_lease,
        inject.lost_active_job_status,
        do.remove_owner_references,
        do.delete,
        reconcile.requeues(delays.POLL),
    ),
    corrupt_state=Scenario(
        given.new_object,
        do.write_state,
        inject.corrupt_state,
        do.remove_owner_references,
        do.delete,
        reconcile.requeues(delays.POLL, "StateCorrupt"),
    ),
    live_run_lease=Scenario(
        given.new_object,
        do.hold_run_lease_for_missing_job,
        do.remove_owner_references,
        do.delete,
        reconcile.requeues(delays.LAG),
    ),
)
def test_ownerless_object_is_kept_if_it_may_have_infrastructure(case: Case, scenario: Scenario) -> None:
    run_steps(case, scenario)


@pytest.mark.acceptance("HD15", "HD17", "HD25", "HD29", "HD30", "DJ27", "CG18")
@scenarios(
    ignored_if_the_destroy_succeeds=Scenario(
        given.provisioned,
        do.abandon,
        do.delete,
        reconcile.starts("destroy"),
        do.succeed_job,
        reconcile.finishes_destroy,
    ),
    waits_for_a_failure_after_an_eviction=Scenario(
        given.provisioned,
        do.abandon,
        do.delete,
        reconcile.starts("destroy"),
        do.evict_job,
        reconcile.starts("destroy"),
        reconcile.requeues(delays.POLL),
        do.fail_job,
        reconcile.abandons,
    ),
    ignored_while_the_state_is_locked=Scenario(
        given.provisioned, do.lock_state, do.abandon, do.delete, reconcile.starts("destroy")
    ),
    ignored_while_waiting_for_a_slot=Scenario(
        given.provisioned,
        do.fill_job_slots,
        do.abandon,
        do.delete,
        reconcile.requeues(delays.JOB_SLOT, jitter=True),
        do.wait(delays.LAG),
        reconcile.requeues(delays.JOB_SLOT, jitter=True),
    ),
    ignored_while_another_job_holds_the_lease=Scenario(
        given.provisioned,
        do.start_other_job,
        do.abandon,
        do.delete,
        reconcile.requeues(delays.BLOCKED),
        do.wait(delays.LAG),
        reconcile.requeues(delays.BLOCKED),
    ),
    ignored_while_paused=Scenario(
        given.provisioned,
        do.pause,
        do.abandon,
        do.delete,
        reconcile.does_not_requeue(),
        do.wait(delays.LAG),
        reconcile.does_not_requeue(),
    ),
    ignored_while_the_cluster_is_paused=Scenario(
        given.provisioned,
        do.pause_cluster,
        do.abandon,
        do.delete,
        reconcile.does_not_requeue(),
        do.wait(delays.LAG),
        reconcile.does_not_requeue(),
    ),
    ignored_once_the_identity_is_allowed_again=Scenario(
        given.provisioned,
        do.disallow_namespace,
        do.delete,
        reconcile.requeues(delays.BLOCKED, "IdentityNotAllowed"),
        do.allow_namespace,
        do.abandon,
        reconcile.starts("destroy"),
    ),
    ignored_for_the_retained_state_of_another_object=Scenario(
        given.provisioned,
        do.label_state_as_retained,
        do.abandon,
        do.delete,
        reconcile.releases_without_destroy,
    ),
    waits_for_the_running_destroy=Scenario(
        given.running_destroy,
        inject.lost_state,
        do.abandon,
        reconcile.requeues(delays.POLL),
        do.fail_job,
        reconcile.abandons,
    ),
    wrong_value_does_not_stop_the_retry=Scenario(
        given.running_destroy,
        do.fail_job,
        reconcile.requeues(delays.FIRST_BACKOFF),
        do.abandon_with_wrong_value,
        reconcile.requeues(delays.FIRST_BACKOFF),
        do.wait(delays.OVER_A_MINUTE),
        reconcile.starts("destroy"),
        do.succeed_job,
        reconcile.finishes_destroy,
    ),
    failed_destroy_job_was_deleted=Scenario(
        given.running_destroy,
        do.fail_job,
        reconcile.requeues(delays.FIRST_BACKOFF),
        do.delete_all_jobs,
        do.abandon,
        reconcile.abandons,
    ),
    timed_out_destroy_job_was_deleted=Scenario(
        given.running_destroy,
        do.exceed_job_deadline,
        reconcile.requeues(delays.FIRST_BACKOFF),
        do.delete_all_jobs,
        do.abandon,
        reconcile.abandons,
    ),
    failed_destroy_still_counts_after_a_restore=Scenario(
        given.running_destroy,
        do.fail_job,
        reconcile.requeues(delays.FIRST_BACKOFF),
        inject.lost_state,
        do.request_restore,
        reconcile.starts("restore"),
        do.succeed_job,
        reconcile.requeues(delays.POLL),
        do.abandon,
        reconcile.abandons,
    ),
    precedes_a_requested_restore=Scenario(
        given.held_deletion, do.request_restore, do.abandon, reconcile.abandons
    ),
    restore_has_no_credentials=Scenario(
        given.held_deletion,
        do.request_restore,
        inject.lost_identity,
        inject.lost_credentials,
        reconcile.requeues(delays.BLOCKED, "StateLost", "ApplySucceeded"),
        do.abandon,
        reconcile.abandons,
    ),
    wrong_value_does_not_stop_a_restore=Scenario(
        given.held_deletion, do.request_restore, do.abandon_with_wrong_value, reconcile.starts("restore")
    ),
    waits_until_a_held_object_is_unpaused=Scenario(
        given.held_deletion,
        do.pause,
        do.abandon,
        reconcile.does_not_requeue(),
        reconcile.does_not_requeue(),
        do.unpause,
        reconcile.does_not_requeue(),
        reconcile.abandons,
    ),
)
def test_abandon_takes_effect_only_if_the_destroy_failed_or_cannot_start(
    case: Case, scenario: Scenario
) -> None:
    run_steps(case, scenario)


@pytest.mark.acceptance("RA15", "RA19", "RA32")
@scenarios(
    precedes_abandon=Scenario(given.held_deletion, do.abandon, do.set_retain_policy, reconcile.retains),
    precedes_a_requested_restore=Scenario(
        given.held_deletion, do.request_restore, do.set_retain_policy, reconcile.retains
    ),
    waits_for_the_running_restore=Scenario(
        given.held_deletion,
        do.request_restore,
        reconcile.starts("restore"),
        do.set_retain_policy,
        reconcile.requeues(delays.POLL),
        do.succeed_job,
        reconcile.retains,
    ),
    waits_for_a_live_run_lease=Scenario(
        given.provisioned,
        do.hold_run_lease_for_missing_job,
        do.delete,
        reconcile.requeues(delays.BLOCKED, "WaitingForRunLease"),
        do.set_retain_policy,
        reconcile.requeues(delays.LAG),
        do.wait(delays.OVER_A_MINUTE),
        reconcile.retains,
    ),
    destroy_already_succeeded=Scenario(
        given.running_destroy, do.succeed_job, do.set_retain_policy, reconcile.finishes_destroy
    ),
    adopted_state_is_destroyed=Scenario(
        given.retained_state_found,
        do.adopt_retained_state,
        do.delete,
        reconcile.requeues(delays.LAG),
        reconcile.starts("destroy"),
        do.succeed_job,
        reconcile.finishes_destroy,
    ),
)
def test_retain_takes_precedence_unless_the_destroy_already_succeeded(case: Case, scenario: Scenario) -> None:
    run_steps(case, scenario)


@pytest.mark.acceptance("HD11", "HD18", "HD19", "HD21")
@scenarios(
    corrupt_state_is_restored_and_destroyed=Scenario(
        given.provisioned,
        inject.corrupt_state,
        do.delete,
        reconcile.requeues(delays.POLL),
        do.request_restore,
        reconcile.starts("restore"),
        do.succeed_job,
        reconcile.starts("destroy"),
        do.succeed_job,
        reconcile.finishes_destroy,
    ),
    restored_state_is_corrupt_again=Scenario(
        given.held_deletion,
        do.request_restore,
        reconcile.starts("restore"),
        do.succeed_job,
        inject.corrupt_state,
        reconcile.requeues(delays.POLL, "StateCorrupt"),
    ),
    backup_is_incomplete=Scenario(
        given.held_deletion,
        inject.incomplete_backup,
        do.request_restore,
        reconcile.requeues(delays.POLL, "RestoreBackupNotFound"),
    ),
    waits_for_the_run_lease=Scenario(
        given.held_deletion,
        do.hold_run_lease_for_missing_job,
        do.request_restore,
        reconcile.requeues(delays.BLOCKED, "WaitingForRunLease", "ApplySucceeded"),
    ),
    waits_while_paused=Scenario(
        given.held_deletion,
        do.pause,
        do.request_restore,
        reconcile.does_not_requeue(),
        reconcile.does_not_requeue(),
    ),
    restore_needs_no_inputs=Scenario(
        given.held_deletion,
        inject.no_usable_inputs,
        do.request_restore,
        reconcile.starts("restore"),
        do.succeed_job,
        reconcile.requeues(delays.NEEDS_USER, "DestroyFailed"),
    ),
    restore_keeps_the_backoff_of_the_destroy=Scenario(
        given.running_destroy,
        do.fail_job,
        reconcile.requeues(delays.FIRST_BACKOFF),
        inject.lost_state,
        do.request_restore,
        reconcile.starts("restore"),
        do.wait(seconds=20),
        do.succeed_job,
        reconcile.requeues(delays.FIRST_BACKOFF - 20),
        do.wait(delays.OVER_A_MINUTE),
        reconcile.starts("destroy"),
    ),
)
def test_restore_ends_a_hold(case: Case, scenario: Scenario) -> None:
    run_steps(case, scenario)


@pytest.mark.acceptance("DJ18", "DJ23", "DJ24", "TN8")
@scenarios(
    credentials_are_missing=Scenario(
        given.provisioned,
        do.delete,
        inject.lost_credentials,
        reconcile.requeues(delays.BLOCKED),
        reconcile.requeues(delays.BLOCKED),
        do.recreate_credentials,
        reconcile.starts("destroy"),
    ),
    foreign_secret_has_the_name_of_the_mirror=Scenario(
        given.provisioned,
        do.delete,
        inject.foreign_secret_as_mirror,
        reconcile.requeues(delays.BLOCKED),
        inject.lost_mirror,
        reconcile.starts("destroy"),
    ),
    foreign_role_binding=Scenario(
        given.provisioned,
        do.delete,
        inject.foreign_role_binding,
        reconcile.requeues(delays.BLOCKED),
        inject.lost_role_binding,
        reconcile.starts("destroy"),
    ),
    mirror_lost_in_a_terminating_namespace=Scenario(
        given.provisioned,
        inject.lost_mirror,
        do.delete_namespace,
        do.delete,
        reconcile.requeues(delays.BLOCKED, "MirrorFailed"),
    ),
    role_binding_lost_in_a_terminating_namespace=Scenario(
        given.provisioned,
        inject.lost_role_binding,
        do.delete_namespace,
        do.delete,
        reconcile.requeues(delays.BLOCKED, "Mirrored", "RBACFailed"),
    ),
    run_lease_of_a_missing_job_expires=Scenario(
        given.provisioned,
        do.hold_run_lease_for_missing_job,
        do.delete,
        reconcile.requeues(delays.BLOCKED, "WaitingForRunLease"),
        do.wait(delays.OVER_A_MINUTE),
        reconcile.starts("destroy"),
    ),
    backoff_counts_failures_but_not_evictions=Scenario(
        given.running_destroy,
        do.fail_job,
        do.wait(seconds=20),
        reconcile.requeues(delays.FIRST_BACKOFF - 20),
        do.wait(delays.OVER_A_MINUTE),
        reconcile.starts("destroy"),
        do.evict_job,
        reconcile.starts("destroy"),
        do.fail_job,
        reconcile.requeues(delays.SECOND_BACKOFF),
    ),
    no_free_job_slot=Scenario(
        given.provisioned,
        do.fill_job_slots,
        do.delete,
        reconcile.requeues(delays.JOB_SLOT, jitter=True),
        do.wait(delays.JOB_SLOT + 1),
        reconcile.requeues(delays.JOB_SLOT, jitter=True),
        check.event_once("WaitingForJobSlot"),
        check.nothing_acquired,
        do.free_job_slot,
        reconcile.starts("destroy"),
    ),
    only_the_lease_names_the_job=Scenario(
        given.running_destroy,
        inject.job_missing_from_cache,
        inject.lost_active_job_status,
        reconcile.requeues(delays.LAG),
    ),
    externally_managed_and_only_the_job_is_visible=Scenario(
        given.running_destroy,
        do.mark_externally_managed,
        inject.lost_active_job_status,
        inject.lost_run_lease,
        reconcile.requeues(delays.BLOCKED),
    ),
    externally_managed_and_only_the_status_names_the_job=Scenario(
        given.running_destroy,
        do.mark_externally_managed,
        inject.job_missing_from_cache,
        inject.lost_run_lease,
        reconcile.requeues(delays.BLOCKED),
    ),
    conflict_during_a_foreground_deletion=Scenario(
        given.provisioned,
        do.delete_in_foreground,
        inject.conflict_on_patch,
        reconcile.requeues(delays.IMMEDIATE),
        reconcile.starts("destroy"),
    ),
    conflict_during_an_external_release=Scenario(
        given.provisioned,
        do.mark_externally_managed,
        do.delete,
        inject.conflict_on_patch,
        reconcile.requeues(delays.IMMEDIATE),
        reconcile.releases_external,
    ),
)
def test_deletion_waits_until_its_blocker_is_resolved(case: Case, scenario: Scenario) -> None:
    run_steps(case, scenario)


@pytest.mark.acceptance("DJ11", "HD21", "HD25", "RA4")
@scenarios(
    abandon_waits_for_machines=Scenario(
        given.provisioned,
        inject.lost_state,
        do.add_machine,
        do.abandon,
        do.delete,
        reconcile.requeues(delays.BLOCKED, "DependentsExist"),
    ),
    machines_block_without_the_cluster_or_its_label=Scenario(
        given.provisioned,
        do.add_machine,
        do.remove_cluster_label,
        do.delete,
        do.delete_cluster,
        reconcile.requeues(delays.BLOCKED, "DependentsExist"),
    ),
    machines_block_an_ownerless_cluster=Scenario(
        given.new_object,
        do.add_machine,
        do.remove_owner_references,
        do.delete,
        reconcile.requeues(delays.BLOCKED, "DependentsExist"),
    ),
    retain_waits_for_machines=Scenario(
        given.provisioned,
        do.add_machine,
        do.delete,
        reconcile.requeues(delays.BLOCKED),
        do.abandon,
        do.set_retain_policy,
        reconcile.requeues(delays.BLOCKED, "DependentsExist"),
    ),
    machines_of_another_cluster_do_not_block=Scenario(
        given.provisioned, do.add_machine_to_other_cluster, do.delete, reconcile.starts("destroy")
    ),
    disabled_gate_ignores_machine_operations=Scenario(
        given.provisioned,
        do.start_machine_operation,
        do.disable_cluster_operation_gate,
        do.delete,
        reconcile.starts("destroy"),
    ),
    restore_waits_for_machine_operations=Scenario(
        given.held_deletion,
        do.start_machine_operation,
        do.request_restore,
        reconcile.requeues(delays.BLOCKED, "WaitingForMachineOperations"),
    ),
    restore_needs_no_approval=Scenario(
        given.held_deletion, do.require_manual_approval, do.request_restore, reconcile.starts("restore")
    ),
    default_policy_does_not_retain_the_cluster=Scenario(
        given.provisioned, do.set_default_retain_policy, do.delete, reconcile.starts("destroy")
    ),
    failed_apply_is_no_cause_for_abandon=Scenario(
        given.provisioned,
        do.change_variables,
        reconcile.starts("apply"),
        do.fail_job,
        reconcile.requeues(delays.FIRST_BACKOFF),
        do.delete,
        reconcile.starts("destroy"),
        do.evict_job,
        do.abandon,
        reconcile.starts("destroy"),
    ),
    cluster_deleted_while_paused_is_left_behind=Scenario(
        given.provisioned,
        do.pause,
        reconcile.does_not_requeue(),
        do.pause_cluster,
        reconcile.does_not_requeue(),
        do.delete_cluster,
        do.delete,
        reconcile.does_not_requeue(),
        do.unpause,
        reconcile.requeues(delays.POLL, "LeftBehind"),
    ),
)
def test_deletion_rules_specific_to_clusters(cluster_case: Case, scenario: Scenario) -> None:
    run_steps(cluster_case, scenario)


@scenarios(
    abandon_is_ignored_during_a_cluster_operation=Scenario(
        given.provisioned,
        do.start_cluster_operation,
        do.abandon,
        do.delete,
        reconcile.requeues(delays.BLOCKED, "WaitingForClusterOperation"),
        do.wait(delays.LAG),
        reconcile.requeues(delays.BLOCKED),
    ),
    destroy_runs_without_the_terraform_cluster=Scenario(
        given.provisioned,
        do.force_delete_terraform_cluster,
        do.delete,
        reconcile.starts("destroy"),
        do.succeed_job,
        reconcile.finishes_destroy,
        check.cleaned_up,
    ),
    no_identity_without_the_terraform_cluster_and_inputs=Scenario(
        given.provisioned,
        do.force_delete_terraform_cluster,
        inject.lost_inputs_secrets,
        do.delete,
        reconcile.requeues(delays.BLOCKED),
        check.message_contains("ApplyJobSucceeded", "names no identity"),
    ),
)
def test_deletion_rules_specific_to_machines_and_pools(member_case: Case, scenario: Scenario) -> None:
    run_steps(member_case, scenario)


@pytest.mark.acceptance("HD2", "HD18", "HD20", "HD22")
@scenarios(
    hold_names_the_job_to_confirm=Scenario(
        given.running_apply,
        do.delete_running_apply_job,
        do.delete,
        reconcile.requeues(delays.POLL),
        check.event_once("StateLost"),
        check.message_contains("StateReadable", "confirm-no-resources={job}"),
    ),
    confirmation_works_without_secrets_or_jobs=Scenario(
        given.running_apply,
        do.crash_job,
        reconcile.requeues(delays.POLL),
        do.delete,
        inject.lost_all_secrets,
        do.delete_all_jobs,
        reconcile.requeues(delays.POLL, "ApplyOutcomeUnknown"),
        do.confirm_no_resources,
        reconcile.releases_without_destroy,
    ),
    confirmation_for_another_job_stays=Scenario(
        given.running_apply,
        do.delete_running_apply_job,
        do.delete,
        reconcile.requeues(delays.POLL),
        do.confirm_for_another_job,
        reconcile.requeues(delays.POLL),
        check.annotated("confirm-no-resources"),
    ),
    used_confirmation_is_removed=Scenario(
        given.running_apply,
        do.delete_running_apply_job,
        do.delete,
        reconcile.requeues(delays.POLL),
        do.confirm_no_resources,
        reconcile.releases_without_destroy,
        check.not_annotated("confirm-no-resources"),
    ),
    restore_is_ignored_if_the_state_is_readable=Scenario(
        given.provisioned,
        do.request_restore,
        do.delete,
        reconcile.starts("destroy"),
        check.annotated("restore-state"),
        check.no_condition("RestoreJobSucceeded"),
    ),
    invalid_serial_is_ignored_if_the_state_is_readable=Scenario(
        given.provisioned,
        do.request_restore_of("abc"),
        do.delete,
        reconcile.starts("destroy"),
        check.annotated("restore-state"),
        check.no_condition("RestoreJobSucceeded"),
    ),
    restore_is_consumed_while_paused=Scenario(
        given.held_deletion,
        do.request_restore,
        reconcile.starts("restore"),
        do.pause,
        do.succeed_job,
        reconcile.does_not_requeue("StateRestored"),
        check.not_annotated("restore-state"),
    ),
    restore_is_reported_once_after_a_conflict=Scenario(
        given.held_deletion,
        do.request_restore,
        reconcile.starts("restore"),
        do.succeed_job,
        inject.conflict_on_patch,
        reconcile.requeues(delays.LAG),
        check.annotated("restore-state"),
        reconcile.starts("destroy"),
        check.event_once("StateRestored"),
    ),
    failed_restore_is_not_repeated=Scenario(
        given.held_deletion,
        do.request_restore,
        reconcile.starts("restore"),
        do.fail_job,
        reconcile.requeues(delays.POLL, "RestoreFailed"),
        do.delete_all_jobs,
        do.wait(delays.OVER_A_MINUTE),
        reconcile.requeues(delays.POLL),
        check.event_once("StateRestoreFailed"),
    ),
)
def test_confirmation_and_restore_annotations_are_consumed_once(case: Case, scenario: Scenario) -> None:
    run_steps(case, scenario)


@pytest.mark.acceptance("TN13")
@scenarios(
    provisioned_without_the_applied_as_annotation=Scenario(
        given.provisioned,
        do.delete_namespace,
        do.collect_garbage,
        inject.lost_all_secrets,
        do.remove_applied_as_annotation,
        reconcile.requeues(delays.POLL, "StateLost"),
        check.event_once("StateLost"),
    ),
    failed_apply_was_recorded=Scenario(
        given.running_apply,
        do.write_state,
        do.fail_job,
        reconcile.requeues(delays.POLL),
        do.delete,
        do.delete_namespace,
        inject.lost_all_secrets,
        reconcile.requeues(delays.POLL),
        check.event_once("StateLost"),
    ),
    failed_apply_was_not_recorded_yet=Scenario(
        given.running_apply,
        do.write_state,
        do.fail_job,
        do.delete,
        do.delete_namespace,
        inject.lost_all_secrets,
        reconcile.requeues(delays.POLL),
        check.event_once("StateLost"),
    ),
)
def test_state_lost_with_its_namespace_holds_the_deletion(case: Case, scenario: Scenario) -> None:
    run_steps(case, scenario)


@pytest.mark.acceptance("RA2", "RA15", "DJ2")
@scenarios(
    retain_cancels_the_destroy=Scenario(
        given.provisioned,
        do.delete,
        do.after_first_write(do.set_retain_policy),
        reconcile.requeues(delays.LAG),
        check.nothing_acquired,
        reconcile.retains,
    ),
    retain_cancels_the_restore=Scenario(
        given.held_deletion,
        do.request_restore,
        do.after_first_write(do.set_retain_policy),
        reconcile.requeues(delays.LAG),
        check.nothing_acquired,
        reconcile.retains,
    ),
    pause_cancels_the_destroy=Scenario(
        given.provisioned,
        do.delete,
        do.after_run_lease(do.pause),
        reconcile.requeues(delays.LAG),
        check.nothing_acquired,
        reconcile.does_not_requeue(),
        check.message_contains("Deleting", "is unpaused"),
    ),
    cluster_pause_cancels_the_destroy=Scenario(
        given.provisioned,
        do.delete,
        do.after_run_lease(do.pause_cluster),
        reconcile.requeues(delays.LAG),
        check.nothing_acquired,
        reconcile.does_not_requeue(),
        check.message_contains("Deleting", "is unpaused"),
    ),
    deletion_cancels_the_first_apply=Scenario(
        given.new_object,
        do.after_first_write(do.delete),
        reconcile.requeues(delays.LAG),
        check.nothing_acquired,
        reconcile.releases_without_destroy,
    ),
    restore_annotation_survives_the_release=Scenario(
        given.running_destroy,
        do.succeed_job,
        do.after_first_write(do.request_restore),
        reconcile.requeues(delays.IMMEDIATE),
        reconcile.finishes_destroy,
        check.annotated("restore-state"),
    ),
    abandon_annotation_survives_the_recording_of_a_job=Scenario(
        given.running_apply,
        do.fail_job_in_validation,
        do.after_first_write(do.abandon),
        reconcile.requeues(delays.POLL),
        check.annotated("abandon-infrastructure"),
    ),
)
def test_change_during_a_reconcile_is_not_overwritten(case: Case, scenario: Scenario) -> None:
    run_steps(case, scenario)


@pytest.mark.acceptance("CG9", "RA14")
@scenarios(
    conflict_on_the_object_after_the_destroy=Scenario(
        given.running_destroy,
        do.succeed_job,
        inject.conflict_on_patch,
        reconcile.requeues(delays.IMMEDIATE),
        reconcile.finishes_destroy,
        check.event_once("JobSucceeded"),
    ),
    conflict_on_the_mirror_after_the_destroy=Scenario(
        given.running_destroy,
        do.succeed_job,
        inject.conflict_on_mirror,
        reconcile.requeues(delays.LAG),
        reconcile.finishes_destroy,
    ),
    destroy_job_deleted_after_failed_patches=Scenario(
        given.running_destroy,
        do.succeed_job,
        inject.failing_object_patches,
        reconcile.raises(),
        inject.clear_api_faults,
        do.delete_all_jobs,
        do.wait(delays.OVER_A_MINUTE),
        reconcile.finishes_destroy,
    ),
    destroy_job_deleted_after_failed_removal_of_the_only_finalizer=Scenario(
        given.provisioned,
        do.delete_without_extra_finalizer,
        reconcile.starts("destroy"),
        do.succeed_job,
        inject.failing_object_patches,
        reconcile.raises(),
        inject.clear_api_faults,
        do.delete_all_jobs,
        do.wait(delays.OVER_A_MINUTE),
        do.settle,
        check.object_deleted,
    ),
    namespace_is_unreadable_during_retain=Scenario(
        given.provisioned,
        do.set_retain_policy,
        do.delete,
        inject.failing_namespace_reads,
        reconcile.raises(),
        inject.clear_api_faults,
        reconcile.retains,
    ),
    secrets_of_an_ownerless_object_cannot_be_listed=Scenario(
        given.new_object,
        do.remove_owner_references,
        do.delete,
        inject.forbidden_secret_lists,
        reconcile.raises(),
        inject.clear_api_faults,
        reconcile.releases_without_destroy,
    ),
    hold_keeps_its_message=Scenario(
        given.held_deletion,
        inject.no_version_lookups,
        inject.forbidden_secret_lists,
        reconcile.raises(),
        check.message_contains("StateReadable", "Recovery options"),
    ),
    identity_is_unreadable=Scenario(
        given.provisioned,
        do.delete,
        inject.failing_identity_reads,
        reconcile.requeues(delays.BLOCKED, "IdentityCheckFailed"),
        inject.clear_api_faults,
        reconcile.starts("destroy"),
    ),
    job_quota_is_exceeded=Scenario(
        given.provisioned,
        do.delete,
        inject.exceeded_job_quota,
        reconcile.raises("ApplySucceeded"),
        inject.clear_api_faults,
        reconcile.starts("destroy"),
        check.message_contains("Deleting", "Waiting for destroy Job {job}"),
    ),
    job_quota_keeps_the_option_to_abandon=Scenario(
        given.running_destroy,
        do.fail_job,
        reconcile.requeues(delays.FIRST_BACKOFF),
        do.wait(delays.OVER_A_MINUTE),
        inject.exceeded_job_quota,
        reconcile.raises(),
        check.message_contains("Deleting", "={uid}"),
        do.abandon,
        reconcile.abandons,
    ),
    secrets_are_unreadable_after_a_restart=Scenario(
        given.running_destroy,
        do.restart_manager,
        inject.failing_secret_reads,
        reconcile.raises(),
        check.message_contains("Deleting", "{job}"),
        inject.clear_api_faults,
        do.succeed_job,
        reconcile.finishes_destroy,
    ),
)
def test_failed_reconcile_keeps_its_progress_and_is_retried(case: Case, scenario: Scenario) -> None:
    run_steps(case, scenario)


@pytest.mark.acceptance("DJ10", "DJ13", "RA6", "RA12", "RA20")
@scenarios(
    another_job_holds_the_run_lease=Scenario(
        given.provisioned,
        do.start_other_job,
        do.delete,
        reconcile.requeues(delays.BLOCKED),
        do.wait(delays.OVER_A_MINUTE),
        reconcile.requeues(delays.BLOCKED),
        check.event_once("WaitingForRunLease"),
        do.delete_other_job,
        reconcile.starts("destroy"),
        do.fail_job,
        reconcile.requeues(delays.FIRST_BACKOFF),
    ),
    message_names_the_lease_holder=Scenario(
        given.provisioned,
        do.start_other_job,
        do.abandon,
        do.delete,
        reconcile.requeues(delays.BLOCKED, "WaitingForRunLease"),
        check.message_contains("ApplyJobSucceeded", do.OTHER_JOB),
    ),
    retain_waits_for_the_running_destroy=Scenario(
        given.running_destroy,
        do.set_retain_policy,
        reconcile.requeues(delays.POLL),
        check.message_contains("Deleting", "{job}"),
        do.wait(delays.OVER_A_MINUTE),
        reconcile.requeues(delays.POLL),
        do.fail_job,
        reconcile.retains,
    ),
    retain_in_a_terminating_namespace=Scenario(
        given.provisioned,
        do.set_retain_policy,
        do.delete_namespace,
        do.delete,
        reconcile.requeues(delays.POLL),
        check.message_contains("Deleting", "captf rescue"),
    ),
    retain_waits_while_paused=Scenario(
        given.provisioned,
        do.pause,
        do.set_retain_policy,
        do.delete,
        reconcile.does_not_requeue(),
        check.message_contains("Deleting", "until the object is unpaused"),
        do.unpause,
        reconcile.does_not_requeue(),
        reconcile.retains,
    ),
    cluster_is_paused=Scenario(
        given.provisioned,
        do.pause_cluster,
        do.delete,
        reconcile.does_not_requeue(),
        reconcile.does_not_requeue(),
        check.event_once("Paused"),
        do.unpause_cluster,
        reconcile.does_not_requeue(),
        reconcile.starts("destroy"),
    ),
    new_object_has_no_owner=Scenario(
        given.new_object,
        do.remove_owner_references,
        reconcile.requeues(delays.BLOCKED, "WaitingForOwner", "ReadyUnknown"),
        check.message_contains("Ready", "WaitingForOwner:"),
    ),
    no_free_job_slot=Scenario(
        given.provisioned,
        do.fill_job_slots,
        do.delete,
        reconcile.requeues(delays.JOB_SLOT, jitter=True),
        check.condition("ApplyJobSucceeded", "Unknown", "WaitingForJobSlot"),
        check.offers_retain("ApplyJobSucceeded"),
    ),
    provisioned_object_has_no_owner=Scenario(
        given.provisioned,
        do.remove_owner_references,
        reconcile.requeues(delays.BLOCKED, "WaitingForOwner", "Ready"),
    ),
    identity_is_not_allowed=Scenario(
        given.provisioned,
        do.disallow_namespace,
        do.delete,
        reconcile.requeues(delays.BLOCKED),
        reconcile.requeues(delays.BLOCKED),
        check.event_once("IdentityNotAllowed"),
        check.event_once("JobFailed"),
    ),
    no_usable_inputs=Scenario(
        given.provisioned,
        inject.no_usable_inputs,
        do.delete,
        reconcile.requeues(delays.NEEDS_USER),
        reconcile.requeues(delays.NEEDS_USER),
        check.event_once("JobFailed"),
    ),
    credentials_are_missing=Scenario(
        given.provisioned,
        inject.lost_credentials,
        do.delete,
        reconcile.requeues(delays.BLOCKED),
        check.message_contains("Deleting", "The destroy Job waits for its credentials: IdentityAllowed"),
    ),
)
def test_wait_reports_its_reason_once(case: Case, scenario: Scenario) -> None:
    run_steps(case, scenario)


@scenarios(
    paused_object_blocks_until_the_job_ends=Scenario(
        given.running_destroy,
        do.pause,
        reconcile.does_not_requeue(),
        check.annotated("block-move"),
        do.succeed_job,
        reconcile.does_not_requeue(),
        check.not_annotated("block-move"),
    ),
    destroy_result_is_recorded_while_paused=Scenario(
        given.running_destroy,
        do.pause,
        do.succeed_job,
        reconcile.does_not_requeue("DestroySucceeded"),
        do.unpause,
        reconcile.does_not_requeue(),
        reconcile.finishes_destroy,
    ),
    job_is_missing_from_the_cache=Scenario(
        given.running_destroy,
        inject.job_missing_from_cache,
        reconcile.requeues(delays.LAG),
        reconcile.requeues(delays.LAG),
        check.annotated("block-move"),
    ),
    removed_annotation_is_set_again=Scenario(
        given.running_destroy,
        do.remove_block_move_annotation,
        reconcile.requeues(delays.POLL),
        check.annotated("block-move"),
    ),
    paused_and_job_is_missing_from_the_cache=Scenario(
        given.running_apply,
        do.pause,
        inject.job_missing_from_cache,
        reconcile.requeues(delays.LAG),
        check.annotated("block-move"),
        do.delete,
        reconcile.requeues(delays.LAG),
        check.annotated("block-move"),
    ),
    paused_and_job_has_no_owner=Scenario(
        given.running_destroy,
        inject.job_without_owner,
        do.pause,
        reconcile.requeues(delays.LAG),
        do.succeed_job,
        reconcile.does_not_requeue(),
        check.not_annotated("block-move"),
    ),
    externally_managed_and_job_has_no_owner=Scenario(
        given.running_destroy,
        inject.job_without_owner,
        do.mark_externally_managed,
        reconcile.requeues(delays.BLOCKED),
        check.message_contains("Deleting", "{job}"),
        do.succeed_job,
        reconcile.releases_external,
    ),
    running_job_lost_its_owner=Scenario(
        given.running_destroy,
        inject.job_without_owner,
        reconcile.requeues(delays.LAG),
        check.message_contains("OwnerReferencesRepaired", "{job}"),
        reconcile.requeues(delays.POLL),
        do.succeed_job,
        reconcile.finishes_destroy,
    ),
    running_job_lost_its_label=Scenario(
        given.running_destroy,
        inject.job_without_owner_label,
        reconcile.requeues(delays.LAG),
        check.message_contains("Deleting", "{job}"),
        reconcile.requeues(delays.POLL),
        do.succeed_job,
        reconcile.finishes_destroy,
    ),
    finished_job_lost_its_owner=Scenario(
        given.running_destroy,
        do.succeed_job,
        inject.job_without_owner,
        reconcile.requeues(delays.LAG),
        reconcile.finishes_destroy,
    ),
    finished_job_lost_its_label=Scenario(
        given.running_destroy,
        do.succeed_job,
        inject.job_without_owner_label,
        reconcile.requeues(delays.LAG),
        reconcile.finishes_destroy,
    ),
    apply_job_was_orphaned_by_the_deletion=Scenario(
        given.running_apply,
        do.delete_and_orphan_dependents,
        do.collect_garbage,
        reconcile.requeues(delays.LAG),
        reconcile.requeues(delays.POLL),
        do.succeed_job,
        reconcile.starts("destroy"),
        do.succeed_job,
        reconcile.finishes_destroy,
    ),
)
def test_unfinished_job_is_always_tracked_and_blocks_a_move(case: Case, scenario: Scenario) -> None:
    run_steps(case, scenario)


FAILED = "the last destroy failed: ApplyJobSucceeded "
NO_CREDENTIALS = "the destroy cannot start: it waits for its credentials: "
APPLY, STATE = "ApplyJobSucceeded", "StateReadable"
#: For each blocked deletion: the steps, the expected reconcile, the condition that lists the recovery options, and the
#: cause that the event of an abandon reports.
BLOCKED_DELETIONS = {
    "state_lost": (
        Scenario(given.provisioned, do.delete, inject.lost_state),
        reconcile.requeues(delays.POLL, "StateLost"),
        STATE,
        "StateReadable StateLost",
    ),
    "state_corrupt": (
        Scenario(given.provisioned, do.delete, inject.corrupt_state),
        reconcile.requeues(delays.POLL, "StateCorrupt"),
        STATE,
        "StateReadable StateCorrupt",
    ),
    "apply_outcome_unknown": (
        Scenario(given.running_apply, do.delete_running_apply_job, do.delete),
        reconcile.requeues(delays.POLL, "ApplyOutcomeUnknown"),
        STATE,
        "StateReadable ApplyOutcomeUnknown",
    ),
    "destroy_failed": (
        Scenario(given.running_destroy, do.fail_job),
        reconcile.requeues(delays.FIRST_BACKOFF, "DestroyFailed"),
        APPLY,
        FAILED + "DestroyFailed",
    ),
    "destroy_timed_out": (
        Scenario(given.running_destroy, do.exceed_job_deadline),
        reconcile.requeues(delays.FIRST_BACKOFF, "JobDeadlineExceeded"),
        APPLY,
        FAILED + "JobDeadlineExceeded",
    ),
    "image_invalid": (
        Scenario(given.running_destroy, do.fail_job_on_image_layout),
        reconcile.requeues(delays.FIRST_BACKOFF, "ImageInvalid"),
        APPLY,
        FAILED + "ImageInvalid",
    ),
    "image_pull_failed": (
        Scenario(given.running_destroy, do.fail_job_on_image_pull),
        reconcile.requeues(delays.FIRST_BACKOFF, "ImagePullFailed"),
        APPLY,
        FAILED + "ImagePullFailed",
    ),
    "no_usable_inputs": (
        Scenario(given.provisioned, inject.no_usable_inputs, do.delete),
        reconcile.requeues(delays.NEEDS_USER, "DestroyFailed"),
        APPLY,
        "the destroy cannot start: the durable",
    ),
    "identity_not_allowed": (
        Scenario(given.provisioned, do.delete, do.disallow_namespace),
        reconcile.requeues(delays.BLOCKED, "IdentityNotAllowed"),
        APPLY,
        NO_CREDENTIALS + "IdentityAllowed is False",
    ),
    "identity_missing": (
        Scenario(given.provisioned, do.delete, inject.lost_identity),
        reconcile.requeues(delays.BLOCKED, "IdentityNotAllowed"),
        APPLY,
        NO_CREDENTIALS + "IdentityAllowed",
    ),
    "credentials_missing": (
        Scenario(given.provisioned, do.delete, inject.lost_credentials),
        reconcile.requeues(delays.BLOCKED, "SecretNotFound", "ApplySucceeded"),
        "Deleting",
        NO_CREDENTIALS + "Identity",
    ),
    "restore_without_credentials": (
        Scenario(given.held_deletion, do.request_restore, inject.lost_credentials),
        reconcile.requeues(delays.BLOCKED, "SecretNotFound"),
        "Deleting",
        "StateReadable StateLost",
    ),
    "foreign_secret_as_mirror": (
        Scenario(given.provisioned, do.delete, inject.foreign_secret_as_mirror),
        reconcile.requeues(delays.BLOCKED, "MirrorFailed"),
        "Deleting",
        NO_CREDENTIALS + "CredentialsMirrored",
    ),
    "secret_quota_exceeded": (
        Scenario(given.provisioned, do.delete, inject.lost_mirror, inject.exceeded_secret_quota),
        reconcile.requeues(delays.BLOCKED, "MirrorFailed"),
        "Deleting",
        NO_CREDENTIALS + "Credentials",
    ),
    "foreign_role_binding": (
        Scenario(given.provisioned, do.delete, inject.foreign_role_binding),
        reconcile.requeues(delays.BLOCKED, "RBACFailed"),
        "Deleting",
        NO_CREDENTIALS + "RunnerRBACReady",
    ),
}


@pytest.mark.acceptance("DJ7", "DJ8", "DJ16", "DJ17", "DJ22", "RA16", "RA17")
@pytest.mark.acceptance("HD24", "HD25", "HD26", "HD27", "HD28", "HD34")
@pytest.mark.parametrize("blocked", BLOCKED_DELETIONS)
def test_blocked_deletion_is_reported_once_and_both_retain_and_abandon_release_it(
    case: Case, blocked: str
) -> None:
    scenario, wait, type_, cause = BLOCKED_DELETIONS[blocked]
    run_steps(case, scenario)
    not_reconciled = case.harness.checkpoint()
    run_steps(case, wait)
    before = case.object, case.reasons()
    run_steps(case, wait)
    assert (case.object, case.reasons()) == before
    assert "t0p-s3cret" not in str((case.object, case.harness.events.events))
    run_steps(case, check.offers_retain(type_), check.offers_abandon(type_))
    reconciled = case.harness.checkpoint()
    run_steps(case, do.set_retain_policy, reconcile.retains)
    for moment in (reconciled, not_reconciled):
        case.harness.rewind(moment)
        if inject.exceeded_secret_quota in scenario.steps:
            run_steps(case, inject.exceeded_secret_quota)
        run_steps(case, do.abandon, reconcile.abandons)
        (note,) = case.event_messages("InfrastructureAbandoned")
        assert note.startswith(f"Removed finalizer {case.finalizer} without a destroy ({cause}")
        assert note.endswith("the state backups go with the object")
