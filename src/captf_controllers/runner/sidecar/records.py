"""The sidecar's requests apart from the state: the progress annotations, reports, events and the origin of the pod."""

from __future__ import annotations

import base64
import json
import re
import socket
import time
from collections.abc import Mapping
from datetime import UTC, datetime
from http import HTTPStatus
from pathlib import Path
from typing import Any

from captf_controllers.json_paths import json_object, list_at, strings_at, text_at
from captf_controllers.runner import keys, origin
from captf_controllers.runner.protocol.request import Request
from captf_controllers.runner.report import events
from captf_controllers.runner.service_account import ApiError
from captf_controllers.runner.sidecar.api_client import ServiceAccount, path_of
from captf_controllers.runner.sidecar.client import MAX_FORGOTTEN_BYTES
from captf_controllers.text import truncate

REPORTS = ("plan", "log", "debug", "result")
MAX_EVENTS = 1000

# The timeout is short, because a state write may be waiting behind the request.
_TIMEOUT = 5.0
_ORIGIN_TIMEOUT = 30.0
_CONFLICT_ATTEMPTS = 5
_MAX_INSTANCE_BYTES = 128
_MAX_NAME_LENGTH = 200
_REASON = re.compile(r"[A-Za-z]{1,64}")


class Records:
    """Reads and writes the records of one Job. Every method raises `ApiError`. Each `body` is untrusted JSON."""

    def __init__(self, account: ServiceAccount, settings: Request, environ: Mapping[str, str]) -> None:
        self._account, self._settings, self._environ = account, settings, environ
        #: The Secret with the progress annotation, as last seen. It saves a read before each write.
        self._record: dict[str, Any] = {}
        self._events = 0

    def is_copy(self) -> bool:
        """Return whether the per-run Secret has lost its owner reference to the Job, as it does in a restore."""
        config = Path(self._settings.config)
        secret = self._secret("GET", origin.secret_name(config), timeout=_ORIGIN_TIMEOUT)
        owners = list_at(secret, "metadata", "ownerReferences")
        return all(text_at(owner, "uid") != origin.expected_job_uid(config) for owner in owners)

    def read_progress(self) -> dict[str, Any]:
        """Return the progress annotation as `document`, and the `version` that `write_progress` needs."""
        name, annotation = self._progress_target()
        self._record = self._secret("GET", name)
        document = json_object(text_at(self._record, "metadata", "annotations", annotation))
        return {"document": document or {}, "version": text_at(self._record, "metadata", "resourceVersion")}

    def write_progress(self, body: bytes) -> dict[str, Any]:
        """Replace the progress annotation with `document`, and return the new `version`.

        Status 409 means that the Secret no longer has the request's `version`.
        """
        (name, annotation), request, job = self._progress_target(), _object(body), self._settings.job_name
        secret, self._record = self._record or self._secret("GET", name), {}
        metadata = secret["metadata"]
        if metadata["resourceVersion"] != request.get("version"):
            raise ApiError(f"Secret {name} was modified", HTTPStatus.CONFLICT)
        annotations = metadata.setdefault("annotations", {})
        if (
            self._settings.op == "apply"
            and text_at(json_object(annotations.get(annotation, "")), "job") != job
        ):
            raise _invalid(f"the progress annotation of Secret {name} does not belong to Job {job}")
        if not isinstance(document := request.get("document"), dict):
            raise _invalid("document must be a JSON object")
        annotations[annotation] = json.dumps({**document, "job": job})
        metadata.pop("managedFields", None)
        self._record = self._secret("PUT", name, secret)
        return {"version": text_at(self._record, "metadata", "resourceVersion")}

    def add_forgotten(self, body: bytes, attempts: int = _CONFLICT_ATTEMPTS) -> None:
        """Add the request's `addresses` to those that have no note yet. See `report.forgotten`."""
        name, self._record = self._settings.progress_record, {}
        secret = self._secret("GET", name)
        secret["metadata"].pop("managedFields", None)
        annotations = secret["metadata"].setdefault("annotations", {})
        lists = json_object(annotations.get(keys.FORGOTTEN, "")), _object(body)
        addresses = {address for one in lists for address in strings_at(one, "addresses")}
        annotations[keys.FORGOTTEN] = json.dumps({"addresses": sorted(addresses)})
        if len(annotations[keys.FORGOTTEN]) > 2 * MAX_FORGOTTEN_BYTES:
            raise _invalid(f"Secret {name} lists too many forgotten resources that have no note yet")
        try:
            self._secret("PUT", name, secret)
        except ApiError as error:
            if error.status != HTTPStatus.CONFLICT or attempts == 1:
                raise
            self.add_forgotten(body, attempts - 1)

    def read_report(self, report: str) -> dict[str, Any]:
        """Return the data of a report's Secret, in base64."""
        return self._secret("GET", self._settings.reports.get(report, "")).get("data") or {}

    def write_report(self, report: str, body: bytes) -> None:
        """Create or replace the Secret of a report. `body` is its data, in base64."""
        if not (name := self._settings.reports.get(report, "")):
            raise _invalid(f"this Job saves no {report} report")
        secret = {
            "metadata": {**self._settings.report_metadata, "name": name},
            "data": {
                **_object(body),
                "job": base64.b64encode(self._settings.job_name.encode()).decode(),
            },
        }
        try:
            self._secret("POST", name, secret)
        except ApiError as error:
            if error.status != HTTPStatus.CONFLICT:
                raise
            self._secret("PUT", name, secret)

    def post_event(self, body: bytes) -> None:
        """Post an Event about the Job's object, with the `reason`, `note` and `warning` of the request."""
        request, settings = _object(body), self._settings
        if not (about := settings.event_object):
            raise _invalid("this Job posts no events")
        if not _REASON.fullmatch(reason := text_at(request, "reason")):
            raise _invalid("the reason of an event must be 1 to 64 letters")
        if self._events >= MAX_EVENTS:
            raise _invalid(f"a Job can post at most {MAX_EVENTS} events")
        self._events += 1
        now, namespace, job = time.time_ns(), about["namespace"], settings.job_name
        pod = self._environ.get("HOSTNAME") or socket.gethostname()
        event: dict[str, object] = {
            "apiVersion": "events.k8s.io/v1",
            "kind": "Event",
            "metadata": {
                "name": f"{about['name'][:_MAX_NAME_LENGTH].rstrip('-.')}.{now:x}",
                "namespace": namespace,
                "labels": {"job-name": job},
            },
            "eventTime": datetime.fromtimestamp(now / 1e9, UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ"),
            "type": "Warning" if request.get("warning") else "Normal",
            "reason": reason,
            "action": settings.op,
            "note": truncate(text_at(request, "note"), events.MAX_NOTE_BYTES),
            "reportingController": events.CONTROLLER,
            "reportingInstance": truncate(pod, _MAX_INSTANCE_BYTES),
            "regarding": about,
        }
        if job:
            event["related"] = {"apiVersion": "batch/v1", "kind": "Job", "namespace": namespace, "name": job}
        path = path_of("/apis/events.k8s.io/v1", namespace, "events")
        self._account.request("POST", path, event, about="the event", timeout=_TIMEOUT)

    def _progress_target(self) -> tuple[str, str]:
        """Return the name of the Secret and of the annotation that this Job's operation may write."""
        if self._settings.op == "destroy":
            return self._settings.progress_record, keys.DESTROY_PROGRESS
        return self._settings.progress_record if self._settings.op == "apply" else "", keys.APPLY_PROGRESS

    def _secret(
        self, method: str, name: str, body: object = None, timeout: float = _TIMEOUT
    ) -> dict[str, Any]:
        if not name:  # The path would name all Secrets of the namespace.
            raise _invalid("this Job has no such record")
        path = path_of("/api/v1", self._settings.namespace, "secrets", *([] if method == "POST" else [name]))
        return self._account.request(method, path, body, about=f"Secret {name}", timeout=timeout)


def _invalid(text: str) -> ApiError:
    return ApiError(text, HTTPStatus.FORBIDDEN)


def _object(body: bytes) -> dict[str, Any]:
    if (found := json_object(body)) is None:
        raise ApiError("the request is not a JSON object", HTTPStatus.BAD_REQUEST)
    return found
