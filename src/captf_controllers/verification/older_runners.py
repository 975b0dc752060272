"""Supports a `--runner-image` of v0.4.0. All functions are pure.

That runner does not read a cluster's accepted access. It reports the providers of which it has `seen` any resource, but
only if it is asked to `observe`. It accepts a new key if one of its `peers` has seen a resource with that key.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime

from captf_controllers.ledger.stored_inputs import TestedAccess, VerifiedValues
from captf_controllers.verification.protocol import VerificationReport


def peers(others: Iterable[VerifiedValues], source: str, created: datetime) -> tuple[TestedAccess, ...]:
    """Return what other objects have seen, unless they changed their account after this object was `created`."""
    return tuple(
        TestedAccess(source, one.salt, one.credentials, one.seen, one.group)
        for one in others
        if one.seen and (one.group is None or one.group < created)
    )


def changed_account(before: VerifiedValues, report: VerificationReport) -> bool:
    """Return whether an apply ran with a new key although it missed resources, which needs a user's approval."""
    return report.blocked and report.providers is None and report.credentials != before.credentials


def seen_after(before: VerifiedValues, report: VerificationReport, role: str) -> tuple[str, ...]:
    """Return `VerifiedValues.seen` after a Job.

    A machine or pool may have been created with a wrong key, so it confirms only a key that replaced another one.
    """
    confirms = report.credentials != before.credentials or (report.seen and role == "cluster")
    return (report.seen or ()) if confirms else before.seen
