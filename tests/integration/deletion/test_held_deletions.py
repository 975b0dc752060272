"""Held deletions: a lost or unreadable state prevents the destroy until a user restores, retains or abandons."""

from __future__ import annotations

import base64
import gzip
import json
import random
import re
from collections.abc import Callable

import pytest
from tests.support import state_secrets
from tests.support.deletion_case import KINDS, Case, arguments_of
from tests.support.environment import OUTPUTS, TEAM, Harness
from tests.support.owned_objects import corrupt_state_payload, lose_state
from tests.support.situations import LOCK_HOLDER, ineffective_destroy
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

from captf_controllers.api import annotations as keys
from captf_controllers.api import ledger_keys, names, storage_keys
from captf_controllers.reconcile import reconciler
from captf_controllers.reconcile.state import reconcile_state
from captf_runtime.objects import SECRET, annotations_of, name_of
from captf_runtime.testing.faults import Match, internal_error

MIB = 1 << 20
MOVED_UID = "0ddba11d-0000-4000-8000-000000000000"

# Ways to break a state


def encrypt(case: Case) -> None:
    envelope = {"meta": {}, "encrypted_data": "AAAA", "encryption_version": "v0"}
    content = state_secrets.payload(json.dumps(envelope).encode())
    case.harness.write_state(case.kind, case.name, payload=content, cluster=case.cluster)


def add_invalid_chunk(case: Case) -> None:
    """Add a Secret that has the labels of a state chunk but not a valid chunk name."""
    extra = state_secrets.secret(f"{names.state_secret(case.suffix)}-part-x", b"x", suffix=case.suffix)
    case.harness.create(SECRET, extra, TEAM)


BREAKS: dict[str, Callable[[Case], None]] = {
    "StateLost": lose_state,
    "StateCorrupt": corrupt_state_payload,
    "StateEncrypted": encrypt,
    "StateInconsistent": add_invalid_chunk,
}


#: StateLost is tested with every kind, and each other reason with one kind.
BROKEN = [(kind, "StateLost") for kind in sorted(KINDS)] + [
    ("TerraformCluster", "StateCorrupt"),
    ("TerraformMachine", "StateEncrypted"),
    ("TerraformMachinePool", "StateInconsistent"),
]


def one_of_each(*values: object) -> list[tuple[str, object]]:
    """Return test parameters that pair the first value with every kind, and the other values with a machine."""
    return [(kind, values[0]) for kind in sorted(KINDS)] + [
        ("TerraformMachine", value) for value in values[1:]
    ]


def write_chunks(case: Case, pieces: list[bytes]) -> list[str]:
    """Replace the state with these chunks and return their names in order."""
    case.remove_secrets(case.states())
    made = state_secrets.state_secrets(
        pieces, suffix=case.suffix, labels=names.state_labels(case.kind, case.name, case.cluster)
    )
    for secret in made:
        case.harness.create(SECRET, secret, TEAM)
    return [name_of(secret) for secret in made]


def big_state(case: Case) -> list[str]:
    """Write a state that needs three chunks of up to 1 MiB, and return their names in order."""
    noise = base64.b64encode(random.Random(7).randbytes(2_600_000)).decode()
    content = state_secrets.document(serial=9, outputs={**OUTPUTS[case.kind], "blob": noise})
    return write_chunks(case, state_secrets.chunks_of(state_secrets.payload(content), MIB))


def hold(case: Case, reason: str) -> None:
    """Provision the object, break its state and delete it. Assert that the first reconcile holds the deletion."""
    case.provision()
    BREAKS[reason](case)
    run_steps(
        case, do.delete, reconcile.requeues(delays.POLL), check.condition("StateReadable", "False", reason)
    )


def assert_held(case: Case, reason: str, *, reconciles: int = 3) -> None:
    """Assert that reconciles a minute apart neither start a Job nor remove the finalizer."""
    for _ in range(reconciles):
        run_steps(case, reconcile.requeues(delays.POLL), do.wait(delays.POLL))
    run_steps(
        case,
        check.condition("StateReadable", "False", reason),
        check.message_contains("StateReadable", "Deletion is held"),
        check.no_job("destroy"),
    )


# Reasons for a hold


@pytest.mark.acceptance("HD1", "HD16", "HD10")
@pytest.mark.parametrize("reason", sorted(BREAKS))
def test_destroy_is_held_while_the_state_is_lost_or_unreadable(case: Case, reason: str) -> None:
    hold(case, reason)
    case.harness.forget_requests()
    assert_held(case, reason)
    assert case.harness.writes() == []
    assert case.backups()
    run_steps(
        case,
        check.event_once("StateLost", "Warning")
        if reason == "StateLost"
        else check.event_once("StateUnreadable", "Warning"),
    )


# Ever applied

SIGNALS = ("provisioned", "marker", "durable digest", "applied digest", "backup", "applied-as")


def leave_only(case: Case, signal: str) -> None:
    """Delete the state, and every signal that the object was ever applied except the given one."""
    durable, applied = case.inputs_secrets
    lose_state(case)
    if signal != "provisioned":
        case.patch({"status": {"initialization": None}}, subresource="status")
    if signal != "backup":
        case.remove_secrets(case.backups())
    if signal != "applied-as":
        case.annotate(applied_as=None)
    marks: dict[str, dict[str, str | None]] = {
        durable: {ledger_keys.APPLIED: None, ledger_keys.IMAGE_DIGEST: None},
        applied: {ledger_keys.IMAGE_DIGEST: None},
    }
    if signal == "marker":
        del marks[durable][ledger_keys.APPLIED]
    elif signal == "durable digest":
        del marks[durable][ledger_keys.IMAGE_DIGEST]
    elif signal == "applied digest":
        del marks[applied]
    for name, removed in marks.items():
        case.harness.client.patch(SECRET, name, {"metadata": {"annotations": removed}}, TEAM)


@pytest.mark.acceptance("HD2", "HD3", "HD4", "HD5", "HD6", "HD8", "HD9")
@pytest.mark.parametrize("signal", SIGNALS)
@scenarios(Scenario(do.delete), Scenario(do.remove_owner_references, do.delete))
def test_any_single_ever_applied_signal_holds_the_deletion(
    case: Case, signal: str, scenario: Scenario
) -> None:
    case.provision()
    leave_only(case, signal)
    run_steps(case, scenario)
    assert_held(case, "StateLost")
    assert ("captf.io/applied-as" in case.message("StateReadable")) == (signal == "applied-as")


@pytest.mark.acceptance("HD2")
def test_object_without_any_ever_applied_signal_is_released(case: Case) -> None:
    case.provision()
    leave_only(case, "none")
    run_steps(case, do.delete, reconcile.releases_without_destroy)


def durable_annotations_after(case: Case, *steps: Step) -> dict[str, str]:
    """Run the steps and return the annotations of the durable inputs Secret."""
    run_steps(case, *steps)
    return dict(annotations_of(case.harness.client.get(SECRET, case.inputs_secrets[0], TEAM)))


@pytest.mark.acceptance("HD4")
def test_applied_marker_is_set_by_the_first_successful_apply_and_kept(case: Case) -> None:
    assert ledger_keys.APPLIED not in durable_annotations_after(
        case,
        given.running_apply,
        do.fail_job,
        reconcile.requeues(delays.FIRST_BACKOFF),
        do.wait(delays.FIRST_BACKOFF),
        reconcile.starts("apply"),
    )
    assert durable_annotations_after(case, do.succeed_job, do.settle)[ledger_keys.APPLIED] == "true"
    if case.kind != "TerraformMachine":
        assert (
            durable_annotations_after(
                case, do.change_image, do.change_variables, reconcile.starts("apply"), do.fail_job, do.settle
            )[ledger_keys.APPLIED]
            == "true"
        )
    assert (
        durable_annotations_after(
            case, do.request_restore, reconcile.starts("restore"), do.succeed_job, do.settle
        )[ledger_keys.APPLIED]
        == "true"
    )


@pytest.mark.acceptance("HD5")
def test_digest_is_recorded_on_success_and_removed_when_the_image_changes(mutable_case: Case) -> None:
    assert ledger_keys.IMAGE_DIGEST not in durable_annotations_after(mutable_case, given.running_apply)
    assert (
        "@sha256:"
        in durable_annotations_after(mutable_case, do.succeed_job, do.settle)[ledger_keys.IMAGE_DIGEST]
    )
    assert (
        "@sha256:"
        in durable_annotations_after(mutable_case, do.change_variables, reconcile.starts("apply"))[
            ledger_keys.IMAGE_DIGEST
        ]
    )
    assert ledger_keys.IMAGE_DIGEST not in durable_annotations_after(
        mutable_case, do.succeed_job, do.settle, do.change_image, reconcile.starts("apply")
    )


@pytest.mark.acceptance("HD6")
def test_incomplete_backup_holds_the_deletion(case: Case) -> None:
    case.provision()
    leave_only(case, "backup")
    run_steps(case, inject.incomplete_backup, do.delete)
    assert_held(case, "StateLost")


@pytest.mark.acceptance("HD6")
def test_failure_to_list_backups_fails_the_reconcile(case: Case) -> None:
    """The list request for the state succeeds, and only the one for the backups fails."""
    case.provision()
    leave_only(case, "none")
    case.delete()
    case.harness.server.faults.add(Match(verb="list", resource="secrets"), internal_error(), after=1)
    run_steps(case, reconcile.raises())


@pytest.mark.acceptance("HD7")
def test_applied_marker_holds_the_deletion_when_backups_are_disabled(case: Case) -> None:
    case.add()
    case.harness.restart(state_backups=0)
    case.harness.provision(case.kind, case.name)
    case.harness.write_state(case.kind, case.name, outputs=OUTPUTS[case.kind], cluster=case.cluster)
    case.reconcile()
    assert case.backups() == []
    leave_only(case, "marker")
    case.delete()
    assert_held(case, "StateLost")


@pytest.mark.acceptance("HD8")
@scenarios(
    Scenario(do.settle), Scenario(do.settle, do.delete), Scenario(reconcile.does_not_requeue(), do.delete)
)
def test_moved_object_is_not_applied_again_and_lists_its_backups(case: Case, scenario: Scenario) -> None:
    """A move copies the annotations and the backups, but not the status that lists the backups."""
    run_steps(
        case,
        given.provisioned,
        do.remove_all_finalizers,
        do.delete_without_extra_finalizer,
        do.recreate,
        inject.lost_state,
    )
    case.annotate(applied_as=case.suffix)
    run_steps(
        case,
        scenario,
        reconcile.requeues(delays.POLL, "StateLost"),
        check.no_event("JobCreated"),
        check.message_contains("StateReadable", "status.stateBackups"),
    )
    (listed,) = case.status["stateBackups"]
    run_steps(case, do.request_restore_of(listed["serial"]), reconcile.starts("restore"))


# A destroy that ran on an empty state


@pytest.mark.acceptance("HD1")
def test_deletion_is_held_if_the_destroy_ran_on_a_different_state(case: Case) -> None:
    ineffective_destroy(case)
    run_steps(case, reconcile.requeues(delays.POLL, "StateLost", "DestroyFailed"))
    run_steps(
        case,
        check.message_contains("StateReadable", "destroy Job {job} found nothing to destroy"),
        do.request_restore,
        reconcile.starts("restore"),
    )


@pytest.mark.parametrize("has_old_crd", [False, True])
def test_deletion_is_also_held_if_that_destroy_job_is_deleted_during_a_pause(
    case: Case, has_old_crd: bool
) -> None:
    ineffective_destroy(case)
    do.pause(case)
    case.reconcile()
    if has_old_crd:
        case.patch({"status": dict.fromkeys(("pause", "deletion", "lastObserved"))}, subresource="status")
    run_steps(case, do.delete_all_jobs, do.unpause)
    case.reconcile()
    run_steps(case, reconcile.requeues(delays.POLL, "StateLost"))


@pytest.mark.parametrize(
    ("change", "reason"), [(inject.lost_state, "StateLost"), (inject.corrupt_state, "StateCorrupt")]
)
def test_deletion_stays_held_if_the_state_of_that_destroy_is_lost(
    case: Case, change: Step, reason: str
) -> None:
    ineffective_destroy(case)
    run_steps(case, do.settle, change, reconcile.requeues(delays.POLL, reason, "DestroyFailed"))


def test_retry_with_the_name_of_that_destroy_reports_that_it_cannot_start(case: Case) -> None:
    """That Job has succeeded, so `status.failures` does not reserve its name."""
    ineffective_destroy(case)
    (first,) = case.jobs("destroy")
    run_steps(case, do.settle, do.delete_all_jobs, do.request_restore, reconcile.starts("restore"))
    run_steps(case, do.succeed_job, do.settle)
    assert name_of(case.job("destroy")) == name_of(first)
    case.block_pod("InvalidImageName", seconds=120)
    case.settle()
    assert "ImagePullFailed" in case.event_messages("JobFailed")[-1]


# Each reason


def many_chunks(case: Case) -> None:
    write_chunks(case, [b"x"] * 33)


def too_large(case: Case) -> None:
    write_chunks(case, [gzip.compress(b" " * (16 * MIB + 1))])


def old_version(case: Case) -> None:
    content = state_secrets.payload(state_secrets.document(version=3))
    write_chunks(case, [content])


@pytest.mark.acceptance("HD11")
@pytest.mark.parametrize("spoil", [corrupt_state_payload, many_chunks, too_large, old_version])
def test_corrupt_state_holds_the_deletion(case: Case, spoil: Callable[[Case], None]) -> None:
    case.provision()
    spoil(case)
    case.delete()
    assert_held(case, "StateCorrupt")
    assert len(case.event_messages("StateUnreadable")) == 1


@pytest.mark.acceptance("HD12")
def test_encrypted_state_is_never_backed_up(case: Case) -> None:
    case.provision()
    backups = [name_of(backup) for backup in case.backups()]
    encrypt(case)
    case.reconcile()
    assert case.status_and_reason("StateReadable") == "False/StateEncrypted"
    case.delete()
    assert_held(case, "StateEncrypted")
    assert [name_of(backup) for backup in case.backups()] == backups


@pytest.mark.acceptance("HD13")
@pytest.mark.parametrize(("kind", "chunk"), one_of_each("last", "base", "middle"))
def test_missing_chunk_holds_the_deletion(harness: Harness, kind: str, chunk: str) -> None:
    case = Case(harness, kind)
    case.provision()
    chunks = big_state(case)
    assert len(chunks) == 3
    case.remove_secret(dict(zip(("base", "middle", "last"), chunks, strict=True))[chunk])
    case.delete()
    assert_held(case, "StateInconsistent", reconciles=1)


@pytest.mark.acceptance("HD13")
def test_large_state_is_destroyed(machine_case: Case) -> None:
    case = machine_case
    case.provision()
    big_state(case)
    run_steps(case, do.delete, reconcile.starts("destroy"))


@pytest.mark.acceptance("HD13")
@pytest.mark.parametrize(("kind", "extra"), one_of_each("part-01", "part-0", "part-x", "another"))
def test_unexpected_secret_among_the_chunks_holds_the_deletion(
    harness: Harness, kind: str, extra: str
) -> None:
    case = Case(harness, kind)
    case.provision()
    base = names.state_secret(case.suffix)
    name = extra if extra == "another" else f"{base}-{extra}"
    case.harness.create(SECRET, state_secrets.secret(name, b"x", suffix=case.suffix), TEAM)
    case.delete()
    assert_held(case, "StateInconsistent")


@pytest.mark.acceptance("HD14", "HD35")
@pytest.mark.parametrize(("kind", "reason"), BROKEN)
def test_hold_message_lists_the_recovery_options(harness: Harness, kind: str, reason: str) -> None:
    case = Case(harness, kind)
    hold(case, reason)
    message = case.message("StateReadable")
    assert "captf.io/restore-state" in message
    assert "status.stateBackups" in message
    assert f"captf.io/abandon-infrastructure={case.uid}" in message
    run_steps(case, check.offers_retain("StateReadable"))
    assert message.endswith(f"Details: captf why tf{case.short}/{case.name} -n {TEAM}")
    (value,) = re.findall(r"captf\.io/abandon-infrastructure=(\S+)", message)
    case.abandon(value)
    run_steps(case, reconcile.abandons)


# A foreign lock


@pytest.mark.acceptance("HD15")
@scenarios(
    Scenario(do.succeed_job, reconcile.finishes_destroy),
    Scenario(
        do.fail_job_in_validation, reconcile.requeues(delays.FIRST_BACKOFF, "DestroyFailed", "StateLocked")
    ),
)
def test_state_lock_of_another_process_does_not_hold_the_deletion(case: Case, scenario: Scenario) -> None:
    case.provision(jobs={"lockTimeoutSeconds": 120})
    run_steps(
        case,
        do.lock_state,
        do.delete,
        reconcile.starts("destroy"),
        check.condition("StateReadable", "False", "StateLocked"),
        check.event_once("StateLocked"),
    )
    assert "--lock-timeout=120" in arguments_of(case.job())
    assert "--force-unlock" not in str(arguments_of(case.job()))
    run_steps(case, check.message_contains("StateReadable", LOCK_HOLDER), scenario)


# Restore


@pytest.mark.acceptance("HD14", "HD18")
@pytest.mark.parametrize(("kind", "reason"), BROKEN)
def test_suggested_annotation_starts_a_restore_during_a_hold(
    harness: Harness, kind: str, reason: str
) -> None:
    case = Case(harness, kind)
    hold(case, reason)
    serial = case.status["stateBackups"][0]["serial"]
    assert "captf.io/restore-state=<serial>" in case.message("StateReadable")
    case.restore(f" {serial} ")
    run_steps(case, reconcile.starts("restore"), check.condition("StateReadable", "False", reason))
    assert annotations_of(case.job())["captf.io/restore-serial"] == str(serial)
    assert {"--op=restore", "--restore-chunks=1"} <= set(arguments_of(case.job()))


@pytest.mark.acceptance("HD18")
@pytest.mark.parametrize(("kind", "value"), one_of_each("77", "abc", "0", "-1", "1.5", "9" * 50))
def test_restore_of_an_unknown_serial_is_reported(harness: Harness, kind: str, value: str) -> None:
    case = Case(harness, kind)
    run_steps(
        case,
        given.held_deletion,
        do.request_restore_of(value),
        reconcile.requeues(delays.POLL),
        do.wait(delays.POLL),
        reconcile.requeues(delays.POLL, "StateLost"),
    )
    assert case.status_and_reason("RestoreJobSucceeded") == "False/RestoreBackupNotFound"
    run_steps(
        case,
        check.message_contains("RestoreJobSucceeded", f'"{value}"'),
        check.message_contains("RestoreJobSucceeded", "status.stateBackups"),
    )
    assert f'captf_state_restores_total{{kind="{kind}",result="not_found"}} 1.0' in harness.scrape()
    run_steps(
        case,
        do.remove_restore_annotation,
        reconcile.requeues(delays.POLL),
        check.no_condition("RestoreJobSucceeded"),
    )


@pytest.mark.acceptance("HD19")
def test_destroy_starts_after_the_restore(case: Case) -> None:
    run_steps(
        case,
        given.held_deletion,
        do.request_restore,
        reconcile.starts("restore"),
        do.succeed_job,
        reconcile.starts("destroy"),
        check.not_annotated("restore-state"),
    )
    run_steps(
        case,
        check.condition("RestoreJobSucceeded", "True", "StateRestored"),
        check.condition("StateReadable", "True", "StateRead"),
    )
    assert case.status["lastRestoredSerial"] == 1
    run_steps(case, check.event_once("StateRestored"), do.succeed_job, reconcile.finishes_destroy)
    assert case.states() == []


@pytest.mark.acceptance("HD22")
@pytest.mark.parametrize(
    ("scenario", "serial"),
    [
        (
            Scenario(
                do.fail_job,
                reconcile.requeues(delays.POLL),
                do.remove_restore_annotation,
                reconcile.requeues(delays.POLL),
                do.request_restore_of(5),
            ),
            "5",
        ),
        (Scenario(do.fail_job, reconcile.requeues(delays.POLL), do.request_restore_of(1)), "1"),
        (Scenario(do.request_restore_of(1), do.succeed_job, inject.lost_state), "1"),
    ],
)
def test_setting_the_serial_again_or_changing_it_starts_a_new_restore(
    case: Case, scenario: Scenario, serial: str
) -> None:
    run_steps(
        case,
        given.provisioned,
        do.write_state_with_serial_5,
        do.settle,
        inject.lost_state,
        do.delete,
        do.request_restore_of(5),
        reconcile.starts("restore"),
    )
    run_steps(case, scenario, reconcile.starts("restore"))
    assert (
        annotations_of(case.job())[storage_keys.RESTORE_SERIAL]
        == case.annotations[keys.RESTORE_STATE]
        == serial
    )
    assert case.status.get("lastRestoredSerial") == (
        None if do.remove_restore_annotation in scenario.steps else 5
    )


# Abandon


@pytest.mark.acceptance("HD23")
@pytest.mark.parametrize(("kind", "value"), one_of_each("{uid} ", "yes", MOVED_UID, "", "{upper}"))
def test_abandon_with_a_wrong_value_is_ignored_and_reported(harness: Harness, kind: str, value: str) -> None:
    case = Case(harness, kind)
    hold(case, "StateLost")
    other = value.format(uid=case.uid, upper=case.uid.upper())
    case.abandon(other)
    assert_held(case, "StateLost")
    message = case.message("StateReadable")
    assert f'"{other}"' in message
    assert "is ignored" in message
    assert case.uid in message
    assert message.endswith(f"Details: captf why tf{case.short}/{case.name} -n {TEAM}")
    (value,) = re.findall(r"captf\.io/abandon-infrastructure=(\S+)", message)
    case.abandon(value)
    run_steps(case, reconcile.abandons)


@pytest.mark.acceptance("HD30")
def test_abandon_is_ignored_once_the_inputs_secrets_are_restored(machine_case: Case) -> None:
    case = machine_case
    case.provision()
    kept = [case.harness.client.get(SECRET, name, TEAM) for name in case.inputs_secrets]
    run_steps(case, inject.lost_inputs_secrets, do.delete, reconcile.requeues(delays.NEEDS_USER))
    for secret in kept:
        for field in ("resourceVersion", "uid", "creationTimestamp", "managedFields"):
            secret["metadata"].pop(field, None)
        case.harness.create(SECRET, secret, TEAM)
    run_steps(case, do.abandon, reconcile.starts("destroy"))


@pytest.mark.acceptance("HD33", "RA6")
@pytest.mark.parametrize(
    ("scenario", "end"),
    [
        (Scenario(inject.lost_state, do.abandon), reconcile.abandons),
        (Scenario(do.set_retain_policy), reconcile.retains),
        (Scenario(do.label_state_as_retained), reconcile.releases_without_destroy),
    ],
)
def test_release_waits_for_a_live_run_lease(case: Case, scenario: Scenario, end: Step) -> None:
    run_steps(case, given.provisioned, scenario, do.start_other_job)
    before = case.harness.client.list(SECRET, TEAM).items
    run_steps(
        case,
        do.delete,
        reconcile.requeues(delays.LAG),
        do.wait(delays.LAG),
        reconcile.requeues(delays.LAG),
        do.wait(delays.LAG),
        reconcile.requeues(delays.LAG),
        check.message_contains("Deleting", do.OTHER_JOB),
    )
    assert case.harness.client.list(SECRET, TEAM).items == before
    run_steps(case, do.delete_other_job, do.wait(delays.OVER_A_MINUTE), end)


def test_deletion_is_not_decided_if_the_state_check_was_skipped(
    case: Case, monkeypatch: pytest.MonkeyPatch
) -> None:
    case.provision()
    case.delete()
    phases = tuple(phase for phase in reconciler.PHASES if phase is not reconcile_state)
    monkeypatch.setattr(reconciler, "PHASES", phases)
    with pytest.raises(RuntimeError, match="before the state has been checked"):
        case.reconcile()
    monkeypatch.undo()
    case.reconcile()
    assert len(case.jobs("destroy")) == 1
