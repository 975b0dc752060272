"""`captf unlock` releases exactly the lock that it shows, and never the lock of a running Job.

The runbook "locked" of tests/integration/docs/test_runbooks.py runs the command on a real API server.
"""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.support import situations
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import TEAM
from tests.support.kubectl import Shell
from tests.support.situations import LOCK_HOLDER, LOCK_ID

from captf_controllers.api import names, storage_keys
from captf_controllers.cli import unlock
from captf_runtime.objects import JOB, LEASE, POD, annotations_of, name_of


def holder(case: Case) -> str:
    return case.holder_of(names.state_lock_lease(case.suffix))


def lock_by_running_apply(case: Case) -> str:
    """Let the pod of the first apply take the lock, and return the pod's name."""
    case.add()
    case.settle()
    pod = name_of(case.harness.start_pod(case.job("apply")))
    situations.lock(case, f"runner@{pod}")
    return pod


def test_suggested_command_shows_the_holder_and_releases_the_lock(
    machine_case: Case, captf: CommandLine, tmp_path: Path
) -> None:
    case = machine_case
    situations.locked_alive(case)
    (command,) = captf.commands(case)
    assert case.message("StateReadable").endswith(command)
    assert case.settle() <= 60  # No watch reports the release, so the controller polls.
    ran = Shell(case.harness, tmp_path).run(f"{command} --lock-id {LOCK_ID} --yes")
    assert ran.code == 0, ran.text
    assert LOCK_HOLDER in ran.text
    assert "may have created resources that are not in the state" in ran.text
    lease = case.harness.client.get(LEASE, names.state_lock_lease(case.suffix), TEAM)
    assert (holder(case), storage_keys.LOCK_INFO in annotations_of(lease)) == ("", False)
    case.advance(60)
    case.settle()
    assert case.status_and_reason("StateReadable") == "True/StateRead"
    assert captf.on(case, "unlock").text.endswith("its state is not locked.\n")


def test_lock_that_is_taken_during_the_confirmation_is_kept(
    machine_case: Case, captf: CommandLine, monkeypatch: pytest.MonkeyPatch
) -> None:
    case = machine_case
    situations.locked_alive(case)

    def confirm_late(*_: object) -> None:
        change = {"spec": {"holderIdentity": "new-holder"}}
        case.harness.client.patch(LEASE, names.state_lock_lease(case.suffix), change, TEAM)

    monkeypatch.setattr(unlock, "ask", confirm_late)
    result = captf.on(case, "unlock")
    assert (result.code, "the lock changed after it was shown" in result.text) == (1, True)
    assert holder(case) == "new-holder"


def test_object_that_was_never_locked_is_no_error(case: Case, captf: CommandLine) -> None:
    case.provision()
    result = captf.on(case, "unlock")
    assert (result.code, result.text) == (0, f"{case.kind} {TEAM}/{case.name}: its state is not locked.\n")


@pytest.mark.parametrize(
    ("command", "error"),
    [("unlock", "pass --yes"), ("unlock --yes --lock-id other", "its ID is not 'other'")],
)
def test_lock_is_kept_without_a_matching_confirmation(
    machine_case: Case, captf: CommandLine, command: str, error: str
) -> None:
    situations.locked_alive(machine_case)
    result = captf.on(machine_case, command)
    assert (result.code, error in result.text, holder(machine_case)) == (1, True, LOCK_ID)


@pytest.mark.parametrize("deleted", ["nothing", "Job", "pod"])
def test_lock_is_kept_while_the_job_or_its_pod_is_running(
    case: Case, captf: CommandLine, deleted: str
) -> None:
    pod = lock_by_running_apply(case)
    if deleted != "nothing":
        kind, name = (JOB, name_of(case.job())) if deleted == "Job" else (POD, pod)
        case.harness.client.delete(kind, name, TEAM, propagation_policy="Background")
    result = captf.on(case, "unlock --yes")
    assert (result.code, "holds it" in result.text, holder(case)) == (1, True, LOCK_ID)


@pytest.mark.parametrize(("who", "code", "remaining"), [("", 1, LOCK_ID), (LOCK_HOLDER, 0, "")])
def test_running_job_protects_only_a_lock_that_may_be_its_own(
    machine_case: Case, captf: CommandLine, who: str, code: int, remaining: str
) -> None:
    machine_case.add()
    machine_case.settle()
    situations.lock(machine_case, who)
    result = captf.on(machine_case, "unlock --yes")
    assert (result.code, holder(machine_case)) == (code, remaining)
    assert name_of(machine_case.job()) in result.text


@pytest.mark.parametrize("recorded_first", [True, False])
def test_object_stays_held_after_the_lock_of_an_interrupted_apply_is_released(
    case: Case, captf: CommandLine, recorded_first: bool
) -> None:
    lock_by_running_apply(case)
    case.end("no-result")
    if recorded_first:
        case.settle()
    assert (captf.on(case, "unlock --yes").code, holder(case)) == (0, "")
    case.advance(601)
    case.settle()
    assert case.status_and_reason("StateReadable") == "False/ApplyOutcomeUnknown"
    assert len(case.jobs()) == 1
