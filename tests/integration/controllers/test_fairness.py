"""A burst of machines in one cluster delays neither another cluster, nor a deletion, nor the use of a free Job slot."""

from __future__ import annotations

from tests.support.environment import TEAM, Harness

from captf_controllers.api.kinds import TERRAFORM_MACHINE, WORKLOAD_KINDS
from captf_controllers.api.owner import Owner
from captf_controllers.controllers.setup import Caches, workload_controllers
from captf_runtime.cache import Cache
from captf_runtime.controller import Request
from captf_runtime.testing.running_manager import RunningManager
from captf_runtime.testing.waiting import eventually


def test_burst_delays_other_work_by_one_reconcile(harness: Harness) -> None:
    burst = [f"burst-{number}" for number in range(6)]
    for name in (*burst, "deleted", "has-slot"):
        harness.add("TerraformMachine", name, cluster="busy")
    harness.add("TerraformMachine", "first", cluster="quiet")
    harness.client.patch(TERRAFORM_MACHINE, "deleted", {"metadata": {"finalizers": ["example.com/x"]}}, TEAM)
    slots = harness.env.slots
    slots.reserve(Owner("TerraformMachine", TEAM, "running", "uid"), "job", "busy")
    assert slots.request(Owner("TerraformMachine", TEAM, "has-slot", "uid"), "apply", "busy", 0, 1)

    with RunningManager(harness.client) as manager:
        caches = Caches(manager.cache, Cache(harness.client))
        # The controller does not run, so the test sees the order of its queue.
        machines = workload_controllers(harness.env, caches, dict.fromkeys(WORKLOAD_KINDS, 1))[1]
        manager.start()
        manager.cache.wait_for_sync(120)
        for name in (*burst, "deleted", "has-slot", "first"):
            machines.enqueue(Request(TEAM, name))
        harness.client.delete(TERRAFORM_MACHINE, "deleted", TEAM, propagation_policy="Background")
        eventually(
            lambda: (one := manager.cache.header(TERRAFORM_MACHINE, "deleted", TEAM)) and one.is_deleting
        )
        machines.enqueue(Request(TEAM, "deleted"))
        slots.cancel(TEAM, "job")

        served = [item.key.name for _ in range(len(machines.queue)) if (item := machines.queue.get())]
    assert served == [burst[0], "first", "deleted", "has-slot", *burst[1:]]
