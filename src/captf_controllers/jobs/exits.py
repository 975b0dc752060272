"""Marks a Job as succeeded as soon as the kubelet reports that the containers of its pod have exited successfully.

Kubernetes completes the Job about two seconds later: the kubelet first removes the pod's sandbox, and the Job
controller delays each pod update by a second. The mark is an annotation of the Job, so every reader of the Job sees the
same outcome. A Job without the mark is recorded when it completes.

Failures are not marked, because their cause, such as a deadline or an eviction, is known only when the Job has ended.
Drift checks are not marked either, because two seconds are not worth a request for each of them.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime
from typing import Any, Final

from captf_controllers.api import labels, storage_keys
from captf_controllers.api.kinds import WORKLOAD_KINDS
from captf_controllers.jobs.views import JobView, view_job
from captf_controllers.json_paths import mapping_at
from captf_runtime.client import NotFound, Reader
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import JOB, POD, controller_of, format_time

#: The field selector of the pod informer. It keeps the pods of finished Jobs, which are the majority, out of the cache.
UNFINISHED_PODS: Final = "status.phase!=Succeeded,status.phase!=Failed"
#: The part of its label selector that excludes drift checks, which cause most of the pod events of a fleet.
MARKED_OPERATIONS: Final = f"{labels.OP}!=drift"


def exited_successfully(pod: Mapping[str, Any]) -> bool:
    """Return whether every container of the pod, including injected sidecars, has exited with status 0."""
    statuses = mapping_at(pod, "status").get("containerStatuses") or ()
    codes = {one["name"]: mapping_at(one, "state", "terminated").get("exitCode") for one in statuses}
    return all(codes.get(container["name"]) == 0 for container in pod["spec"]["containers"])


def mark_if_succeeded(
    client: Verbs, cache: Reader, pods: Reader, namespace: str, name: str, now: datetime, watch_filter: str
) -> None:
    """Mark the named Job as succeeded if it is running and all of its unfinished pods have exited successfully.

    A Job that has ended or that CAPTF has stopped keeps its outcome.

    Args:
        cache: the cache of Jobs and Terraform objects.
        pods: the cache of unfinished pods that match `MARKED_OPERATIONS`.

    Raises:
        Conflict: the cached Job is out of date.
    """
    with suppress(NotFound):
        job = view_job(cache.get(JOB, name, namespace))
        if job.is_finished or job.stop is not None or not _is_watched(cache, job, watch_filter):
            return
        named = pods.list(POD, namespace, label_selector=f"job-name={name}")
        own = [pod for pod in named if (owner := controller_of(pod)) and owner.uid == job.uid]
        if own and all(map(exited_successfully, own)):
            mark = {
                "resourceVersion": job.resource_version,
                "annotations": {storage_keys.SUCCEEDED_AT: format_time(now)},
            }
            client.patch(JOB, name, {"metadata": mark}, namespace)


def _is_watched(cache: Reader, job: JobView, watch_filter: str) -> bool:
    """Return whether a manager with this `--watch-filter` reconciles the object that controls the Job."""
    if job.controller is None or not job.of_workload:
        return False
    kind = next(one for one in WORKLOAD_KINDS if one.kind == job.controller.kind)
    return not watch_filter or labels.is_watched(
        cache.get(kind, job.controller.name, job.namespace), watch_filter
    )
