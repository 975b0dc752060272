"""Changes a cluster and its machines concurrently while the manager is killed, and checks that no Jobs overlap."""

from __future__ import annotations

import os
import random
from collections import Counter
from collections.abc import Callable, Sequence

import pytest
from tests.system.history import History
from tests.system.tenant import Tenant, Workload, current_status

from captf_controllers.api.kinds import TERRAFORM_CLUSTER, TERRAFORM_MACHINE
from captf_controllers.localenv.status import condition, provisioned
from captf_runtime.client.errors import NotFound
from captf_runtime.objects import Object, name_of

pytestmark = pytest.mark.slow

KILLS = 6
MACHINES = int(os.environ.get("CAPTF_MACHINES", "3"))
FEWER_WORKERS = f"--terraformmachine-concurrency={MACHINES - 1}"


def change_concurrently(tenant: Tenant, history: History, disturb: Callable[[], None]) -> None:
    """Create and delete machines, and change the cluster's variables each time while their Jobs run.

    `disturb` is called repeatedly while the test waits.
    """

    def wait_reasons_after_disturbance() -> set[str]:
        disturb()
        return wait_reasons(tenant)

    cluster = tenant.ready_cluster(variables={"generation": 0})
    tenant.cloud.hold("create")
    machines = [tenant.machine(f"m{index}") for index in range(MACHINES)]
    cluster.set_variables(generation=1)
    # Otherwise the machines' Jobs might finish before the cluster starts its apply.
    tenant.wait(wait_reasons_after_disturbance, "the cluster and its machines wait for each other")
    tenant.cloud.release("create")
    wait_all(tenant, cluster, machines, history, disturb, deleted=False)
    history.catch_up()
    assert len(history.ran("TerraformCluster", "apply")) == 2
    for machine in machines:
        machine.delete()
    cluster.set_variables(generation=2)
    wait_all(tenant, cluster, machines, history, disturb, deleted=True)


def wait_all(
    tenant: Tenant,
    cluster: Workload,
    machines: Sequence[Workload],
    history: History,
    disturb: Callable[[], None],
    *,
    deleted: bool,
) -> None:
    """Wait until the cluster has applied its spec and the machines are created or deleted.

    Objects that wait for another Job are reconciled immediately, because more reconciles expose more races.
    """

    seen, idle_polls = -1, 0

    def settled() -> bool:
        nonlocal seen, idle_polls
        disturb()
        seen, idle_polls = history.count, idle_polls + 1 if history.count == seen else 0
        if idle_polls > 2 and idle_polls % 5:
            return False  # No Job or pod is changing, so a reconcile has nothing to race with.
        found = {name_of(obj): obj for obj in tenant.client.list(TERRAFORM_MACHINE, tenant.namespace)}
        left = [machine for machine in machines if not done(found.get(machine.name), deleted)]
        waiting = [cluster] if current_status(cluster.object, "InputsApplied") != "True" else []
        for workload in [*waiting, *left]:
            touch_if_waiting(workload)
        return not left and not waiting

    # If the manager is killed after creating a Job but before creating its Secret, recovery takes a minute.
    tenant.wait(settled, "the cluster and all machines are up to date", timeout=600, pause=1)


def done(machine: Object | None, deleted: bool) -> bool:
    if machine is None or deleted:
        return machine is None
    return provisioned(machine) and condition(machine, "Ready").get("status") == "True"


def touch_if_waiting(workload: Workload) -> None:
    try:
        if condition(workload.object, "ApplyJobSucceeded").get("reason", "").startswith("WaitingFor"):
            workload.touch()
    except NotFound:
        return  # The object was deleted.


def wait_reasons(tenant: Tenant) -> set[str]:
    """Return the wait reasons from both events and conditions. A killed manager loses the events that it had queued."""
    reasons = {str(event["reason"]) for event in tenant.events()}
    for kind in (TERRAFORM_CLUSTER, TERRAFORM_MACHINE):
        for obj in tenant.client.list(kind, tenant.namespace).items:
            reasons.add(str(condition(obj, "ApplyJobSucceeded").get("reason")))
    return reasons & {"WaitingForMachineOperations", "WaitingForClusterOperation"}


def check(history: History) -> None:
    assert history.violations() == []
    once = Counter(f"m{index}" for index in range(MACHINES))
    assert Counter(history.ran("TerraformMachine", "apply")) == once
    assert Counter(history.ran("TerraformMachine", "destroy")) == once
    assert len(history.ran("TerraformCluster", "apply")) == 3


@pytest.mark.long
@pytest.mark.parametrize("seed", [20260925])
def test_killed_manager_repeats_no_job_and_leaves_nothing_behind(tenant: Tenant, seed: int) -> None:
    """The manager gets SIGKILL repeatedly, after a random number of events."""
    rng = random.Random(seed)
    kill_points = sorted(rng.sample(range(4, 70), KILLS))

    def kill() -> None:
        if kill_points and history.count >= kill_points[0]:
            while kill_points and history.count >= kill_points[0]:
                kill_points.pop(0)
            tenant.local_env.kill_manager()
            tenant.local_env.start_manager(FEWER_WORKERS)

    with History(tenant.client, tenant.namespace) as history:
        change_concurrently(tenant, history, kill)
        history.catch_up()
    assert kill_points == [], "the manager must be killed at every point"
    check(history)
    for index in range(MACHINES):
        servers = [f"{tenant.namespace}.m{index}.{number}" for number in range(2)]
        for call in ("create", "destroy"):
            called = [name for name in tenant.cloud.calls(call) if name in servers]
            assert sorted(called) == servers, "each server must be created and destroyed once"
