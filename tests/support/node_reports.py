"""Reports the Node of a Machine in its status, as Cluster API does."""

from __future__ import annotations

from tests.support.environment import TEAM, Harness

from captf_controllers.api.kinds import OWNER_KINDS
from captf_runtime.objects import Object, format_time, owner_references

KIND = "TerraformMachine"
NODE = {"nodeRef": {"name": "node-1"}}
TERMINATED = {"state": "terminated", "healthy": False}


def condition(type_: str, status: str, reason: str) -> Object:
    time = "2026-01-01T00:00:00Z"
    return {"type": type_, "status": status, "reason": reason, "message": "", "lastTransitionTime": time}


def set_owner_status(harness: Harness, kind: str, name: str, status: Object) -> None:
    (owner,) = owner_references(harness.get(kind, name))
    harness.client.patch(OWNER_KINDS[kind], owner.name, {"status": status}, TEAM, subresource="status")


def report_node(harness: Harness, status: str, reason: str, name: str = "m") -> None:
    now = {"lastTransitionTime": format_time(harness.clock.now())}
    set_owner_status(
        harness, KIND, name, NODE | {"conditions": [condition("NodeReady", status, reason) | now]}
    )
