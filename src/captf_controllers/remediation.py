"""Asks a MachineHealthCheck to replace a Machine whose instance is terminated or unhealthy, or to leave it alone."""

from __future__ import annotations

from captf_controllers.api import annotations as keys
from captf_controllers.api import reasons
from captf_controllers.api.kinds import MACHINE
from captf_controllers.metrics import Metrics
from captf_controllers.observe.config import Remediation
from captf_controllers.observe.exemptions import exemption_changes, is_protected
from captf_controllers.status.events import Events
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import (
    Object,
    annotations_of,
    is_deleting,
    name_of,
    namespace_of,
    resource_version_of,
)

UNHEALTHY_REASONS = frozenset(
    {reasons.INSTANCE_UNHEALTHY, reasons.INSTANCE_DEGRADED, reasons.INSTANCE_STOPPED}
)
#: With these reasons, the instance may still exist.
_NOT_TERMINATED = UNHEALTHY_REASONS | {reasons.INSTANCE_PENDING, reasons.HEALTH_UNKNOWN}
_TERMINATED = "the instance is terminated"


def annotate_machine(
    client: Verbs, machine: Object, changes: dict[str, str | None], events: Events, metrics: Metrics
) -> None:
    """Write the result of `remediation_annotations` to the Machine, and report it.

    Raises:
        Conflict: the Machine was modified after it was read.
    """
    if not changes:
        return
    name = name_of(machine)
    _patch_annotations(client, machine, changes)
    if why := changes[keys.REMEDIATION_REQUESTED]:
        metrics.remediation("requested")
        note = f"Requested remediation of Machine {name}: {why}"
        events.emit("Warning", reasons.EVENT_REMEDIATION_REQUESTED, note)
    else:
        metrics.remediation("withdrawn")
        note = f"Withdrew the remediation request for Machine {name}: its cause has ended"
        events.emit("Normal", reasons.EVENT_REMEDIATION_WITHDRAWN, note)


def update_exemption(client: Verbs, machine: Object, *, has_disks: bool, is_adopted: bool = False) -> Object:
    """Start or end the Machine's exemption from health checks. Return the stored Machine.

    Raises:
        Conflict: the Machine was modified after it was read.
    """
    changes = exemption_changes(machine, has_disks=has_disks, is_adopted=is_adopted)
    return _patch_annotations(client, machine, changes) if changes else machine


def _patch_annotations(client: Verbs, machine: Object, changes: dict[str, str | None]) -> Object:
    """Write annotations to the Machine, and return the stored one. Raise `Conflict` if it was modified."""
    patch = {"metadata": {"resourceVersion": resource_version_of(machine), "annotations": changes}}
    return client.patch(MACHINE, name_of(machine), patch, namespace_of(machine))


def remediation_annotations(
    machine: Object, policy: Remediation, health: str, samples: int, *, has_disks: bool = False
) -> dict[str, str | None]:
    """Return the annotation changes that request or withdraw remediation of the Machine. This function is pure.

    CAPTF only sets the annotation and never deletes the Machine. It does not change a request that it did not make.
    """
    present, request_key, why = annotations_of(machine), keys.REMEDIATE_MACHINE, keys.REMEDIATION_REQUESTED
    if is_protected(machine, has_disks=has_disks):
        return {request_key: None, why: None} if why in present else {}
    if not policy.annotate_machine:
        return {}
    # A MachineHealthCheck that waits, for example because too many Machines are unhealthy, acts on a request later.
    is_outdated = present.get(why) == _TERMINATED and health in _NOT_TERMINATED
    if (health == reasons.HEALTHY or is_outdated) and why in present and not is_deleting(machine):
        return {request_key: None, why: None}
    if request_key not in present and health == reasons.INSTANCE_TERMINATED:
        return {request_key: "", why: _TERMINATED}
    is_due = samples >= policy.unhealthy_threshold and not policy.only_terminated
    if request_key not in present and health in UNHEALTHY_REASONS and is_due:
        return {request_key: "", why: f"{health} for {samples} consecutive samples"}
    return {}
