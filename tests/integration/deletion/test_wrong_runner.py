"""A `--runner-image` of another release holds an object. The rejected Job is not a failed destroy."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import TEAM

from captf_controllers.advice.classification import classify
from captf_controllers.runner.protocol.request import UsageError, decode_request
from captf_runtime.objects import JOB, POD, name_of


def older_runner(case: Case) -> None:
    case.end("failed", steps=("flags",), tail="unknown flag --request")


def newer_runner(case: Case) -> None:
    """End the Job with the error of the real runner, which gets the arguments of another manager."""
    (argument,) = case.job()["spec"]["template"]["spec"]["containers"][0]["args"]
    with pytest.raises(UsageError) as rejection:
        decode_request([argument.replace('"op"', '"operation"')])
    case.end("failed", steps=("flags",), tail=str(rejection.value))


def sidecar_that_exits(case: Case) -> None:
    pod = case.block_pod("PodInitializing")
    sidecar = {
        "name": "runner",
        "state": {"waiting": {"reason": "CrashLoopBackOff"}},
        "lastState": {"terminated": {"exitCode": 2, "reason": "Error"}},
    }
    case.harness.client.patch(
        POD, pod, {"status": {"initContainerStatuses": [sidecar]}}, TEAM, subresource="status"
    )
    case.end_stopped()


REJECTIONS = pytest.mark.parametrize("reject", [older_runner, newer_runner, sidecar_that_exits])


def assert_held(case: Case) -> None:
    case.settle()
    assert not case.released
    assert case.status_and_reason("ApplyJobSucceeded") == "False/RunnerMismatch"
    assert "--runner-image" in case.message("ApplyJobSucceeded")
    assert classify(case.object).needs_person


@REJECTIONS
@pytest.mark.parametrize("job_is_deleted", [False, True])
def test_waiting_abandon_has_no_effect_and_the_right_runner_destroys(
    case: Case, reject: Callable[[Case], None], job_is_deleted: bool
) -> None:
    job = case.destroying()
    case.abandon()
    reject(case)
    assert_held(case)
    if job_is_deleted:
        case.harness.client.delete(JOB, name_of(job), TEAM, propagation_policy="Background")
    assert_held(case)

    case.advance(60)
    case.settle()
    case.harness.start_pod(case.job("destroy"))
    case.advance(60)
    case.settle()
    assert not case.stopped
    case.end()
    case.settle()
    assert case.released
    assert "Destroyed" in case.reasons()


def test_abandon_takes_effect_once_a_destroy_has_really_failed(machine_case: Case) -> None:
    (case := machine_case).destroying()
    case.abandon()
    older_runner(case)
    case.advance(case.settle())
    case.settle()
    case.end("failed")
    case.settle()
    assert "InfrastructureAbandoned" in case.reasons()


def test_advice_offers_retain_but_no_abandon(captf: CommandLine, machine_case: Case) -> None:
    (case := machine_case).destroying()
    older_runner(case)
    assert_held(case)
    advice = captf.run("why", "tfm/m1").text + case.message("ApplyJobSucceeded")
    assert ("Retain" in advice, "abandon" in advice) == (True, False)


@REJECTIONS
def test_first_apply_is_retried_without_a_confirmation(case: Case, reject: Callable[[Case], None]) -> None:
    case.add()
    case.settle()
    reject(case)
    assert_held(case)
    case.advance(60)
    case.settle()
    assert case.job("apply")
