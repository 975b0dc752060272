"""Resources whose creation began and failed are named until the object is deleted, although retries continue."""

from __future__ import annotations

import re

import pytest
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import TEAM
from tests.support.failed_creations import fail_to_create
from tests.support.vm_states import VM, write_vm_state

from captf_controllers.api.ledger_keys import FAILED_CREATIONS
from captf_runtime.objects import JOB, POD, annotations_of, format_time, name_of
from captf_runtime.testing.faults import Match, forbidden

DISK = "module.role.hv_disk.this"


def test_deletion_without_a_state_names_the_failed_creations_of_all_applies(case: Case) -> None:
    case.add()
    fail_to_create(case, VM)
    assert f"may exist, because their creation began and failed: {VM}" in case.message("ApplyJobSucceeded")
    case.advance(600)
    fail_to_create(case, DISK)
    case.delete()
    case.settle()
    assert case.released
    (warning,) = case.event_messages("ResourcesForgotten")
    assert warning.startswith("Check your platform: ")
    assert warning.endswith(f"{DISK}, {VM}")
    assert "nothing to destroy" not in str(case.event_messages("FinalizerRemoved"))


@pytest.mark.parametrize("deletes_job", [False, True], ids=["pod", "pod and Job"])
def test_failed_creation_is_named_without_the_result(machine_case: Case, deletes_job: bool) -> None:
    case, harness = machine_case, machine_case.harness
    case.add()
    case.settle()
    job = harness.running_job(case.name)
    case.end("failed", failed_creations=[VM])
    harness.record_progress(job, since=format_time(harness.clock.now()), ended=True, failed=[VM])
    harness.client.delete(POD, f"{name_of(job)}-x7k2p", TEAM, propagation_policy="Background")
    if deletes_job:
        harness.client.delete(JOB, name_of(job), TEAM, propagation_policy="Background")
    case.settle()
    assert VM in annotations_of(case.object)[FAILED_CREATIONS]


def test_failed_creation_outlives_a_successful_retry(captf: CommandLine, case: Case) -> None:
    case.add()
    fail_to_create(case, VM)
    case.advance(600)
    case.settle()
    case.end()
    case.settle()
    (note,) = (note for note in captf.why(case)["notes"] if VM in note)
    assert "may belong to another machine" in note
    case.delete()
    case.settle()
    case.advance(1)
    case.end()
    case.settle()
    assert case.released
    assert VM in str(case.event_messages("ResourcesForgotten"))


def test_advice_names_the_vm_to_keep_or_advises_no_deletion(captf: CommandLine, machine_case: Case) -> None:
    def note() -> str:
        (found,) = (note for note in captf.why(case)["notes"] if VM in note)
        return str(found)

    case = machine_case
    case.add()
    fail_to_create(case, VM)
    assert "The state has no resource yet" in note()
    case.advance(600)
    case.settle()
    assert "Delete nothing yet: Job" in note()
    case.end()
    case.settle()
    write_vm_state(case)
    assert f"Keep {VM} (name m1, ID 4711), which this object uses" in note()
    (command,) = re.findall(r"captf (state list [^.]*)", note())
    assert "4711" in captf.run(*command.split()).text
    case.remove_secrets(case.states())
    assert "Delete nothing yet: without a complete and readable state" in note()
    case.harness.server.faults.add(Match(resource="secrets"), forbidden())
    assert "Delete nothing yet" in note()


def test_object_without_an_owner_names_its_failed_creations(machine_case: Case) -> None:
    case = machine_case
    case.add()
    fail_to_create(case, VM)
    case.patch({"metadata": {"ownerReferences": None}})
    case.delete()
    case.settle()
    assert VM in str(case.event_messages("ResourcesForgotten"))


def test_failed_creations_of_a_copied_manifest_are_ignored(captf: CommandLine, machine_case: Case) -> None:
    machine_case.provision()
    machine_case.annotate(failed_creations=f"another-suffix\n{VM}")
    assert captf.why(machine_case)["notes"] == []
