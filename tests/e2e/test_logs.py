"""Checks the logs that the preceding scenarios produced."""

from __future__ import annotations

from tests.e2e.artifacts import Artifacts
from tests.e2e.cluster import Cluster
from tests.e2e.log_problems import problems_in_logs


def test_logs_contain_no_permission_error_or_traceback(management: Cluster, artifacts: Artifacts) -> None:
    assert problems_in_logs(artifacts) == []
