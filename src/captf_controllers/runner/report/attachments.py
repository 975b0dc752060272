"""Saves the reports that are too large for the termination message: a plan's diff, logs, a large result.

Each report is one Secret per object, which the next report of the same type replaces. The object owns the Secret, so a
report outlives the pod and the Job, and is garbage collected with the object.
"""

from __future__ import annotations

import base64
import os
import zlib
from collections.abc import Callable, Mapping
from http import HTTPStatus
from pathlib import Path
from typing import Literal

from captf_controllers.runner.log import Log
from captf_controllers.runner.protocol.request import Request
from captf_controllers.runner.service_account import ApiError
from captf_controllers.runner.sidecar.client import Sidecar
from captf_controllers.text import encoded

#: The key of the encoded result in its report.
RESULT_KEY = "result.json"

#: The most bytes of a debug log that are saved, before and after compression.
MAX_DEBUG_BYTES = 4 << 20
_MAX_COMPRESSED_BYTES = 256 << 10

# The timeout is short, because the pod may be in its grace period.
_TIMEOUT = 15.0


def save_debug_log(
    settings: Request, path: Path, redact: Callable[[str], str], environ: Mapping[str, str], log: Log
) -> None:
    """Save the end of Terraform's debug log, if it wrote one. Redaction cannot recognise every secret in it."""
    try:
        with path.open("rb") as file:
            skipped = file.seek(max(file.seek(0, os.SEEK_END) - MAX_DEBUG_BYTES, 0))
            data = file.read(MAX_DEBUG_BYTES)
    except OSError:
        return
    data = encoded(redact(data.decode(errors="replace")))
    while len(packed := zlib.compress(data)) > _MAX_COMPRESSED_BYTES or len(data) > MAX_DEBUG_BYTES:
        data, skipped = data[len(data) // 4 :], 1
    save_report(
        settings, "debug", {"log.zlib": packed, **({"truncated": "true"} if skipped else {})}, environ, log
    )


def read_plan_report(settings: Request, environ: Mapping[str, str], log: Log) -> dict[str, str]:
    """Return the data of the report of the object's previous plan. It is empty if no such report can be read."""
    if "plan" not in settings.reports:
        return {}
    try:
        data = Sidecar.of(environ).call("GET", "/reports/plan", timeout=_TIMEOUT)
    except ApiError as error:
        if error.status != HTTPStatus.NOT_FOUND:
            log.warning("the previous plan could not be read", reason=str(error))
        return {}
    return {key: base64.b64decode(value).decode(errors="replace") for key, value in data.items()}


def save_report(
    settings: Request,
    report: Literal["plan", "log", "debug", "result"],
    data: Mapping[str, str | bytes],
    environ: Mapping[str, str],
    log: Log,
) -> bool:
    """Create or replace the Secret of a report. It holds `data`, and the Job's name under the key `job`.

    The caller must have redacted `data`. Return whether the report was saved. A failure is logged, and nothing is
    saved if the Job does not ask for this report.
    """
    if report not in settings.reports:
        return False
    body = {
        key: base64.b64encode(encoded(text) if isinstance(text, str) else text).decode()
        for key, text in data.items()
    }
    try:
        Sidecar.of(environ).call("PUT", f"/reports/{report}", body, timeout=_TIMEOUT)
    except ApiError as error:
        log.warning(f"the {report} of this run could not be saved", reason=str(error))
        return False
    return True
