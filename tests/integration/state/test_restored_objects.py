"""An object that is restored from a backup never creates its infrastructure a second time."""

from __future__ import annotations

import copy
import re
from collections.abc import Iterable
from dataclasses import dataclass

import pytest
from tests.support import state_secrets
from tests.support.command_line import CommandLine
from tests.support.deletion_case import KINDS, Case
from tests.support.environment import OUTPUTS, TEAM, Harness
from tests.support.steps import Scenario, check, delays, do, given, reconcile, run_steps

from captf_controllers.api import annotations as keys
from captf_controllers.api import ledger_keys, names
from captf_runtime.objects import SECRET, Object, name_of

SERVER_FIELDS = ("uid", "resourceVersion", "creationTimestamp", "generation", "managedFields")


@dataclass
class Backup:
    """An object and its Secrets, without the status, the UIDs and the Secrets' owner references."""

    obj: Object
    state: list[Object]
    records: list[Object]
    backups: list[Object]

    @property
    def secrets(self) -> list[Object]:
        return [*self.state, *self.records, *self.backups]


def exported(obj: Object, *dropped: str) -> Object:
    obj = copy.deepcopy(obj)
    obj.pop("status", None)
    for field in (*SERVER_FIELDS, *dropped):
        obj["metadata"].pop(field, None)
    return obj


def back_up(case: Case) -> Backup:
    records = [
        case.harness.client.get(SECRET, name, TEAM) for name in case.inputs_secrets if case.has_secret(name)
    ]
    groups = (case.states(), records, case.backups())
    return Backup(
        exported(case.object), *([exported(item, "ownerReferences") for item in group] for group in groups)
    )


def lose_everything(case: Case) -> None:
    """Remove the object with its Secrets, Jobs and Leases, as the loss of the management cluster does."""
    case.remove_secrets(back_up(case).secrets)
    run_steps(
        case,
        do.remove_all_finalizers,
        do.delete_without_extra_finalizer,
        do.collect_garbage,
        do.wait(seconds=120),
        do.restart_manager,
    )


def restore_secrets(case: Case, secrets: Iterable[Object]) -> None:
    for secret in secrets:
        case.remove_secret(name_of(secret))
        case.harness.create(SECRET, secret, TEAM)


def restore(case: Case, obj: Object, secrets: Iterable[Object] = ()) -> None:
    """Replace all that exists of the object with the given parts of a backup, and reconcile."""
    lose_everything(case)
    restore_secrets(case, secrets)
    case.harness.create(KINDS[case.kind], obj, TEAM)
    case.settle()


def assert_held(case: Case, reason: str = "StateLost") -> None:
    case.advance(61)
    case.settle()
    assert (case.status_and_reason("StateReadable"), case.jobs()) == (f"False/{reason}", [])


def assert_continues_without_an_apply(case: Case) -> None:
    case.settle()
    assert (case.status_and_reason("StateReadable"), case.status_and_reason("Ready")) == (
        "True/StateRead",
        "True/Ready",
    )
    assert case.jobs("apply") == []


def run_override_command(captf: CommandLine, case: Case) -> list[str]:
    """Remove the annotations that the command of `captf why` removes, and return their keys."""
    prefix = f"kubectl annotate {case.kind.lower()} -n {TEAM} {case.name}"
    command = re.search(rf"{prefix}((?: captf\.io/[a-z-]+-)+)$", "\n".join(captf.commands(case)))
    assert command, case.message("StateReadable")
    removed = [argument.removesuffix("-") for argument in command[1].split()]
    case.patch({"metadata": {"annotations": dict.fromkeys(removed)}})
    case.settle()
    return removed


def write_state(case: Case, resources: int, **more: object) -> None:
    document = state_secrets.document(
        outputs=OUTPUTS[case.kind] if resources else {}, resources=resources, **more
    )
    case.harness.write_state(
        case.kind, case.name, cluster=case.cluster, payload=state_secrets.payload(document)
    )


def generated_fields(case: Case) -> set[str]:
    return case.object["spec"].keys() & {"providerID", "providerIDList", "controlPlaneEndpoint"}


@pytest.mark.parametrize("order", ["records backups state", "backups state records", "state records backups"])
def test_object_is_held_until_its_state_arrives(case: Case, order: str) -> None:
    case.provision()
    backup = back_up(case)
    restore(case, backup.obj)
    for part in order.split():
        if not case.states():
            assert_held(case)
        restore_secrets(case, getattr(backup, part))
        case.settle()
    assert_continues_without_an_apply(case)


def test_object_that_arrives_after_its_secrets_continues(case: Case) -> None:
    case.provision()
    backup = back_up(case)
    restore(case, backup.obj, backup.secrets)
    assert_continues_without_an_apply(case)


@pytest.mark.parametrize("stripped", [False, True], ids=["exported", "annotation stripped"])
def test_printed_command_starts_fresh(captf: CommandLine, case: Case, stripped: bool) -> None:
    case.provision()
    manifest = back_up(case).obj
    if stripped:
        del manifest["metadata"]["annotations"][ledger_keys.APPLIED_AS]
    restore(case, manifest)
    assert_held(case)
    assert generated_fields(case)

    assert run_override_command(captf, case) == [ledger_keys.APPLIED_AS]

    assert generated_fields(case) == set()
    outputs = OUTPUTS[case.kind] | {"provider_id": "noop:///new"}
    case.end(state=outputs)
    case.settle()
    assert (case.status_and_reason("Ready"), case.status_and_reason("OutputsValid")) == (
        "True/Ready",
        "True/OutputsValid",
    )
    assert generated_fields(case)


def test_why_offers_to_start_fresh_only_without_other_evidence(captf: CommandLine, case: Case) -> None:
    command = f"kubectl annotate {case.kind.lower()} -n {TEAM} {case.name} {ledger_keys.APPLIED_AS}-"
    case.provision()
    backup = back_up(case)
    restore(case, backup.obj)
    assert command in captf.commands(case)
    restore_secrets(case, backup.backups)
    case.settle()
    assert command not in captf.commands(case)
    assert ledger_keys.APPLIED_AS not in case.message("StateReadable")


def test_deleting_a_held_object_does_not_release_it(case: Case) -> None:
    case.provision()
    manifest = back_up(case).obj
    del manifest["metadata"]["annotations"][ledger_keys.APPLIED_AS]
    restore(case, manifest)
    case.delete()
    assert_held(case)
    assert not case.released


def test_manifest_copied_from_another_namespace_starts_fresh(case: Case) -> None:
    case.provision()
    manifest = back_up(case).obj
    manifest["metadata"]["annotations"][ledger_keys.APPLIED_AS] = names.state_suffix(
        "other", case.kind, case.name
    )
    restore(case, manifest)
    assert case.job("apply")
    assert generated_fields(case) == set()


def test_applied_record_alone_prevents_a_first_apply(case: Case) -> None:
    """The manifest comes from Git, and the pod that applied reported no image digest."""
    manifest = exported(case.add())
    case.harness.provision(case.kind, case.name)
    record = back_up(case).records[1]
    del record["metadata"]["annotations"][ledger_keys.IMAGE_DIGEST]
    restore(case, manifest, [record])
    assert_held(case)


def test_first_apply_that_failed_halfway_continues_on_its_partial_state(case: Case) -> None:
    run_steps(case, given.running_apply, do.write_state, do.fail_job, do.settle)
    backup = back_up(case)
    restore(case, backup.obj, backup.records)
    assert_held(case)
    restore_secrets(case, backup.state)
    case.settle()
    assert case.job("apply")


def test_first_apply_that_failed_while_paused_is_not_repeated_without_its_state(case: Case) -> None:
    run_steps(case, given.running_apply, do.pause, do.write_state, do.fail_job, do.settle)
    backup = back_up(case)
    assert keys.BLOCK_MOVE not in case.annotations
    del backup.obj["metadata"]["annotations"][keys.PAUSED]
    restore(case, backup.obj, backup.records)
    assert_held(case, "ApplyOutcomeUnknown")
    restore_secrets(case, backup.state)
    case.settle()
    assert case.job("apply")


def test_first_apply_that_changed_nothing_is_retried_after_a_restore(case: Case) -> None:
    run_steps(case, given.running_apply, do.fail_job_in_validation, do.settle)
    restore(case, back_up(case).obj)
    assert case.job("apply")


@pytest.mark.parametrize(
    "progress", [Scenario(), Scenario(do.start_job_pod), Scenario(do.start_job_pod, do.write_state)]
)
@pytest.mark.parametrize("with_secrets", [False, True], ids=["object only", "with Secrets"])
def test_backup_taken_during_the_first_apply_needs_a_confirmation(
    case: Case, progress: Scenario, with_secrets: bool
) -> None:
    run_steps(case, given.running_apply, progress)
    job, backup = name_of(case.job()), back_up(case)
    restore(case, backup.obj, backup.secrets if with_secrets else ())
    assert_held(case, "ApplyOutcomeUnknown")
    assert f"{keys.CONFIRM_NO_RESOURCES}={job}" in case.message("StateReadable")
    case.annotate(confirm_no_resources=job)
    case.settle()
    assert case.job("apply")


def test_hold_ends_when_secrets_from_after_the_apply_arrive(case: Case) -> None:
    run_steps(case, given.running_apply, do.start_job_pod)
    manifest = back_up(case).obj
    run_steps(case, do.succeed_job, do.settle)
    assert ledger_keys.STARTED_APPLY not in case.annotations
    later = back_up(case)
    restore(case, manifest)
    assert_held(case, "ApplyOutcomeUnknown")
    restore_secrets(case, later.secrets)
    assert_continues_without_an_apply(case)
    assert not case.annotations.keys() & {ledger_keys.STARTED_APPLY, ledger_keys.UNCONFIRMED_APPLY}


def test_backup_taken_during_a_later_apply_is_held(mutable_case: Case) -> None:
    case = mutable_case
    run_steps(case, given.provisioned, do.change_variables, reconcile.starts("apply"))
    backup = back_up(case)
    restore(case, backup.obj, backup.secrets)
    assert_held(case, "ApplyOutcomeUnknown")


@pytest.mark.parametrize("serial", [0, 1, 2])
def test_empty_state_is_treated_as_lost(case: Case, serial: int) -> None:
    case.provision()
    restore(case, back_up(case).obj)
    write_state(case, 0, serial=serial)
    assert_held(case)


def test_empty_state_that_is_older_than_a_backup_is_treated_as_lost(case: Case) -> None:
    """The manifest comes from Git, and the state Secret was copied directly after `terraform init`."""
    manifest = exported(case.add())
    case.harness.provision(case.kind, case.name)
    backup = back_up(case)
    restore(case, manifest, [*backup.records, *backup.backups])
    write_state(case, 0, serial=0)
    assert_held(case)


def test_state_of_another_lineage_is_held(case: Case) -> None:
    case.provision()
    write_state(case, 1, serial=9, lineage="another")
    case.settle()
    assert case.status_and_reason("StateReadable") == "False/StateLost"
    assert "different lineage" in case.message("StateReadable")


@pytest.mark.parametrize("recovery", ["newer state arrives", "backup is restored", "state is accepted"])
def test_older_state_is_held(captf: CommandLine, mutable_case: Case, recovery: str) -> None:
    case = mutable_case
    case.provision()
    older = back_up(case)
    run_steps(case, do.change_variables, do.wait(seconds=1), reconcile.starts("apply"))
    case.end(resources=3)
    case.settle()
    newer = back_up(case)
    restore(case, newer.obj, [*older.state, *newer.records, *newer.backups])
    assert_held(case)
    assert "(serial 1, 1 resources) is older" in case.message("StateReadable")

    if recovery == "newer state arrives":
        restore_secrets(case, newer.state)
        assert_continues_without_an_apply(case)
    elif recovery == "backup is restored":
        run_steps(case, do.request_restore_of(2), reconcile.starts("restore"), do.succeed_job)
        assert_continues_without_an_apply(case)
    else:
        assert run_override_command(captf, case) == [ledger_keys.OBSERVED_STATE]
        assert case.job("apply")


def test_state_from_before_a_drift_check_is_accepted(case: Case) -> None:
    case.provision()
    older = back_up(case)
    run_steps(case, do.wait(delays.DRIFT_INTERVAL + 300), do.settle)
    write_state(case, 1, serial=2)
    run_steps(case, do.succeed_job, do.settle)
    assert case.status["observedStateSerial"] == 2
    restore(case, back_up(case).obj, older.secrets)
    assert_continues_without_an_apply(case)


def test_failed_restore_request_does_not_run_again(case: Case) -> None:
    run_steps(
        case, given.provisioned, do.request_restore, reconcile.starts("restore"), do.fail_job, do.settle
    )
    backup = back_up(case)
    restore(case, backup.obj, backup.secrets)
    assert case.jobs("restore") == []
    assert case.status_and_reason("RestoreJobSucceeded") == "False/RestoreFailed"
    run_steps(
        case,
        do.remove_restore_annotation,
        do.settle,
        check.not_annotated("consumed-restore"),
        do.request_restore,
        reconcile.starts("restore"),
    )


def test_partly_applied_change_is_undone_after_a_restore(mutable_case: Case) -> None:
    case = mutable_case
    run_steps(
        case,
        given.provisioned,
        do.change_variables,
        do.wait(seconds=1),
        reconcile.starts("apply"),
        do.fail_job,
        do.settle,
    )
    case.spec(variables=None)
    backup = back_up(case)
    restore(case, backup.obj, backup.secrets)
    assert case.job("apply")


@pytest.mark.parametrize("kind", ["TerraformMachine", "TerraformMachinePool"])
def test_inherited_retain_survives_a_restore_without_the_cluster(harness: Harness, kind: str) -> None:
    case = Case(harness, kind)
    case.provision()
    harness.patch("TerraformCluster", "prod", {"spec": {"deletionPolicy": "Retain"}})
    case.settle()
    backup = back_up(case)
    run_steps(case, do.force_delete_terraform_cluster)
    restore(case, backup.obj, backup.secrets)
    run_steps(case, do.delete, reconcile.retains)


@pytest.mark.parametrize("deleting", [False, True], ids=["live", "deleting"])
def test_deleted_object_that_an_etcd_restore_brings_back_is_reconciled(case: Case, deleting: bool) -> None:
    case.provision()
    if deleting:
        case.delete(keep=False)
    snapshot = case.harness.server.snapshot()
    run_steps(case, do.delete_without_extra_finalizer, do.settle, do.succeed_job, do.settle)
    assert case.released
    case.harness.server.restore(snapshot)
    run_steps(case, do.delete_without_extra_finalizer, do.wait(seconds=120), reconcile.starts("destroy"))
