"""The progress of a drift Job is delayed but not lost, and its end is not delayed."""

from __future__ import annotations

import pytest
from tests.support.deletion_case import Case
from tests.support.environment import TEAM, Harness

from captf_controllers.api import labels
from captf_controllers.api.annotations import BLOCK_MOVE
from captf_controllers.api.kinds import API_VERSION, CLUSTER
from captf_controllers.controllers import watches
from captf_runtime.cache import Form, Updated
from captf_runtime.cache.stored import store_object
from captf_runtime.objects import JOB, POD, Object, name_of
from captf_runtime.testing.waiting import eventually

KIND = "TerraformMachine"


def create_job(harness: Harness, reconciled: list[str], name: str, operation: str = "drift") -> Object:
    """Create a Job and wait for its reconcile. The owner does not exist, so only the Job enqueues it."""
    owner = {"apiVersion": API_VERSION, "kind": KIND, "name": name, "uid": f"uid-{name}", "controller": True}
    job_labels = {labels.MANAGED: "true", labels.OWNER_KIND: KIND, labels.OP: operation}
    metadata = {"name": name, "labels": job_labels, "ownerReferences": [owner]}
    pod = {"restartPolicy": "Never", "containers": [{"name": "source", "image": "module"}]}
    job = harness.client.create(JOB, {"metadata": metadata, "spec": {"template": {"spec": pod}}}, TEAM)
    eventually(lambda: name in reconciled)
    return job


def report_progress(harness: Harness, job: Object, ready: int = 0) -> None:
    status = {"active": 1, "ready": ready, "startTime": job["metadata"]["creationTimestamp"]}
    harness.client.patch(JOB, name_of(job), {"status": status}, TEAM, subresource="status")


@pytest.mark.parametrize("then", ["succeeds", "fails", "is deleted", "hangs"])
def test_progress_of_a_drift_job_is_delayed_and_its_end_is_not(harness, reconciled, then) -> None:
    job = create_job(harness, reconciled, "checked")
    for ready in (0, 1, 0):
        report_progress(harness, job, ready)
    create_job(harness, reconciled, "later")  # Job events are handled in order.
    assert reconciled.count("checked") == 1
    if then == "hangs":
        harness.clock.wait_for_waiters(1)
        harness.advance(11)
    elif then == "is deleted":
        harness.client.delete(JOB, "checked", TEAM, propagation_policy="Background")
    else:
        harness.end_job(job, succeeded=then == "succeeds")
    eventually(lambda: reconciled.count("checked") > 1)


@pytest.mark.parametrize("operation", ["apply", "destroy", "refresh", "restore"])
def test_progress_of_other_jobs_is_not_delayed(harness, reconciled, operation) -> None:
    report_progress(harness, create_job(harness, reconciled, "busy", operation))
    eventually(lambda: reconciled.count("busy") > 1)


@pytest.mark.parametrize("during", ["deletion", "pause"])
def test_check_with_a_hanging_sidecar_ends_after_one_delay(machine_case: Case, during: str) -> None:
    case, harness = machine_case, machine_case.harness
    case.provision()
    case.advance(2400)
    case.settle()
    job = case.job("drift")
    pod = harness.start_pod(job)
    report_progress(harness, job, ready=1)
    if during == "deletion":
        case.delete()
    else:
        harness.client.patch(CLUSTER, case.cluster, {"spec": {"paused": True}}, TEAM)
    case.settle()

    def delay() -> float:
        current = harness.client.get(JOB, name_of(job), TEAM)
        return watches.job_event_delay(Updated(*(store_object(one, Form(JOB)) for one in (job, current))))

    (running,) = pod["status"]["containerStatuses"]
    containers = [running | {"state": {"terminated": {"exitCode": 1}}}, running | {"name": "sidecar"}]
    status = {"containerStatuses": containers}
    harness.client.patch(POD, name_of(pod), {"status": status}, TEAM, subresource="status")
    report_progress(harness, job, ready=0)
    case.advance(delay())
    case.reconcile()
    assert delay() == 0
    case.settle()
    assert case.jobs("destroy") if during == "deletion" else BLOCK_MOVE not in case.annotations
