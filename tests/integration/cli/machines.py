"""Adds machines at each stage of their boot, and reads the findings of `captf why` about them."""

from __future__ import annotations

from typing import Any

from tests.support.command_line import CommandLine
from tests.support.environment import OUTPUTS, TEAM, Harness
from tests.support.node_reports import KIND, NODE, condition, set_owner_status

from captf_controllers.api.kinds import MACHINE
from captf_controllers.api.labels import CLUSTER_NAME, CONTROL_PLANE

BOOTING = {"phase": "Provisioned"}
DELETE = f"kubectl delete machine.cluster.x-k8s.io -n {TEAM} m1"


def findings(captf: CommandLine, target: str = "tfm/m1") -> dict[str, Any]:
    return {one["code"]: one for one in captf.run("why", target, "-o", "json").json["findings"]}


def add_machine(harness: Harness, name: str, *, control_plane: bool = False) -> None:
    """Create a machine and start its first apply."""
    harness.ensure_cluster()
    harness.add(KIND, name)
    labels = {CLUSTER_NAME: "prod", CONTROL_PLANE: "" if control_plane else None}
    harness.client.patch(MACHINE, name, {"metadata": {"labels": labels}}, TEAM)
    harness.settle(KIND, name)


def finish(harness: Harness, name: str, *, error: str = "", **outputs: object) -> None:
    job = harness.running_job(name)
    if error:
        harness.finish_job(job, "failed", tail=error, state=None)
    else:
        harness.finish_job(job, state=OUTPUTS[KIND] | {"provider_id": f"captf://{name}"} | outputs)
    harness.settle(KIND, name)


def add_joined(harness: Harness, name: str, *, control_plane: bool) -> None:
    add_machine(harness, name, control_plane=control_plane)
    finish(harness, name)
    set_owner_status(
        harness, KIND, name, NODE | {"conditions": [condition("NodeReady", "True", "NodeReady")]}
    )
