"""Saves a Job's reports as its runner does, and compares command output with the samples in the manual."""

from __future__ import annotations

import os
import re

from tests.support.environment import Harness, secret
from tests.support.job_requests import request_of
from tests.support.paths import REPOSITORY

from captf_controllers.state.protection import discard
from captf_runtime.objects import SECRET, Object, namespace_of

_PAGE = REPOSITORY / "docs" / "troubleshooting.md"


def save_report(harness: Harness, job: Object, report: str, data: dict[str, str]) -> None:
    """Write the Secret of a report with the name and the metadata that the Job's pod is configured with."""
    request = request_of(job)
    saved = secret(request.reports[report], {"job": request.job_name, **data})
    saved["metadata"] |= request.report_metadata
    discard(harness.client, namespace_of(job), request.reports[report])
    harness.create(SECRET, saved, namespace_of(job))


def assert_documented(command: str, output: str) -> None:
    """Assert that the manual shows this output for `captf COMMAND`. `UPDATE_GOLDEN=1` updates the page instead.

    A real API server uses the real time and random UIDs, so timestamps and the hash in a Job's name get fixed values.
    """
    page = _PAGE.read_text()
    output = re.sub(r"\d{4}-\d\d-\d\dT[\d:]{8}Z", "2026-01-01T00:09:50Z", output)
    output = re.sub(r"(?<=-apply-a1-)[0-9a-f]{6}", "37fd4f", output)
    (sample,) = re.finditer(rf"^\$ captf {re.escape(command)}\n((?:.*\n)*?)```", page, re.MULTILINE)
    if os.environ.get("UPDATE_GOLDEN"):
        _PAGE.write_text(page[: sample.start(1)] + output + page[sample.end(1) :])
    else:
        assert sample[1] == output
