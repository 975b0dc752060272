"""A manager whose node has a wrong clock uses the time of the API server."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest
from tests.support.deletion_case import Case
from tests.support.environment import RUNNER_IMAGE, Harness

from captf_controllers.api.kinds import ALL_KINDS
from captf_controllers.manager.options import ManagerOptions
from captf_controllers.manager.wiring import build_manager
from captf_runtime.clock import SystemClock
from captf_runtime.objects import parse_time
from captf_runtime.testing.waiting import eventually

pytestmark = pytest.mark.real_apiserver


class FastClock(SystemClock):
    def now(self) -> datetime:
        return super().now() + timedelta(minutes=20)


def test_new_job_is_not_overdue_for_a_manager_whose_clock_is_ahead(
    harness: Harness, cluster_case: Case
) -> None:
    case = cluster_case
    case.add()
    options = ManagerOptions(
        kubeconfig=str(harness.server.kubeconfig()),
        runner_image=RUNNER_IMAGE,
        webhook_port=0,
        concurrency=dict.fromkeys((kind.kind.lower() for kind in ALL_KINDS), 1),
        health_addr="0",
        diagnostics_address="0",
    )
    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        exit_status = pool.submit(build_manager(options, clock=FastClock()).run, stop)
        try:
            job = eventually(lambda: case.status.get("activeJob"), timeout=120)
            # The next reconcile checks the Job, which has no pod yet.
            case.patch({"status": {"observedGeneration": None}}, subresource="status")
            eventually(lambda: case.status.get("observedGeneration"), timeout=120)
        finally:
            stop.set()
    assert exit_status.result() == 0
    assert not case.stopped
    assert parse_time(job["startTime"]) <= datetime.now(UTC)
