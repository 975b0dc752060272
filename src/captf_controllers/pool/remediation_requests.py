"""Clears a MachineHealthCheck's request to replace a member that has recovered, as a MachineSet does.

The check requests a replacement with `OwnerRemediated=False`, if its limit allows one, and never withdraws the request.
An outdated request would let the pool replace the member after its next failure, even if the limit forbids that.
"""

from __future__ import annotations

from typing import Final

from captf_controllers.api.conditions import FALSE, TRUE
from captf_controllers.api.kinds import MACHINE
from captf_controllers.jobs.views import time_of
from captf_controllers.json_paths import list_at
from captf_controllers.pool.machines import machine_condition
from captf_runtime.client.errors import NotFound
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import Object, is_deleting, name_of, namespace_of, resource_version_of

_REQUEST: Final = "OwnerRemediated"


def has_outdated_request(machine: Object) -> bool:
    """Return whether the Machine has passed its health check since the request to replace it.

    A failure that is newer than the request shows a recovery that no reconcile saw, for example during a Job. After
    the request is cleared, the check repeats it if its limit allows.
    """
    request = machine_condition(machine, _REQUEST)
    if request.get("status") != FALSE or is_deleting(machine):
        return False
    health = machine_condition(machine, "HealthCheckSucceeded")
    requested_at = time_of(request.get("lastTransitionTime"))
    changed_at = time_of(health.get("lastTransitionTime"))
    has_changed = requested_at is not None and changed_at is not None and changed_at > requested_at
    return health.get("status") == TRUE or has_changed


def clear_outdated_request(client: Verbs, machine: Object) -> Object:
    """Remove an outdated request from the Machine's status. Return the stored Machine.

    Raises:
        Conflict: the Machine was modified after it was read.
    """
    if not has_outdated_request(machine):
        return machine
    status: Object = {"conditions": _without_request(list_at(machine, "status", "conditions"))}
    if deprecated := list_at(machine, "status", "deprecated", "v1beta1", "conditions"):
        status["deprecated"] = {"v1beta1": {"conditions": _without_request(deprecated)}}
    patch = {"metadata": {"resourceVersion": resource_version_of(machine)}, "status": status}
    try:
        return client.patch(MACHINE, name_of(machine), patch, namespace_of(machine), subresource="status")
    except NotFound:
        return machine


def _without_request(conditions: list[Object]) -> list[Object]:
    return [condition for condition in conditions if condition.get("type") != _REQUEST]
