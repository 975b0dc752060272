"""Decides when a Job gives up its pinned image, and when a later Job tries it again. All functions are pure.

The ledger lists the images that could not be pulled, and a Job skips them. A fallback is a tag, which may name other
code by now, so that list does not hold for ever:

- A destroy always tries the digest first.
- The Jobs of a live object try it again at growing intervals, and the list ends when a check has succeeded
  with it. Until then, the state may have the outputs of the tag, which are no reason to replace an instance.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Final

from captf_controllers.api.workspace import WorkspaceStatus
from captf_controllers.jobs.history import History
from captf_controllers.jobs.operations import BACKGROUND
from captf_controllers.jobs.pull_errors import reports_missing_image
from captf_controllers.jobs.views import SOURCE_CONTAINER, JobView, PodFacts

#: How long a Job may fail to pull its image before a fallback image is tried.
_PULL_TIMEOUT: Final = timedelta(minutes=2)
#: How long a live object keeps its fallback after the first, the second and each further attempt in `_RECENT`.
_RETRY_DELAYS: Final = (timedelta(minutes=10), timedelta(hours=1), timedelta(hours=6))
_RECENT: Final = timedelta(days=1)
#: Follows a module's report in a condition.
FALLBACK_NOTE: Final = (
    "The check ran the image's tag, which may name other code by now, so CAPTF requests no replacement. Make sure "
    "that the image in status.source.imageDigest can be pulled"
)


def needs_fallback(job: JobView, pods: Sequence[PodFacts], now: datetime, *, failed_before: bool) -> bool:
    """Return whether the registry has lacked the Job's module image for long enough, and another image can replace it.

    Any other error, such as a rate limit or a rejected signature, is no reason to run other code.

    Args:
        failed_before: whether the ledger lists the pinned digest as unpullable. A check then gives up
            at once, because a new machine waits only two minutes for the check that tests its credentials.
    """
    if not job.fallback_images:
        return False
    is_retry = failed_before and job.op in BACKGROUND
    if not is_retry and now - job.created < _PULL_TIMEOUT:
        return False
    failures = filter(None, (pod.pull_failure for pod in pods))
    return any(one.name == SOURCE_CONTAINER and reports_missing_image(one.message) for one in failures)


def is_retry_due(jobs: History, status: WorkspaceStatus, now: datetime) -> bool:
    """Return whether the next Job of a live object tries the images that could not be pulled."""
    if _operation_to_replace(jobs, status):
        return False
    attempts = [job.finished_at for job in jobs.finished if job.fell_back and now - job.finished_at < _RECENT]
    if not attempts:
        return True
    delay = _RETRY_DELAYS[min(len(attempts), len(_RETRY_DELAYS)) - 1]
    return now - max(attempts) >= delay


def has_fallback_ended(jobs: History, status: WorkspaceStatus, *, deleting: bool) -> bool:
    """Return whether the ledger must forget the images that could not be pulled."""
    if jobs.active is not None:
        return False
    if deleting:
        # A check may have failed to pull the pinned image before the deletion. The destroy still tries it first.
        return _operation_to_replace(jobs, status) not in ("destroy", "restore")
    check = jobs.newest(*BACKGROUND)
    if check is None or not check.is_new:
        return False
    ran_digest = bool(check.job.fallback_images)  # The tag is the last image that a check tries.
    return ran_digest and check.succeeded


def _operation_to_replace(jobs: History, status: WorkspaceStatus) -> str:
    """Return the operation of the last Job if it was stopped for a fallback, or else ""."""
    if jobs.finished:
        return jobs.finished[0].op if jobs.finished[0].fell_back else ""
    # A TTL may have deleted that Job. The status shows only that it did not run.
    if status.active_job is not None:
        return status.active_job.operation
    return status.last_run.operation if status.last_run and not status.last_run.steps else ""
