"""Determines whether an object has drifted from its configuration. All functions are pure."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import NamedTuple

from captf_controllers.jobs.history import History
from captf_controllers.jobs.outcomes import FinishedJob

_RESOURCES_SHOWN = 3


class Drift(NamedTuple):
    """Whether the infrastructure differs from its configuration, and the sentence that describes the evidence.

    `leaves_members_out` means that running members of a pool differ. That is no drift, because no apply changes them.
    """

    detected: bool
    finding: str
    leaves_members_out: bool = False


def find_drift(jobs: History, known: str | None, last_check: datetime | None) -> Drift | None:
    """Return the current drift, or None if none was known and no check has just finished.

    Drift lasts until a later check finds none, or a later apply succeeds.

    Args:
        known: the description of the drift that the previous reconcile recorded.
    """
    check = jobs.newest_success("drift")
    # A check without a result gives no information about drift, so the previous finding is kept.
    if check is not None and check.is_new and check.result is not None:
        found = check.result.drift
        if found is None or not found.detected:
            return _without_drift(check, "found no drift")
        known = (
            f"Job {check.name} found drift: {found.create} to create, {found.update} to update, "
            f"{found.replace} to replace, {found.delete} to delete"
        )
        if found.resources:
            total = found.create + found.update + found.replace + found.delete
            known += f" ({_first_resources(found.resources, total)})"
    if known is None:
        return None
    apply = jobs.newest_success("apply")
    if apply and last_check and apply.finished_at > last_check:
        return _without_drift(apply, "applied after the drift was found")
    return Drift(True, known)


def _without_drift(job: FinishedJob, outcome: str) -> Drift:
    finding = f"Job {job.name} {outcome}"
    if job.result is None or not job.result.omitted:
        return Drift(False, finding)
    kept = f"Running members keep their values until you replace them: {job.result.omitted}"
    return Drift(
        False, f"{finding}, apart from changes that CAPTF leaves out. {kept}", leaves_members_out=True
    )


def _first_resources(addresses: Sequence[str], total: int) -> str:
    """Name the first drifted resources. A Job reports only some addresses, so the rest is counted from `total`."""
    shown = addresses[:_RESOURCES_SHOWN]
    more = max(total, len(addresses)) - len(shown)
    return ", ".join(shown) + (f" and {more} more" if more else "")
