"""Detects a Job or pod that is a copy, such as one from a backup, of the one that the manager created."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from captf_controllers.runner.sidecar.client import Sidecar

#: The UID of the Job, from a label of the pod.
JOB_UID_VARIABLE = "CAPTF_JOB_UID"
#: Files of the per-run Secret: the UID of the Job that the manager created, and the name of the Secret.
JOB_UID_FILE = "job-uid"
SECRET_NAME_FILE = "secret-name"

_TIMEOUT = 120.0


def expected_job_uid(root: Path) -> str:
    """Return the UID of the Job that the manager created, or "" if the manager did not record it."""
    return _read(root / JOB_UID_FILE)


def secret_name(root: Path) -> str:
    """Return the name of the per-run Secret, or "" if the manager did not record it."""
    return _read(root / SECRET_NAME_FILE)


def is_copy(root: Path, environ: Mapping[str, str]) -> bool:
    """Return whether this pod does not belong to the Job that the manager created.

    A restored Job has a new UID, and so have the labels of its new pod. A restored pod keeps its labels, but the
    restored per-run Secret has lost its owner reference to the Job.

    Raises:
        ApiError: the per-run Secret cannot be read.
    """
    expected, actual = expected_job_uid(root), environ.get(JOB_UID_VARIABLE, "")
    if not expected or not actual:
        return False
    if actual != expected:
        return True
    return bool(secret_name(root) and Sidecar.of(environ).call("GET", "/origin", timeout=_TIMEOUT)["copy"])


def _read(file: Path) -> str:
    return file.read_text("utf-8") if file.exists() else ""
