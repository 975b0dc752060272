"""Posts Kubernetes Events from inside a Job, such as for its start. The manager reports the outcome.

Posting is best effort. A failure costs one log line and at most two seconds, and does not affect the run.
"""

from __future__ import annotations

from collections.abc import Mapping

from captf_controllers.runner.log import Log
from captf_controllers.runner.protocol.request import Request
from captf_controllers.runner.service_account import ApiError
from captf_controllers.runner.sidecar.client import Sidecar
from captf_controllers.text import truncate

CONTROLLER = "captf.io/runner"
MAX_NOTE_BYTES = 1024

_TIMEOUT = 2.0


def post(
    settings: Request, reason: str, note: str, environ: Mapping[str, str], log: Log, *, warning: bool = False
) -> None:
    """Post a Kubernetes Event about the request's `event_object`, if it has one.

    The Event has the same `job-name` label as the pod.
    """
    if not settings.event_object:
        return
    event = {"reason": reason, "note": truncate(note, MAX_NOTE_BYTES), "warning": warning}
    try:
        Sidecar.of(environ).call("POST", "/events", event, timeout=_TIMEOUT)
    except ApiError as error:
        log.warning("an event could not be posted", reason=str(error))
