"""Tests of the conditions, `status.lastRun` and metrics that are derived from a finished Job."""

from __future__ import annotations

import json

import msgspec
import pytest
from tests.support.job_objects import at, finished, job, pod, pod_object, result

from captf_controllers.api.workspace import LastRun
from captf_controllers.job_sample import Changes, Drifted
from captf_controllers.jobs.outcomes import classify
from captf_controllers.jobs.plan_summary import api_summary
from captf_controllers.jobs.summaries import (
    apply_observation,
    cannot_start_observation,
    drift_observation,
    last_run,
    last_successes,
    plan_counts,
    restore_observation,
    sample_of,
)
from captf_controllers.jobs.views import Stop, pod_facts
from captf_controllers.runner.protocol.result import PlanSummary, ResourceError
from captf_controllers.runner.report.document import Failure

NAME = "captf-m-web-apply-a1-abc123"
DEADLINE = {"reason": "DeadlineExceeded"}
PULL = {"phase": "Pending", "waiting": "ImagePullBackOff"}


def ended(op, outcome, *, message="", pod_fields=None, **fields):
    view = job(op=op, outcome=outcome, finished=60, **fields)
    phase = "Succeeded" if outcome == "Complete" else "Failed"
    return classify(view, [pod(**{"phase": phase, "message": message, **(pod_fields or {})})])


def failure(kind="step", step="apply", resources=(), tail="Error: boom", **more):
    return result(error=Failure(kind, step, tail, resources).reported(), **more)


def condition_of(job):
    """Return the condition that a finished Job sets for its operation."""
    if job.op in ("refresh", "drift"):
        return drift_observation(job)
    return restore_observation(job) if job.op == "restore" else apply_observation(job)


@pytest.mark.parametrize("message", ["", failure(tail="apply was killed by signal 9")])
@pytest.mark.parametrize(
    ("status", "terminated", "expected"),
    [
        ({}, {"reason": "OOMKilled"}, "ran out of memory: raise the memory limit in spec.jobs.resources"),
        (
            {"reason": "Evicted", "message": "The node was low on resource: memory. "},
            {},
            "evicted: The node was low",
        ),
    ],
)
def test_oom_kill_and_eviction_are_named_in_the_condition(message, status, terminated, expected):
    obj = pod_object(message=message)
    obj["status"] |= status
    obj["status"]["containerStatuses"][0]["state"]["terminated"] |= terminated
    condition = condition_of(classify(job(op="apply", outcome="Failed", finished=60), [pod_facts(obj)]))
    assert expected in condition.message


@pytest.mark.parametrize(
    ("finished_job", "status", "reason"),
    [
        (ended("apply", "Complete"), "True", "ApplySucceeded"),
        (ended("destroy", "Complete"), "True", "DestroySucceeded"),
        (ended("apply", "Failed", message=failure()), "False", "ApplyFailed"),
        (ended("destroy", "Failed", message=failure()), "False", "DestroyFailed"),
        (ended("plan", "Failed", message=failure()), "False", "ApplyFailed"),
        (ended("plan", "Complete"), "False", "ApplyFailed"),
        (ended("apply", "Failed"), "False", "ApplyFailed"),
        (ended("apply", "Failed", message=failure("blocked")), "False", "DestructivePlanBlocked"),
        (ended("apply", "Failed", message=failure("plan-changed")), "Unknown", "PlanChanged"),
        (ended("apply", "Failed", **DEADLINE), "False", "JobDeadlineExceeded"),
        (
            ended("destroy", "Failed", message=failure("interrupted"), **DEADLINE),
            "False",
            "JobDeadlineExceeded",
        ),
        (ended("destroy", "Failed", pod_fields=PULL, **DEADLINE), "False", "ImagePullFailed"),
        (ended("destroy", "Failed", message=failure("image-layout")), "False", "ImageInvalid"),
        (ended("apply", "Failed", message=failure("interrupted")), "False", "ApplyFailed"),
        (ended("refresh", "Complete"), "True", "DriftChecked"),
        (ended("drift", "Failed", message=failure()), "False", "DriftJobFailed"),
        (ended("drift", "Failed", **DEADLINE), "False", "DriftJobDeadlineExceeded"),
        (ended("refresh", "Failed", pod_fields=PULL, **DEADLINE), "False", "DriftJobDeadlineExceeded"),
        (ended("restore", "Complete"), "True", "StateRestored"),
        (ended("restore", "Failed", **DEADLINE), "False", "RestoreFailed"),
        (ended("restore", "Failed", message=failure()), "False", "RestoreFailed"),
    ],
)
def test_outcome_sets_the_condition_status_and_reason(finished_job, status, reason):
    found = condition_of(finished_job)
    assert (found.status, found.reason) == (status, reason)
    assert ("deletionPolicy: Retain" in found.message) is ((finished_job.op, status) == ("destroy", "False"))
    assert found.message == f"Job {NAME}" or found.message.startswith(f"Job {NAME}: ")


@pytest.mark.parametrize(
    "finished_job",
    [
        ended("destroy", "Failed", message=failure("interrupted")),
        ended("plan", "Complete", message=result(plan={"hash": "p2:ab"})),
    ],
)
def test_interrupted_destroy_and_successful_plan_leave_the_condition_unchanged(finished_job):
    assert condition_of(finished_job) is None


def test_deadline_message_includes_the_resource_errors():
    message = failure(
        "interrupted", resources=[ResourceError("net.a", "in use")], tail="net.a: Error: in use"
    )
    shown = condition_of(ended("destroy", "Failed", message=message, **DEADLINE)).message
    assert "net.a: Error: in use" in shown
    assert "spec.jobs.activeDeadlineSeconds" in shown


def test_failure_message_has_the_step_and_the_error_once():
    message = failure(
        step="apply", resources=[ResourceError("aws_vpc.a", "boom")], tail="aws_vpc.a: Error: boom"
    )
    found = condition_of(ended("apply", "Failed", message=message))
    assert found.message == f"Job {NAME}: step apply failed: aws_vpc.a: Error: boom"
    without = condition_of(ended("apply", "Failed", message=failure(step="init", tail="Error: x\nmore")))
    assert without.message == f"Job {NAME}: step init failed: Error: x; more"


def test_pull_failure_is_reported_on_the_condition_of_the_operation():
    assert cannot_start_observation("drift", "x", Stop("CannotPull", "y")).type == "DriftJobSucceeded"
    assert cannot_start_observation("restore", "x", Stop("CannotPull", "y")).type == "RestoreJobSucceeded"
    destroy = cannot_start_observation("destroy", "x", Stop("CannotPull", "y"))
    assert (destroy.type, destroy.reason) == ("ApplyJobSucceeded", "ImagePullFailed")
    assert "Retain" in destroy.message


def test_plan_counts_show_the_rarer_kinds_only_when_there_are_any():
    assert plan_counts(api_summary(PlanSummary(hash="p2:a", create=1, delete=2))) == (
        "1 to create, 0 to update, 0 to replace, 2 to delete"
    )
    assert plan_counts(
        api_summary(PlanSummary(hash="p2:a", imported=1, move=2, forget=3, output_changes=4))
    ).endswith("1 to import, 2 to move, 3 to forget, 4 outputs to change")


class TestLastRun:
    def wire(self, run: LastRun):
        return json.loads(msgspec.json.encode(run))

    def test_failure_has_its_steps_and_error(self):
        message = failure(step="apply", resources=[ResourceError("a", "b")], steps=("init", "apply"))
        assert self.wire(last_run(ended("apply", "Failed", message=message))) == {
            "job": NAME,
            "operation": "apply",
            "steps": [
                {"name": "init", "exitCode": 0, "durationMilliseconds": 1200},
                {"name": "apply", "exitCode": 0, "durationMilliseconds": 1200},
            ],
            "error": {
                "kind": "step",
                "step": "apply",
                "summary": "Error: boom",
                "resources": ["a: b"],
                "addresses": ["a"],
            },
        }

    def test_unknown_error_kind_is_reported_as_a_failed_step(self):
        run = last_run(ended("apply", "Failed", message=failure("exploded")))
        assert run.error.kind == "step"

    def test_drift_is_set_only_when_detected(self):
        drift = {"detected": True, "update": 1, "resources": ["a.b"]}
        found = last_run(ended("drift", "Complete", message=result(drift=drift)))
        assert (found.drift.update, found.drift.resources) == (1, ("a.b",))
        none = {"detected": False}
        assert last_run(ended("drift", "Complete", message=result(drift=none))).drift is None

    def test_without_a_result_only_the_job_is_known(self):
        assert self.wire(last_run(ended("apply", "Failed"))) == {"job": NAME, "operation": "apply"}

    def test_an_unknown_op_has_no_last_run(self):
        assert last_run(ended("bogus", "Failed")) is None


class TestSample:
    def test_success_has_durations_and_changes(self):
        changes = {"add": 2, "change": 0, "destroy": 1, "imported": 3}
        message = result(steps=("init", "apply"), changes=changes)
        done = ended("apply", "Complete", message=message, created=-20)
        sample = sample_of(done, [done])
        assert (sample.op, sample.result, sample.retry_number) == ("apply", "succeeded", 1)
        assert sample.duration == 80
        assert sample.queued == 25
        assert sample.steps == (("init", 1.2), ("apply", 1.2))
        assert sample.changes == Changes(create=2, update=0, delete=1, imported=3)

    @pytest.mark.parametrize(
        ("fields", "label", "kind", "step"),
        [
            ({"message": failure()}, "failed", "step", "apply"),
            ({"message": failure("blocked", step=None)}, "blocked", "blocked", ""),
            ({"message": failure("interrupted")}, "interrupted", "interrupted", "apply"),
            ({"message": failure("interrupted"), **DEADLINE}, "deadline", "interrupted", "apply"),
            ({"message": failure("exploded")}, "failed", "exploded", "apply"),
            ({"message": ""}, "failed", "", ""),
            (DEADLINE, "deadline", "", ""),
        ],
    )
    def test_failure_has_result_error_kind_and_step(self, fields, label, kind, step):
        done = ended("apply", "Failed", **fields)
        sample = sample_of(done, [done])
        assert (sample.result, sample.error_kind, sample.error_step) == (label, kind, step)
        assert sample.retry_number is None

    def test_drift_check_has_the_drift_counts(self):
        drift = {"detected": True, "create": 1, "replace": 2}
        done = ended("drift", "Complete", message=result(drift=drift))
        assert sample_of(done, [done]).drifted == Drifted(create=1, replace=2)


def test_last_success_is_tracked_for_each_operation():
    jobs = [
        finished("a", "ok", 10),
        finished("b", "ok", 20),
        finished("c", "failed", 30),
        finished("d", "ok", 15, op="drift"),
    ]
    assert last_successes(jobs) == {"apply": at(20), "drift": at(15)}
    assert last_successes(jobs, at(50))["drift"] == at(50)
    assert last_successes(jobs, at(5))["drift"] == at(15)


def test_prevent_destroy_is_recognized_although_the_summary_was_shortened() -> None:
    message = failure(
        step="plan",
        resources=[ResourceError("a.b", "Instance cannot be destroyed")],
        tail="a.b: Error: Inst…",
    )
    assert condition_of(ended("destroy", "Failed", message=message)).cause == "PreventDestroy"
