"""Tests of how the outcome of a finished Job is determined and recorded."""

from __future__ import annotations

import base64
from dataclasses import replace

import pytest
from tests.support.job_objects import at, job, job_object, pod, pod_object, result
from tests.support.memory_api import MemoryApi

from captf_controllers.api import storage_keys
from captf_controllers.jobs.outcomes import (
    annotate_outcome,
    classify,
    collect_finished,
    delete_run_secret,
    newest_finished,
    pinned_digest,
)
from captf_controllers.jobs.summaries import apply_observation
from captf_controllers.jobs.views import JobPhase, active_job, list_jobs, pod_facts, view_job
from captf_controllers.runner.origin import JOB_UID_FILE
from captf_runtime.objects import JOB, SECRET
from captf_runtime.testing.clock import VirtualClock

PLAN = {"hash": "p2:ab", "delete": 1}


@pytest.fixture
def api():
    return MemoryApi(VirtualClock(at(1000)))


@pytest.mark.parametrize(
    ("conditions", "phase"),
    [
        ([], JobPhase.RUNNING),
        ([("Complete", "True")], JobPhase.SUCCEEDED),
        ([("Failed", "True")], JobPhase.FAILED),
        ([("Complete", "False")], JobPhase.RUNNING),
        ([("FailureTarget", "True")], JobPhase.RUNNING),
        ([("SuccessCriteriaMet", "True"), ("Complete", "True")], JobPhase.SUCCEEDED),
        ([("Suspended", "True")], JobPhase.RUNNING),
        ([("Complete", "Unknown"), ("Failed", "True")], JobPhase.FAILED),
    ],
)
def test_phase_is_the_first_terminal_condition_that_is_true(conditions, phase):
    obj = job_object()
    obj["status"]["conditions"] = [{"type": kind, "status": status} for kind, status in conditions]
    assert view_job(obj).phase is phase


def test_finish_time_falls_back_to_completion_and_then_to_creation():
    obj = job_object(outcome="Complete", finished=90, created=10)
    assert view_job(obj).finished == at(90)
    obj["status"]["conditions"][0].pop("lastTransitionTime")
    obj["status"]["completionTime"] = "2026-09-25T12:00:50Z"
    assert view_job(obj).finished == at(50)
    obj["status"].pop("completionTime")
    assert view_job(obj).finished == at(10)


OUTCOME_ANNOTATIONS = {
    "interrupted": storage_keys.INTERRUPTED,
    "blocked": storage_keys.DESTRUCTIVE_PLAN_BLOCKED,
    "plan_changed": storage_keys.PLAN_CHANGED,
    "plan_unreadable": storage_keys.PLAN_UNREADABLE,
}
OK, FAILED, LATE = (
    {"outcome": "Complete"},
    {"outcome": "Failed"},
    {"outcome": "Failed", "reason": "DeadlineExceeded"},
)
EVICTED = {"disruption": "EvictionByEvictionAPI"}


def flags(finished):
    known = (*OUTCOME_ANNOTATIONS, "succeeded", "deadline", "pull_failed", "image_invalid")
    return {name for name in known if getattr(finished, name)}


def pod_with_result(kind="", **more):
    return {"message": result(kind=kind, **more)}


@pytest.mark.parametrize(
    ("job_fields", "pod_fields", "expected", "counts"),
    [
        (OK, pod_with_result(), "succeeded", False),
        (OK, None, "succeeded", False),
        (OK | {"op": "plan"}, pod_with_result(plan=PLAN), "succeeded", False),
        (OK | {"op": "plan"}, pod_with_result(), "plan_unreadable", True),
        (OK | {"op": "plan"}, None, "plan_unreadable", True),
        (FAILED, None, "", True),
        (FAILED, pod_with_result(), "", True),
        (FAILED, {"message": "garbage"}, "", True),
        (FAILED, pod_with_result("interrupted"), "interrupted", False),
        (FAILED, pod_with_result("blocked", plan=PLAN), "blocked", False),
        (FAILED, pod_with_result("plan-changed", plan=PLAN), "plan_changed", False),
        (FAILED | {"op": "destroy"}, pod_with_result("blocked"), "", True),
        (FAILED, pod_with_result("image-layout"), "image_invalid", True),
        (FAILED, {"waiting": "InvalidImageName"}, "pull_failed", True),
        (FAILED, {"waiting": "ContainerCreating"}, "", True),
        (FAILED, EVICTED, "interrupted", False),
        (FAILED, EVICTED | pod_with_result("step"), "", True),
        (FAILED, {"disruption": "TerminationByKubelet"}, "", True),
        (LATE, pod_with_result("interrupted"), "deadline", True),
        (LATE, EVICTED, "deadline", True),
        (LATE, {"waiting": "ErrImagePull", "waiting_in": "runner"}, "deadline pull_failed", True),
    ],
)
def test_outcome_is_classified_and_restored_from_annotations(api, job_fields, pod_fields, expected, counts):
    view = view_job(api.put(JOB, job_object(finished=60, **job_fields)))
    first = classify(view, [pod(**pod_fields)] if pod_fields else [])
    assert (flags(first), first.counts_as_failure) == (set(expected.split()), counts)
    assert annotate_outcome(api, first)
    (later,) = collect_finished(api, map(view_job, api.all(JOB)))
    assert len(api.requests) == 1
    assert {flag for flag, key in OUTCOME_ANNOTATIONS.items() if later.job.marked(key)} == flags(
        first
    ) & OUTCOME_ANNOTATIONS.keys()
    assert flags(later) == flags(first) - {"pull_failed", "image_invalid"}
    assert later.plan_hash == ("p2:ab" if first.result and first.result.plan else "")


@pytest.mark.parametrize(
    ("op", "label"), [("destroy", "blocked"), ("refresh", "blocked"), ("apply", "failed")]
)
def test_only_an_apply_that_stops_for_a_missing_resource_counts_toward_the_alerts(op, label):
    stopped = replace(classify(job(op=op, **FAILED), []), resources_missing=True)
    assert stopped.result_label == label


@pytest.mark.parametrize(
    ("ended", "pod_fields", "expected"),
    [
        (3600, {"message": result(kind="interrupted")}, {"deadline"}),
        (3601, {"message": "", "disruption": "EvictionByEvictionAPI"}, {"deadline"}),
        (3599, {"message": result(kind="interrupted")}, {"interrupted"}),
        (3600, {"message": result(kind="step")}, set()),
        (3600, {"message": ""}, set()),
    ],
)
def test_run_stopped_at_or_after_the_deadline_counts_as_deadline_exceeded(ended, pod_fields, expected):
    """After a conflict, the Job controller reports the pod that it terminated as failed, not as DeadlineExceeded."""
    raw = job_object(outcome="Failed", reason="BackoffLimitExceeded", finished=ended)
    raw.setdefault("spec", {})["activeDeadlineSeconds"] = 3600
    assert flags(classify(view_job(raw), [pod(**pod_fields)])) == expected


def test_pull_failure_of_the_sidecar_names_its_image_and_not_the_module():
    stuck = pod_object(waiting="ErrImagePull", waiting_in="runner")
    stuck["status"]["initContainerStatuses"][0]["image"] = "private.example/manager:v1"
    message = apply_observation(classify(job(**LATE), [pod_facts(stuck)])).message
    assert "image private.example/manager:v1 cannot be pulled" in message


def test_result_is_read_from_the_newest_pod():
    old = pod(created=0, suffix="aaaaa", message=result(kind="interrupted"))
    new = pod(created=10, suffix="bbbbb", message=result(kind="step"))
    assert not classify(job(outcome="Failed"), [new, old]).interrupted
    assert not classify(job(outcome="Failed"), [old, new]).interrupted


def test_pod_of_an_earlier_job_with_the_same_name_is_ignored():
    mine = pod(created=0, suffix="aaaaa", message=result(kind="step"))
    other = pod(created=10, suffix="bbbbb", message=result(kind="interrupted"), job_uid="earlier")
    assert not classify(job(outcome="Failed"), [mine, other]).interrupted


def test_finished_jobs_come_newest_first_and_ties_by_name_descending():
    jobs = [
        classify(job(name, outcome="Failed", finished=second), [])
        for name, second in (("b", 10), ("a", 10), ("c", 5), ("d", 20))
    ]
    assert [item.name for item in newest_finished(jobs)] == ["d", "b", "a", "c"]


def test_only_jobs_that_the_object_itself_controls_are_listed(api):
    api.put(JOB, job_object("mine", created=1))
    api.put(JOB, job_object("newer", created=2))
    api.put(JOB, job_object("of-an-earlier-object", owner_uid="other"))
    api.put(JOB, job_object("of-another-machine", owner="api"))
    found = list_jobs(api, "ns", "TerraformMachine", "web", uid="owner-uid")
    assert [view.name for view in found] == ["newer", "mine"]
    assert active_job(found).name == "newer"


class TestPerRunSecret:
    def secret(self, uid):
        return {
            "metadata": {
                "name": "captf-run-captf-m-web-apply-a1-abc123",
                "namespace": "ns",
                "ownerReferences": [{"apiVersion": "batch/v1", "kind": "Job", "name": "x", "uid": uid}],
            }
        }

    def test_only_the_call_that_deletes_the_secret_returns_true(self, api):
        view = job(outcome="Complete")
        api.put(SECRET, self.secret(view.uid))
        assert [delete_run_secret(api, view) for _ in range(3)] == [True, False, False]

    def test_secret_of_another_job_with_the_same_name_is_kept(self, api):
        api.put(SECRET, self.secret("another"))
        assert not delete_run_secret(api, job(outcome="Complete"))
        assert len(api.all(SECRET)) == 1

    @pytest.mark.parametrize("own", [True, False])
    def test_secret_without_an_owner_is_recognized_by_the_uid_in_its_data(self, api, own):
        view = job(outcome="Complete")
        secret = self.secret("")
        del secret["metadata"]["ownerReferences"]
        uid = view.uid if own else "another"
        api.put(SECRET, secret | {"data": {JOB_UID_FILE: base64.b64encode(uid.encode()).decode()}})
        assert delete_run_secret(api, view) == own
        assert len(api.all(SECRET)) == (0 if own else 1)


SHA = "sha256:" + "a" * 64


@pytest.mark.parametrize(
    ("spec", "image_id", "pinned"),
    [
        ("registry.example/x:1", f"registry.example/x@{SHA}", f"registry.example/x@{SHA}"),
        ("registry.example/x:1", f"docker-pullable://mirror/x@{SHA}", f"registry.example/x@{SHA}"),
        ("registry.example:5000/team/x", f"x@{SHA}", f"registry.example:5000/team/x@{SHA}"),
        ("x@sha256:" + "b" * 64, f"containerd://x@{SHA}", f"x@{SHA}"),
        ("registry.example/x:1@sha256:" + "b" * 64, f"x@{SHA}", f"registry.example/x@{SHA}"),
        ("registry.example/x:1", "sha256:" + "a" * 64, ""),
        ("registry.example/x:1", "", ""),
        ("x:1", f"docker.io/library/import-2026-01-31@{SHA}", ""),
        ("registry.example/x:1", f"x@{SHA.upper()}", ""),
        ("registry.example/x:1", f"x@{SHA}0", ""),
    ],
)
def test_the_digest_is_pinned_in_the_repository_of_the_spec(spec, image_id, pinned):
    assert pinned_digest(spec, image_id) == pinned
