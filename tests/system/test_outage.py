"""Tests that the manager recovers from an API server outage without a restart and without losing work."""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from tests.system.tenant import TIMEOUT, Tenant

from captf_controllers.api.annotations import ALLOW_DELETION, PAUSED
from captf_controllers.api.kinds import TERRAFORM_CLUSTER
from captf_controllers.localenv import manifests
from captf_controllers.localenv.environment import MANAGER, LocalEnvironment
from captf_controllers.tour.scenario import Scenario
from captf_runtime.testing.faults import Match, reset
from captf_runtime.testing.waiting import eventually

pytestmark = pytest.mark.slow

#: Seconds without an API server; five minutes with CAPTF_OUTAGE_SECONDS=300.
OUTAGE = float(os.environ.get("CAPTF_OUTAGE_SECONDS", "5"))


@contextmanager
def outage(local_env: LocalEnvironment) -> Iterator[None]:
    """Close the manager's watches, and reset each of its requests without a response."""
    fault = local_env.server.faults.add(
        Match(user=f"system:serviceaccount:{manifests.SYSTEM_NAMESPACE}:{MANAGER}"), reset()
    )
    local_env.server.drop_watches()
    try:
        yield
        eventually(lambda: fault.hits, "the manager tries to reach the API server")
    finally:
        fault.remove()


@pytest.mark.timeout(900 + OUTAGE)
@pytest.mark.long
def test_manager_survives_an_outage_and_handles_the_changes_it_missed(tenant: Tenant) -> None:
    tenant.ready_cluster(image=manifests.CLUSTER_IMAGE)
    first = tenant.machine("m1", image=manifests.MACHINE_IMAGE)
    first.wait_ready()
    # The webhook cannot check a deletion during the outage, so the pause delays this one until then.
    first.annotate(PAUSED, "")
    first.wait_condition("Paused", "True/Paused")
    first.delete()
    with outage(tenant.local_env):
        first.annotate(PAUSED, None)
        second = tenant.machine("m2", image=manifests.MACHINE_IMAGE)
        threading.Event().wait(OUTAGE)
        assert not first.jobs("destroy"), "the manager must not start a Job during the outage"
    first.wait_deleted()
    second.wait_ready()
    tenant.clear()
    assert tenant.local_env.stop_manager() == 0


ELECTION = (
    "--leader-elect",
    "--leader-elect-lease-duration=4s",
    "--leader-elect-renew-deadline=3s",
    "--leader-elect-retry-period=1s",
)


class Deployment:
    """Runs a manager with a short Lease, and restarts it when it loses the Lease, as a Deployment would.

    On a busy machine, the leader can also lose its Lease outside of the outage.
    """

    def __init__(self, local_env: LocalEnvironment) -> None:
        self._local_env = local_env
        self._manager = local_env.start_manager(*ELECTION)

    def lost_lease(self) -> bool:
        """Return whether the manager exited because it lost its Lease. Any other exit fails the test."""
        status = self._manager.process.poll()
        if status is None:
            return False
        log = self._manager.log.read_text()
        assert status == 1, log
        assert "leader election lost" in log
        return True

    def ensure_running(self) -> None:
        """Start a manager unless one is running."""
        if self.lost_lease():
            self._manager = self._local_env.start_manager(*ELECTION)

    def is_leader(self) -> bool:
        """Return whether the running manager is the leader."""
        self.ensure_running()
        return "became the leader" in self._manager.log.read_text()

    def stop(self) -> int:
        """Stop the leader and return its exit status. If it has just lost its Lease, stop its successor instead."""
        while True:
            eventually(self.is_leader, "a manager is the leader", timeout=TIMEOUT)
            status = self._local_env.stop_manager()
            if status != 1:
                return status or 0


@pytest.mark.long
def test_leader_that_lost_its_lease_exits_and_its_successor_continues(local_env: LocalEnvironment) -> None:
    """A leader that cannot renew its Lease exits with status 1, and the Deployment starts a new manager."""
    scenario = Scenario(
        local_env.client,
        namespace="outage-leader",
        timeout=TIMEOUT,
        on_poll=lambda: deployment.ensure_running(),
    )
    # These writes need the webhooks, so they use a manager that cannot lose a Lease.
    local_env.start_manager()
    scenario.prepare()
    scenario.create_cluster()
    # The webhook cannot check the deletion during the outage.
    allowed = {"metadata": {"annotations": {ALLOW_DELETION: "true"}}}
    local_env.client.patch(TERRAFORM_CLUSTER, manifests.CLUSTER_NAME, allowed, scenario.namespace)
    local_env.stop_manager()
    deployment = Deployment(local_env)
    scenario.wait_ready(TERRAFORM_CLUSTER, manifests.CLUSTER_NAME)
    eventually(deployment.is_leader, "a manager is the leader", timeout=TIMEOUT)
    with outage(local_env):
        scenario.delete(TERRAFORM_CLUSTER, manifests.CLUSTER_NAME)
        eventually(deployment.lost_lease, "the leader exits", timeout=TIMEOUT)
    scenario.wait_deleted(TERRAFORM_CLUSTER, manifests.CLUSTER_NAME)
    assert scenario.wait_for_cleanup() == []
    assert deployment.stop() == 0
