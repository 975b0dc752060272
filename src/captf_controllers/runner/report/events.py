"""Posts Kubernetes Events from inside a Job, such as for its start. The manager reports the outcome.

Posting is best effort. A failure costs one log line and at most two seconds, and does not affect the run.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Mapping
from datetime import UTC, datetime

from captf_controllers.runner.flags import Settings
from captf_controllers.runner.log import Log
from captf_controllers.runner.service_account import ApiError, ServiceAccount, path_of
from captf_controllers.runner.text import truncate

CONTROLLER = "captf.io/runner"

_TIMEOUT = 2.0
_MAX_NOTE_BYTES = 1024
_MAX_INSTANCE_BYTES = 128
_MAX_NAME_LENGTH = 200


def post(
    settings: Settings, reason: str, note: str, environ: Mapping[str, str], log: Log, *, warning: bool = False
) -> None:
    """Post a Kubernetes Event about the object that the flag `--event-object` names, if that flag is set.

    The Event has the same `job-name` label as the pod.
    """
    if not settings.event_object:
        return
    parts, job = (
        settings.event_object.rsplit("/", 4),
        settings.job_name,
    )  # The apiVersion may contain a slash.
    try:
        if len(parts) != 5 or not all(settings.event_object.split("/")):
            raise ApiError("--event-object is not <apiVersion>/<kind>/<namespace>/<name>/<uid>")
        account = ServiceAccount.of(environ)
    except ApiError as error:
        log.warning("this Job cannot post Kubernetes Events", reason=str(error))
        return
    about = dict(zip(("apiVersion", "kind", "namespace", "name", "uid"), parts, strict=True))
    now, namespace = time.time_ns(), about["namespace"]
    event: dict[str, object] = {
        "apiVersion": "events.k8s.io/v1",
        "kind": "Event",
        "metadata": {
            "name": f"{about['name'][:_MAX_NAME_LENGTH].rstrip('-.')}.{now:x}",
            "namespace": namespace,
            "labels": {"job-name": job},
        },
        "eventTime": datetime.fromtimestamp(now / 1e9, UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ"),
        "type": "Warning" if warning else "Normal",
        "reason": reason,
        "action": settings.op,
        "note": truncate(note, _MAX_NOTE_BYTES),
        "reportingController": CONTROLLER,
        "reportingInstance": truncate(environ.get("HOSTNAME") or socket.gethostname(), _MAX_INSTANCE_BYTES),
        "regarding": about,
    }
    if job:
        event["related"] = {"apiVersion": "batch/v1", "kind": "Job", "namespace": namespace, "name": job}
    try:
        path = path_of("/apis/events.k8s.io/v1", namespace, "events")
        account.request("POST", path, event, about="the event", timeout=_TIMEOUT)
    except ApiError as error:
        log.warning("an event could not be posted", reason=str(error))
