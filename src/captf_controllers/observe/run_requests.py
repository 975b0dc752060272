"""Decides which of a user's requests for a refresh, a drift check or a retry are still open. All functions are pure.

A user requests a run by setting an annotation to a new value. One value causes one run, because three records show
that a value has been handled:

- The Job has the value's digest in `captf.io/serves-requests`. This covers a crash before the object is patched.
- The object has the digests of recent values in `captf.io/handled-requests`. This covers a move or a restore, which
  drops the status and the Jobs, and a GitOps tool that reverts the annotation to an earlier value.
- `status.runRequests` has the latest request of each type. This covers a tool that replaces all annotations.

A request only makes a check due or ends a backoff. It never changes another input of the decision about the next Job.
`reconcile.report.request_status` reports the progress of each request.

The object keeps the digests of the last eight values.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from captf_controllers.api import annotations as keys
from captf_controllers.api import storage_keys
from captf_controllers.api.stored_json import try_decode
from captf_controllers.api.workspace import MAX_REQUEST_VALUE, Operation, RequestType, RunRequest
from captf_controllers.jobs.operations import BACKGROUND
from captf_controllers.jobs.views import JobView, fingerprint
from captf_controllers.json_paths import mapping_at
from captf_controllers.observe.evidence import Evidence
from captf_runtime.objects import Object, annotations_of

#: The annotation that requests each type of run.
ANNOTATIONS: Final[Mapping[RequestType, str]] = {
    "retry": keys.RETRY_REQUESTED_AT,
    "refresh": keys.REFRESH_REQUESTED_AT,
    "drift": keys.DRIFT_REQUESTED_AT,
}
#: The number of handled values that are remembered for each type.
_REMEMBERED: Final = 8


def current(evidence: Evidence) -> list[RunRequest]:
    """Return the latest request of each type, including a new one that the status does not list yet."""
    stored = {request.type: request for request in evidence.status.run_requests or ()}
    return [request for type_ in ANNOTATIONS if (request := _latest(evidence, type_, stored.get(type_)))]


def _latest(evidence: Evidence, type_: RequestType, stored: RunRequest | None) -> RunRequest | None:
    request, value = stored, _requested_value(evidence, type_)
    if value and (stored is None or stored.requested_at != value):
        new = RunRequest(type=type_, requested_at=value, phase="Pending")
        if _digest(new) not in _handled(evidence).get(type_, ()):
            request = new
    if request is None or not request.is_open:
        return request
    if job := serving_job(evidence, request):
        return replace(request, phase="Running", job=job.name, message=None)
    return request if value else None  # Removing the annotation withdraws an open request.


def _requested_value(evidence: Evidence, type_: RequestType) -> str:
    """Return the value of a request's annotation, or "". A value that is too long for the status is hashed."""
    value = evidence.annotation(ANNOTATIONS[type_]) or ""
    return value if len(value) <= MAX_REQUEST_VALUE else fingerprint(value)


def _digest(request: RunRequest) -> str:
    return fingerprint(request.type, request.requested_at)


def _handled(evidence: Evidence) -> dict[str, list[str]]:
    return try_decode(evidence.annotation(storage_keys.HANDLED_REQUESTS), dict[str, list[str]]) or {}


def refresh_is_awaited(obj: Object, value: str) -> bool:
    """Return whether another object will still run, or is running, a refresh for this value of the annotation."""
    for request in mapping_at(obj, "status").get("runRequests") or ():
        if (request.get("type"), request.get("requestedAt")) == ("refresh", value):
            return request.get("phase") in ("Pending", "Running")
    handled = try_decode(annotations_of(obj).get(storage_keys.HANDLED_REQUESTS), dict[str, list[str]]) or {}
    return _digest(RunRequest(type="refresh", requested_at=value, phase="Pending")) not in handled.get(
        "refresh", ()
    )


def serving_job(evidence: Evidence, request: RunRequest) -> JobView | None:
    """Return the Job that was created for a request, unless the controller stopped it in order to replace it."""
    digest, replaced = _digest(request), {job.name for job in evidence.jobs.finished if job.replaced}
    for view in evidence.jobs.views:
        if (
            digest in view.annotations.get(storage_keys.SERVES_REQUESTS, "").split(",")
            and view.name not in replaced
        ):
            return view
    return None


def failed_operations(evidence: Evidence) -> list[Operation]:
    """Return the operations that a retry applies to, the most recent failure first.

    A failed restore is excluded. It replaces the state, so only `captf.io/restore-state` starts it.
    """
    candidates: tuple[Operation, ...] = (
        ("destroy",) if evidence.deleting else ("apply", "plan", "refresh", "drift")
    )
    failed = {op: time for op in candidates if (time := evidence.jobs.failures(op).newest_finish)}
    return sorted(failed, key=failed.__getitem__, reverse=True)


def served_by(evidence: Evidence, op: str) -> list[RunRequest]:
    """Return the open requests that a new Job of this operation would serve."""
    return [
        request for request in current(evidence) if request.is_open and op in operations(evidence, request)
    ]


def operations(evidence: Evidence, request: RunRequest) -> list[Operation]:
    """Return the operations of which one Job serves the request."""
    return failed_operations(evidence) if request.type == "retry" else [request.type]


def requested_check(evidence: Evidence) -> Operation | None:
    """Return the refresh or drift check that an open request asks for, or None."""
    wanted = (op for request in current(evidence) if request.is_open for op in operations(evidence, request))
    return next((op for op in wanted if op in BACKGROUND), None)


def job_annotation(evidence: Evidence, op: str) -> str:
    """Return the value of `captf.io/serves-requests` for a new Job, or "" if no request is open for it."""
    return ",".join(map(_digest, served_by(evidence, op)))


def handled_annotation(evidence: Evidence, requests: Iterable[RunRequest]) -> str | None:
    """Return the new value of `captf.io/handled-requests`, or None if no request has been handled."""
    handled = _handled(evidence)
    for request in requests:
        digest, earlier = _digest(request), handled.get(request.type, [])
        # A GitOps tool keeps applying one value. It moves to the front each time, so it is never forgotten.
        applied = _digest(replace(request, requested_at=_requested_value(evidence, request.type)))
        digests = dict.fromkeys([*([applied] if applied in earlier else []), *earlier])
        if request.is_open:
            digests.pop(digest, None)
        elif digest not in digests:
            digests = {digest: None} | digests
        handled[request.type] = list(digests)[:_REMEMBERED]
    handled = {type_: digests for type_, digests in handled.items() if digests}
    return msgspec.json.encode(handled, order="deterministic").decode() if handled else None
