"""Decides which Machines no MachineHealthCheck may replace. All functions are pure.

Cluster API's checks ignore a Machine with the annotation `skip-remediation`. They do not count it for `triggerIf`, do
not update its condition `HealthCheckSucceeded`, and do not act on its `remediate-machine`. They also ignore the
annotation's value, so CAPTF stores its cause there, and never changes an annotation with another value.
"""

from __future__ import annotations

from datetime import timedelta
from typing import Final

from captf_controllers.api import annotations as keys
from captf_controllers.api.labels import CONTROL_PLANE
from captf_controllers.capi.node_health import has_failed_check, is_node_ready, node_name
from captf_controllers.migrations.missing_resources import has_moved
from captf_runtime.objects import Object, annotations_of, is_deleting, labels_of

#: The Machine has data disks, and its Node has joined.
HAS_DATA: Final = "captf.io/data-disks"
#: The instance has had a Node, but a move or an adoption has left no `nodeRef`. That is no failed first boot.
LOST_NODE_REF: Final = "captf.io/lost-node-ref"
#: An earlier release has recorded that the VM of a pool's member has moved. See `migrations.missing_resources`.
HAS_MOVED: Final = "captf.io/moved"
#: An exempt Machine needs a person once its Node has been down for this long. A reboot usually takes less.
EXEMPT_OUTAGE: Final = timedelta(minutes=5)


def is_exempt(machine: Object) -> bool:
    """Return whether Cluster API's checks ignore the Machine, because of CAPTF's annotation or a user's."""
    return keys.SKIP_REMEDIATION in annotations_of(machine)


def is_exempt_for_data(machine: Object) -> bool:
    """Return whether CAPTF has exempted the Machine because of its data disks."""
    return annotations_of(machine).get(keys.SKIP_REMEDIATION) == HAS_DATA


def is_protected(machine: Object, *, has_disks: bool) -> bool:
    """Return whether CAPTF must not have the Machine replaced. This does not wait for its own annotation."""
    if is_deleting(machine):
        return False
    return is_exempt(machine) or _keeps_data(machine, has_disks) or _keeps_moved_instance(machine)


def exemption_changes(machine: Object, *, has_disks: bool, is_adopted: bool = False) -> dict[str, str | None]:
    """Return the annotation changes that start or end the Machine's exemption.

    Args:
        has_disks: whether the stored inputs show that the instance has a data disk.
        is_adopted: whether the instance had an earlier Machine. Cluster API deleted the Node with it, and a running
            kubelet does not register again.
    """
    if is_deleting(machine):
        return {}
    present = annotations_of(machine)
    changes: dict[str, str | None] = {}
    needs_record = CONTROL_PLANE in labels_of(machine) if node_name(machine) else is_adopted
    if needs_record and keys.HAD_NODE not in present:
        changes[keys.HAD_NODE] = keys.TRUE
        machine = machine | {"metadata": machine["metadata"] | {"annotations": {**present, **changes}}}
    current = present.get(keys.SKIP_REMEDIATION)
    wanted = _wanted_exemption(machine, has_disks)
    if current in (None, HAS_DATA, HAS_MOVED, LOST_NODE_REF) and wanted != current:
        changes[keys.SKIP_REMEDIATION] = wanted
    return changes


def _wanted_exemption(machine: Object, has_disks: bool) -> str | None:
    if _keeps_data(machine, has_disks) and not _awaits_check(machine):
        return HAS_DATA
    if _keeps_moved_instance(machine) and not _awaits_check(machine):
        return HAS_MOVED
    has_lost_node_ref = keys.HAD_NODE in annotations_of(machine) and not node_name(machine)
    return LOST_NODE_REF if has_lost_node_ref and not _has_users_request(machine) else None


def _keeps_data(machine: Object, has_disks: bool) -> bool:
    present = annotations_of(machine)
    if present.get(keys.KEEP_DATA) == "false" or _has_users_request(machine):
        return False
    # A move drops the `nodeRef`, and the stored inputs may be lost or may not list the member.
    if is_exempt_for_data(machine):
        return True
    return has_disks and (bool(node_name(machine)) or keys.HAD_NODE in present)


def _keeps_moved_instance(machine: Object) -> bool:
    return has_moved(machine) and not _has_users_request(machine)


def _has_users_request(machine: Object) -> bool:
    present = annotations_of(machine)
    return keys.REMEDIATE_MACHINE in present and keys.REMEDIATION_REQUESTED not in present


def _awaits_check(machine: Object) -> bool:
    """Return whether a check that has failed must pass first.

    An exemption would freeze the failure, which keeps the Machine from being Ready. It would also lower the count of
    unhealthy Machines, so that a limit could allow the replacement of the others. If the check has failed just before
    the exemption, that ends only once the Node is Ready and the check can pass.
    """
    return has_failed_check(machine) and (not is_exempt(machine) or is_node_ready(machine))
