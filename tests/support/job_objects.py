"""Builders of Jobs, pods and result documents for tests. Times are given in seconds after `NOON`."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

from captf_controllers.api import labels, storage_keys
from captf_controllers.jobs.outcomes import FinishedJob, classify
from captf_controllers.jobs.views import JobView, PodFacts, pod_facts, view_job
from captf_controllers.runner.protocol.result import Result, RunError, Step, encode_result
from captf_runtime.objects import Object, format_time

NAME = "captf-m-web-apply-a1-abc123"
NOON = datetime(2026, 9, 25, 12, 0, tzinfo=UTC)


def at(seconds: float) -> datetime:
    return NOON + timedelta(seconds=seconds)


def job_object(
    name: str = NAME,
    *,
    op: str = "apply",
    attempt: str = "1",
    created: float = 0,
    outcome: str = "",
    finished: float | None = None,
    reason: str = "",
    uid: str = "",
    owner_uid: str = "owner-uid",
    kind: str = "TerraformMachine",
    owner: str = "web",
    namespace: str = "ns",
    image: str = "registry.example/m:1",
    job_annotations: dict[str, str] | None = None,
) -> Object:
    status: Object = {"startTime": format_time(at(created))}
    if outcome:
        condition = {"type": outcome, "status": "True", "reason": reason}
        if finished is not None:
            condition["lastTransitionTime"] = format_time(at(finished))
        status["conditions"] = [condition]
    return {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {
            "name": name,
            "namespace": namespace,
            "uid": uid or f"uid-of-{name}",
            "creationTimestamp": format_time(at(created)),
            "labels": {
                labels.OP: op,
                labels.ATTEMPT: attempt,
                labels.OWNER_KIND: kind,
                labels.OWNER_NAME: owner,
            },
            "annotations": dict(job_annotations or {}),
            "ownerReferences": [
                {
                    "apiVersion": "infrastructure.cluster.x-k8s.io/v1alpha1",
                    "kind": kind,
                    "name": owner,
                    "uid": owner_uid,
                    "controller": True,
                }
            ],
        },
        "spec": {"template": {"spec": {"containers": [{"name": "source", "image": image}]}}},
        "status": status,
    }


def job(name: str = NAME, **fields: object) -> JobView:
    return view_job(job_object(name, **fields))


def pod_object(
    job_name: str = NAME,
    *,
    phase: str = "Failed",
    message: str = "",
    created: float = 0,
    started: float | None = 5,
    waiting: str = "",
    waiting_in: str = "source",
    job_uid: str = "",
    image_id: str = "",
    suffix: str = "x7k2p",
    disruption: str = "",
    namespace: str = "ns",
) -> Object:
    source: Object = {"name": "source", "image": "registry.example/m:1", "imageID": image_id}
    status: Object = {"phase": phase, "containerStatuses": [source]}
    if waiting:
        state = {"waiting": {"reason": waiting, "message": f"{waiting}: details"}}
        if waiting_in == "source":
            source["state"] = state
        else:
            status["initContainerStatuses"] = [{"name": waiting_in, "state": state}]
            source["state"] = {"waiting": {"reason": "PodInitializing"}}
    elif phase in ("Succeeded", "Failed"):
        source["state"] = {
            "terminated": {
                "exitCode": 0 if phase == "Succeeded" else 1,
                "message": message,
                "startedAt": format_time(at(started)) if started is not None else None,
            }
        }
    elif phase == "Running":
        source["state"] = {"running": {"startedAt": format_time(at(started or 0))}}
    if disruption:
        status["conditions"] = [{"type": "DisruptionTarget", "status": "True", "reason": disruption}]
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "name": f"{job_name}-{suffix}",
            "namespace": namespace,
            "uid": f"uid-of-{job_name}-{suffix}",
            "creationTimestamp": format_time(at(created)),
            "labels": {"job-name": job_name},
            "ownerReferences": [
                {
                    "apiVersion": "batch/v1",
                    "kind": "Job",
                    "name": job_name,
                    "uid": job_uid or f"uid-of-{job_name}",
                    "controller": True,
                }
            ],
        },
        "status": status,
    }


def pod(job_name: str = NAME, **fields: object) -> PodFacts:
    return pod_facts(pod_object(job_name, **fields))


def result(*, kind: str = "", step: str | None = None, steps: tuple[str, ...] = (), **fields: Any) -> str:
    """Return the termination message of a run. `kind` and `step` describe its error."""
    error = RunError(kind, step, "Error: boom") if kind else None
    ran = [Step(name, 0, 1.2) for name in steps]
    return encode_result(Result("1.11.4", ran, **{"error": error, **fields})).decode()


def finished(
    name: str,
    outcome: str,
    at_second: float,
    *,
    op: str = "apply",
    error: str = "",
    **fields: object,
) -> FinishedJob:
    """Build a finished Job with its pod. `outcome` is "ok" or "failed", and `error` is the error kind in its result."""
    view = job(
        name,
        op=op,
        created=at_second - 10,
        outcome="Complete" if outcome == "ok" else "Failed",
        finished=at_second,
        **fields,
    )
    message = result(kind=error, steps=("init", "apply")) if outcome == "ok" or error else ""
    return classify(view, [pod(name, phase="Succeeded" if outcome == "ok" else "Failed", message=message)])


RECORDED = {storage_keys.BOOKKEPT: "true"}
