"""Machines with data disks and a health check in a `Fleet`, and their exemption from remediation."""

from __future__ import annotations

from tests.chaos import moves
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import ObjectRef
from tests.chaos.cluster_api import NODE_TIMEOUT
from tests.chaos.fleet import NODE_SECONDS, WITH_DATA, Fleet
from tests.support.environment import TEAM

from captf_controllers.api import annotations as keys
from captf_controllers.api.kinds import MACHINE
from captf_controllers.api.labels import CONTROL_PLANE
from captf_runtime.objects import annotations_of

#: An outage that outlasts the health check, and a pool's second check.
OUTAGE_SECONDS = NODE_SECONDS + NODE_TIMEOUT.seconds + 300


def with_checked_machines(env: CheckedEnvironment, size: int) -> Fleet:
    fleet = Fleet(env, WITH_DATA, size)
    env.cloud.health_checks |= dict.fromkeys(fleet.machines, "default")
    return fleet


def is_kept(fleet: Fleet, ref: ObjectRef) -> bool:
    return ref in (*fleet.machines, *fleet.members)


def is_exempt(fleet: Fleet, ref: ObjectRef) -> bool:
    return keys.SKIP_REMEDIATION in annotations_of(fleet.env.peek(MACHINE, ref.name))


def move_without_node_ref(fleet: Fleet, ref: ObjectRef, *, is_control_plane: bool) -> None:
    """Move to a management cluster that cannot reach the workload cluster, and so cannot rebuild the status."""
    env = fleet.env
    if is_control_plane:
        env.client.patch(MACHINE, ref.name, {"metadata": {"labels": {CONTROL_PLANE: ""}}}, TEAM)
        fleet.run(1)
    assert moves.move_cluster(env, ref)
    env.cloud.nodes.remove(ref)
    lost = {"status": {"nodeRef": None, "conditions": None}}
    env.client.patch(MACHINE, ref.name, lost, TEAM, subresource="status")
