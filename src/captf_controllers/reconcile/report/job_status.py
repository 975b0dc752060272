"""Computes the status fields that describe the finished Jobs. All functions are pure."""

from __future__ import annotations

from msgspec.structs import replace

from captf_controllers.api.workspace import SourceStatus, WorkspaceStatus
from captf_controllers.jobs.history import History
from captf_controllers.jobs.operations import BACKGROUND
from captf_controllers.jobs.summaries import last_run


def status_after_jobs(
    status: WorkspaceStatus, jobs: History, failed_limit: int, digest: str
) -> dict[str, object]:
    """Return the new values of `lastRefresh`, `lastDriftCheck`, `lastRun` and `source` by field name.

    A Job that is already recorded does not replace `status.lastRun`, which may describe a later Job that was deleted.

    Args:
        digest: the pinned image digest, or "".
    """
    fields: dict[str, object] = {}
    checks = [job for job in jobs.finished if job.op in BACKGROUND and job.succeeded]
    if checks:
        fields["last_refresh"] = max(filter(None, (status.last_refresh, checks[0].finished_at)))
    if drift := next((job for job in checks if job.op == "drift"), None):
        fields["last_drift_check"] = max(filter(None, (status.last_drift_check, drift.finished_at)))
    source = replace(status.source or SourceStatus(), image_digest=digest or None)
    newest, known = jobs.finished[0] if jobs.finished else None, status.last_run
    if newest and (
        known is None or (newest.is_new and (known.job != newest.name or newest.result is not None))
    ):
        run = last_run(newest)
        retry = jobs.retry_at(newest.op, failed_limit)
        fields["last_run"] = run and replace(run, retry_time=retry and retry.replace(microsecond=0))
        version = newest.result.runtime_version if newest.result is not None else ""
        source = replace(
            source, image=newest.job.image or source.image, runtime_version=version or source.runtime_version
        )
    return fields | {"source": source if source != SourceStatus() else None}
