"""The fleet that the screens of the `captf` command show, in their tests and in the manual."""

from __future__ import annotations

from tests.support.environment import TEAM, Harness

from captf_controllers.api.kinds import TERRAFORM_PLAN
from captf_runtime.objects import EVENTS_V1, format_micro_time, name_of

CLUSTER, MACHINE = "TerraformCluster", "TerraformMachine"
PLAN = {"hash": "p2:" + "1" * 64, "create": 0, "update": 0, "replace": 1, "delete": 0}


def build_fleet(harness: Harness) -> None:
    """Build a fleet: ``prod`` fails once and has an approved change, ``edge`` awaits approval, ``staging`` grows."""

    def step(seconds: float, name: str = "prod", kind: str = CLUSTER) -> None:
        """Reconcile, start the new pods, store the events, and advance the clock."""
        harness.settle(kind, name)
        for job in harness.jobs(name):
            if not job.get("status"):
                harness.start_pod(job)
        now = format_micro_time(harness.clock.now())
        while harness.events.events:
            recorded = harness.events.events.pop(0)
            event = {key: recorded[key] for key in ("type", "reason", "note")} | {"eventTime": now}
            about = {"regarding": {"uid": recorded["uid"]}, "related": {"name": recorded["related"]}}
            harness.create(EVENTS_V1, {"metadata": {"generateName": "event-"}, **event, **about}, TEAM)
        harness.advance(seconds)

    def change(name: str, waits: float) -> None:
        harness.patch(CLUSTER, name, {"spec": {"variables": {"cidr": "10.1.0.0/16"}}})
        step(40, name)
        harness.finish_job(harness.running_job(name), "blocked", plan=PLAN, steps=("init", "plan"))
        step(waits, name)

    for name in ("dev", "edge", "staging"):
        harness.add(CLUSTER, name, cluster=name)
        harness.provision(CLUSTER, name)
    harness.add(CLUSTER, "prod")
    harness.advance(20)
    step(130)
    harness.finish_job(harness.running_job("prod"), "failed", tail="Error: VpcLimitExceeded")
    step(90)
    step(250)
    harness.finish_job(harness.running_job("prod"))
    step(60)
    change("prod", 200)
    [plan] = harness.client.list(TERRAFORM_PLAN, TEAM)
    change("edge", 60)
    harness.add(MACHINE, "prod-md-0")
    step(10, "prod-md-0", MACHINE)
    harness.client.patch(
        TERRAFORM_PLAN, name_of(plan), {"spec": {"approved": True, "approvedBy": "ops"}}, TEAM
    )
    step(110)
    harness.provision(MACHINE, "prod-md-0")
    step(95)
    for name in ("prod-md-1", "staging-md-0", "staging-md-1"):
        harness.add(MACHINE, name, cluster=name.partition("-")[0])
        step(35, name, MACHINE)
    harness.finish_job(
        harness.running_job("staging-md-0"), "failed", tail="Error: InsufficientInstanceCapacity"
    )
    step(18, "staging-md-0", MACHINE)
    for kind, name, count in ((CLUSTER, "prod", [12, 40]), (MACHINE, "staging-md-1", [2, 3])):
        harness.record_progress(harness.running_job(name), since="then", count=count)
        step(0, name, kind)
