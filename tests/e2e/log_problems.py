"""Searches the collected logs for missing permissions and unhandled exceptions."""

from __future__ import annotations

import re

from tests.e2e.artifacts import Artifacts

#: A missing RBAC permission or an unhandled exception.
TROUBLE = re.compile(r"\bForbidden\b|\bis forbidden\b|Traceback|\"stack\":")


def problems_in_logs(artifacts: Artifacts) -> list[str]:
    """Return the lines of the collected logs that show a missing permission or an unhandled exception."""
    logs = sorted(
        log for log in artifacts.logs.rglob("*.log") if log.name.partition(".")[0] not in artifacts.earlier
    )
    assert logs
    return [
        f"{log.relative_to(artifacts.logs)}: {line}"
        for log in logs
        for line in log.read_text(errors="replace").splitlines()
        if TROUBLE.search(line)
    ]
