"""The part of Cluster API that deletes Machines without a user: a MachineHealthCheck, and the owner that acts on it.

It reads only what the real one reads, which is the API server. `Cloud.remediate` compares its reason with the facts.
Source: `needsRemediation` and `nodeChecks` in machinehealthcheck_targets.go of Cluster API 1.14.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import NamedTuple

from tests.chaos.cloud import POOL_REF, Cause, ObjectRef
from tests.chaos.cloud_environment import CloudEnvironment

from captf_controllers.api import annotations as keys
from captf_controllers.api.kinds import MACHINE
from captf_runtime.objects import Object, annotations_of, creation_timestamp_of, is_deleting, parse_time

#: The defaults of the shipped templates.
NODE_TIMEOUT = timedelta(seconds=300)
STARTUP_TIMEOUT = timedelta(seconds=5400)


class Failure(NamedTuple):
    """Why a Machine fails its health check, and from when on it does so if nothing changes."""

    cause: Cause
    time: datetime


def next_failure(env: CloudEnvironment, ref: ObjectRef) -> Failure | None:
    """Return the failure of a Machine's health check that is due or pending, if the check evaluates that Machine."""
    check, machine = env.cloud.health_checks.get(ref), env.peek(MACHINE, ref.name)
    if check is None or machine is None or is_deleting(machine):
        return None
    if env.is_paused(machine) or keys.PAUSED in annotations_of(machine) or env.cloud.connection_down:
        return None
    if any(one["type"] == "OwnerRemediated" for one in machine.get("status", {}).get("conditions", ())):
        return None  # The check has failed, and the Machine waits for its pool.
    if keys.REMEDIATE_MACHINE in annotations_of(machine):
        return Failure("annotation", env.clock.now())
    if "nodeRef" not in machine.get("status", {}):
        return Failure("no Node", (creation_timestamp_of(machine) or env.clock.now()) + STARTUP_TIMEOUT)
    if ref.is_member and _is_retired(env, machine):
        return Failure("retired provider ID", env.clock.now())
    node = env.node_condition(ref)
    if check == "default" and node.get("reason") == "NodeReadyUnknown":
        return Failure("silent Node", parse_time(node["lastTransitionTime"]) + NODE_TIMEOUT)
    return None


def _is_retired(env: CloudEnvironment, machine: Object) -> bool:
    """Return whether `deleteRetiredNodes` deletes the Node of a pool member, which fails every health check."""
    pool = env.object_of(POOL_REF)
    return pool is not None and machine["spec"]["providerID"] not in pool["spec"].get("providerIDList", ())
