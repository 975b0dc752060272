"""A Job counts as succeeded when the containers of its pod have exited, before Kubernetes completes the Job."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import timedelta

import pytest
from tests.support.deletion_case import Case
from tests.support.environment import DIGEST, TEAM, Harness, Outcome

from captf_controllers.api import labels, storage_keys
from captf_controllers.api.kinds import TERRAFORM_CLUSTER
from captf_controllers.controllers.job_exit import job_exit_controller
from captf_controllers.controllers.setup import Caches
from captf_controllers.jobs.exits import mark_if_succeeded
from captf_controllers.jobs.views import JobPhase, JobView, view_job
from captf_runtime.cache import Cache
from captf_runtime.client import Conflict
from captf_runtime.objects import JOB, POD, Object, format_time, name_of
from captf_runtime.testing.running_manager import RunningManager
from captf_runtime.testing.waiting import eventually


@dataclass
class Exited:
    """A Job whose module container has exited, while its pod and the Job itself still report that they run."""

    case: Case
    job: str
    pod: Object

    @property
    def view(self) -> JobView:
        return view_job(self.case.harness.client.get(JOB, self.job, TEAM))

    def mark(self, watch_filter: str = "", cache: object = None) -> None:
        """Run the controller's reconcile on an up-to-date cache."""
        client, now = self.case.harness.client, self.case.harness.clock.now()
        mark_if_succeeded(client, cache or client, client, TEAM, self.job, now, watch_filter)

    def set_status(self, **status: object) -> None:
        self.case.harness.client.patch(POD, name_of(self.pod), {"status": status}, TEAM, subresource="status")


def exit_container(case: Case, outcome: Outcome = "succeeded") -> Exited:
    job = name_of(case.job())
    case.advance(3)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(case.harness, "end_job", lambda *_, **__: None)
        case.end(outcome)
    (pod,) = case.harness.client.list(POD, TEAM, label_selector=f"job-name={job}").items
    exited = Exited(case, job, pod)
    exited.set_status(phase="Running")
    return exited


@pytest.fixture
def applying(cluster_case: Case) -> Case:
    cluster_case.add()
    cluster_case.settle()
    return cluster_case


@pytest.fixture
def pod_cache(harness: Harness) -> Iterator[Cache]:
    """Run the controller, and return its cache of pods."""
    with RunningManager(harness.client) as pods, RunningManager(harness.client) as manager:
        manager.add(
            job_exit_controller(harness.env, Caches(manager.cache, Cache(harness.client)), pods.cache)
        )
        pods.start()
        manager.start()
        yield pods.cache


def test_controller_marks_the_job_and_does_not_cache_the_finished_pod(
    applying: Case, pod_cache: Cache
) -> None:
    exited = exit_container(applying)
    eventually(lambda: exited.view.phase is JobPhase.SUCCEEDED)
    exited.set_status(phase="Succeeded")
    eventually(lambda: not pod_cache.list(POD, TEAM))


def test_object_is_ready_before_its_job_completes(case: Case) -> None:
    case.add()
    case.settle()
    exited = exit_container(case)
    case.settle()
    assert case.status["activeJob"]["name"] == exited.job
    exited.mark()
    case.settle()
    assert case.status_and_reason("ApplyJobSucceeded") == "True/ApplySucceeded"
    assert case.status["initialization"]["provisioned"]
    assert case.status["source"]["imageDigest"].endswith(DIGEST)
    assert exited.job not in map(case.holder_of, case.own_leases())


@pytest.mark.parametrize("completes", [True, False], ids=["completes", "pod is lost"])
def test_the_jobs_own_condition_does_not_change_the_recorded_success(applying: Case, completes: bool) -> None:
    exited, harness = exit_container(applying), applying.harness
    exited.mark()
    applying.settle()
    applying.advance(2)
    harness.end_job(harness.client.get(JOB, exited.job, TEAM), succeeded=completes)
    harness.forget_requests()
    applying.settle()
    assert (exited.view.phase, harness.writes()) == (JobPhase.SUCCEEDED, [])


def test_destroy_is_recorded_before_its_job_completes(case: Case) -> None:
    case.destroying()
    exit_container(case).mark()
    case.settle()
    assert case.released


def test_pod_of_a_drift_check_is_not_watched(cluster_case: Case, pod_cache: Cache) -> None:
    cluster_case.provision()
    cluster_case.advance(2400)
    cluster_case.settle()
    exited = exit_container(cluster_case)
    of_apply = {"name": "later", "labels": exited.pod["metadata"]["labels"] | {labels.OP: "apply"}}
    cluster_case.harness.client.create(POD, {"metadata": of_apply, "spec": exited.pod["spec"]}, TEAM)
    pod_cache.wait_for_sync(120)
    eventually(lambda: pod_cache.header(POD, "later", TEAM))
    assert pod_cache.count(POD) == 1
    assert (exited.view.op, exited.view.phase) == ("drift", JobPhase.RUNNING)


def test_failed_run_is_not_marked(applying: Case) -> None:
    exited = exit_container(applying, "failed")
    exited.mark()
    assert not exited.view.is_finished


@pytest.mark.parametrize("other", ["sidecar", "second pod"])
def test_job_is_not_marked_while_another_container_may_run(applying: Case, other: str) -> None:
    exited, client = exit_container(applying), applying.harness.client
    metadata, spec = exited.pod["metadata"], exited.pod["spec"]
    copy = {key: metadata[key] for key in ("labels", "ownerReferences")} | {"name": "copy"}
    if other == "sidecar":
        client.delete(POD, metadata["name"], TEAM, propagation_policy="Background")
        spec["containers"].append({"name": "proxy", "image": "example.com/proxy"})
    exited.pod = client.create(POD, {"metadata": copy, "spec": spec}, TEAM) | {"status": exited.pod["status"]}
    if other == "sidecar":
        exited.set_status(phase="Running", containerStatuses=exited.pod["status"]["containerStatuses"])
    exited.mark()
    assert not exited.view.is_finished


def test_pod_of_an_earlier_job_with_the_same_name_is_ignored(applying: Case) -> None:
    exited = exit_container(applying)
    owners = [exited.pod["metadata"]["ownerReferences"][0] | {"uid": "earlier"}]
    applying.harness.client.patch(POD, name_of(exited.pod), {"metadata": {"ownerReferences": owners}}, TEAM)
    exited.mark()
    assert not exited.view.is_finished


def test_stopped_job_is_not_marked_even_from_a_stale_cache(applying: Case) -> None:
    exited, client = exit_container(applying), applying.harness.client
    before = client.get(JOB, exited.job, TEAM)
    stop = {storage_keys.STOPPED: json.dumps({"cause": "Unwanted"})}
    client.patch(JOB, exited.job, {"metadata": {"annotations": stop}}, TEAM)

    class StaleCache:
        def get(self, *_: object) -> Object:
            return before

    with pytest.raises(Conflict):
        exited.mark(cache=StaleCache())
    exited.mark()
    assert not exited.view.is_finished


def test_only_the_manager_of_the_object_marks_its_job(applying: Case) -> None:
    exited = exit_container(applying)
    applying.harness.patch(
        TERRAFORM_CLUSTER.kind, applying.name, {"metadata": {"labels": {labels.WATCH_FILTER: "a"}}}
    )
    exited.mark("b")
    assert not exited.view.is_finished
    exited.mark("a")
    assert exited.view.is_finished


@pytest.mark.parametrize(("skew", "expected"), [(-600, 0), (2, 2), (600, 3)])
def test_finish_time_lies_between_creation_and_completion(applying: Case, skew: int, expected: int) -> None:
    exited, harness = exit_container(applying), applying.harness
    created = exited.view.created
    mark = {storage_keys.SUCCEEDED_AT: format_time(created + timedelta(seconds=skew))}
    harness.end_job(
        harness.client.patch(JOB, exited.job, {"metadata": {"annotations": mark}}, TEAM), succeeded=True
    )
    assert exited.view.finished == created + timedelta(seconds=expected)
