"""`captf refresh`, `captf drift` and `captf retry` report the Job that starts, its result, or why none starts."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from tests.support import situations
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import OUTPUTS, Harness, Outcome

from captf_controllers.api import annotations as keys
from captf_runtime.objects import name_of

DRIFT = {"create": 0, "update": 1, "replace": 0, "delete": 0, "resources": ["module.role.aws_instance.node"]}


def run_jobs(case: Case, outcome: Outcome | None = "succeeded", **result: Any) -> Callable[[float], None]:
    """Return a callback that ends the running Job with `outcome`, unless it is None, and then reconciles."""

    def between(seconds: float) -> None:
        case.advance(seconds)
        if outcome and "activeJob" in case.status:
            case.end(outcome, **result)
        case.settle()

    return between


@pytest.mark.parametrize(
    "kind",
    [
        pytest.param("TerraformCluster", marks=pytest.mark.real_apiserver),
        "TerraformMachine",
        "TerraformMachinePool",
    ],
)
def test_commands_report_the_job_and_its_result(harness: Harness, captf: CommandLine, kind: str) -> None:
    case = Case(harness, kind)
    case.provision()
    refreshed = captf.on(case, "refresh --wait", run_jobs(case))
    job = name_of(case.jobs("refresh")[-1])
    assert (refreshed.code, refreshed.text.splitlines()[1:3]) == (
        0,
        [f"Job {job} has started.", f"Job {job} succeeded."],
    )
    assert "InfrastructureHealthy is True" in refreshed.text

    failed = captf.on(case, "drift --wait", run_jobs(case, "failed", tail="Error: quota exceeded"))
    assert failed.code == 1
    assert "Error: quota exceeded" in failed.text

    retried = captf.on(case, "retry --wait", run_jobs(case, drift=DRIFT))
    assert retried.code == 3
    assert "found drift: 0 to create, 1 to update" in retried.text
    assert retried.text.endswith("  module.role.aws_instance.node\n")
    assert len(case.jobs("drift")) == 2


def test_retry_that_is_suggested_for_a_failed_destroy_works_as_printed(
    machine_case: Case, captf: CommandLine
) -> None:
    case = machine_case
    case.destroying()
    case.fail(4)  # The backoff is much longer than this test.
    (command,) = [command for command in captf.commands(case) if command.startswith("captf retry ")]
    assert command == "captf retry terraformmachine m1 -n team-a"
    assert "captf why" in case.message("ApplyJobSucceeded")
    ran = captf.run(*command.split()[1:], between=run_jobs(case, None))
    assert ran.code == 0, ran.text
    assert f"Job {name_of(case.job('destroy'))} has started." in ran.text


def test_drift_check_without_drift_exits_with_0(machine_case: Case, captf: CommandLine) -> None:
    machine_case.provision(drift={"intervalSeconds": 0})
    result = captf.on(machine_case, "drift --wait", run_jobs(machine_case))
    assert result.code == 0
    assert result.text.endswith("found no drift.\n")


@pytest.mark.parametrize("keep", [False, True], ids=["object is gone", "another finalizer remains"])
def test_retry_waits_for_the_destroy(machine_case: Case, captf: CommandLine, keep: bool) -> None:
    case = machine_case
    case.provision()
    case.delete(keep=keep)
    case.reconcile()
    case.fail()
    assert captf.on(case, "retry --wait", run_jobs(case)).code == 0
    assert case.released


@pytest.mark.parametrize(
    ("situation", "command", "expected"),
    [
        (situations.paused_by_cluster, "refresh", "is blocked. The object is paused"),
        (situations.held, "drift", "held (condition StateReadable: StateLost)"),
        (situations.first_apply_failed, "refresh", "(captf retry terraformmachine m1 -n team-a)"),
        (situations.healthy, "retry", "is rejected. Nothing to retry"),
        (situations.restore_failed_alive, "retry", "Use captf state restore"),
        (situations.failed_destroy, "drift", "is rejected. The object is being deleted"),
    ],
)
def test_command_reports_why_no_job_starts(
    machine_case: Case, captf: CommandLine, situation: situations.Situation, command: str, expected: str
) -> None:
    case = machine_case
    situation(case)
    jobs = case.jobs()
    result = captf.on(case, command, run_jobs(case))
    assert result.code == 1
    assert expected in result.text.splitlines()[-1]
    assert case.jobs() == jobs


def test_externally_managed_object_is_not_annotated(machine_case: Case, captf: CommandLine) -> None:
    machine_case.provision()
    machine_case.patch({"metadata": {"annotations": {keys.MANAGED_BY: "another-tool"}}})
    result = captf.on(machine_case, "refresh")
    assert (result.code, "externally managed" in result.text) == (1, True)
    assert keys.REFRESH_REQUESTED_AT not in machine_case.annotations


def test_timeout_shows_what_the_request_waits_for(machine_case: Case, captf: CommandLine) -> None:
    case = machine_case
    case.add()
    case.settle()
    result = captf.on(case, "drift --timeout 3s", run_jobs(case, None))
    assert result.code == 1
    assert f"Note: a drift request is pending. Waiting for apply Job {name_of(case.job())}" in result.text
    assert "timed out after 3 seconds" in result.text


def test_command_fails_if_its_annotation_is_reverted_before_the_controller_reads_it(
    machine_case: Case, captf: CommandLine
) -> None:
    machine_case.provision()
    result = captf.on(machine_case, "refresh", lambda _: machine_case.annotate(refresh_requested_at=None))
    assert (result.code, "another client reverted" in result.text) == (1, True)


def test_command_follows_a_request_that_replaces_its_own(machine_case: Case, captf: CommandLine) -> None:
    case = machine_case
    case.provision()

    def between(seconds: float) -> None:
        case.annotate(refresh_requested_at="from another user")
        run_jobs(case)(seconds)

    assert captf.on(case, "refresh --wait", between).code == 0
    assert len(case.jobs("refresh")) == 1


def test_why_suggests_a_retry_during_the_backoff(machine_case: Case, captf: CommandLine) -> None:
    situations.first_apply_failed(machine_case)
    assert "captf retry terraformmachine m1 -n team-a" in captf.commands(machine_case)


@pytest.mark.parametrize("type_", ["refresh", "drift"])
def test_check_that_why_suggests_starts(machine_case: Case, captf: CommandLine, type_: str) -> None:
    case = machine_case
    case.provision()
    stopped = {"state": "stopped", "healthy": False, "message": None, "reasons": []}
    case.harness.write_state(case.kind, case.name, outputs=OUTPUTS[case.kind] | {"health": stopped})
    assert captf.on(case, "drift --wait", run_jobs(case, drift=DRIFT)).code == 3
    (command,) = [command for command in captf.commands(case) if command.startswith(f"captf {type_} ")]
    assert captf.run(*command.split()[1:], between=run_jobs(case)).code == 0
