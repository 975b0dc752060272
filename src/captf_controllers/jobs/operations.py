"""Defines how the six operations differ: in their conditions, their Job names and the images that they run."""

from __future__ import annotations

from datetime import datetime
from typing import Final

from captf_controllers.api import conditions
from captf_controllers.api.workspace import Operation
from captf_runtime.objects import format_time

MUTATING: Final[frozenset[str]] = frozenset({"apply", "destroy", "restore"})
"""The operations that change infrastructure or state, and are therefore subject to the operation gate."""

BACKGROUND: Final[frozenset[str]] = frozenset({"refresh", "drift"})
"""The periodic operations. They may use only a share of the Job slots."""

FALLBACK_OPS: Final[frozenset[str]] = frozenset({"destroy", "refresh", "drift", "restore"})
"""The operations that run a recorded image, and fall back to another known image if it cannot be pulled."""


def condition_type(op: str) -> str:
    """Return the type of the condition that reports the outcome of an operation's Jobs and why the next one waits."""
    if op in BACKGROUND:
        return conditions.DRIFT_JOB_SUCCEEDED
    return conditions.RESTORE_JOB_SUCCEEDED if op == "restore" else conditions.APPLY_JOB_SUCCEEDED


def tick_for(
    op: Operation,
    *,
    last_refresh: datetime | None = None,
    last_drift_check: datetime | None = None,
    backup: str = "",
    remediation: bool = False,
) -> str:
    """Return the extra value to hash into a Job's name, so that periodic Jobs with equal inputs get new names.

    A refresh or drift check uses the time of the last successful one, so the value changes only after a success.
    """
    if op == "restore":
        return f"restore/{backup}"
    last = last_refresh if op == "refresh" else last_drift_check
    stamp = format_time(last) if last else ""
    if op in BACKGROUND:
        return stamp
    return f"remediate/{stamp}" if remediation and op in ("apply", "plan") else ""
