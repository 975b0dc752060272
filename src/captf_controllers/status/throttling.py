"""Limits how often a running Job's progress is updated, because each status write notifies every watcher."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Final

from msgspec.structs import replace

from captf_controllers.api.workspace import ActiveJob

PERIOD: Final = timedelta(seconds=30)


def with_progress(job: ActiveJob, shown: ActiveJob | None, step: str, now: datetime) -> ActiveJob:
    """Return the `status.activeJob` value `job` with the progress text `step`, if an update is due.

    No update is due within `PERIOD` of the last update or of the Job's start.

    `shown` is the active Job in the stored status. Its progress is kept if no update is due.
    """
    if shown is not None and shown.name == job.name:
        job = replace(job, progress=shown.progress, progress_time=shown.progress_time)
    if not step or step == job.progress or now - (job.progress_time or job.start_time or now) < PERIOD:
        return job
    return replace(job, progress=step, progress_time=now.replace(microsecond=0))
