"""Decides whether the Node of a pool's member has outlived the loss of its instance. All functions are pure.

`captf.io/instance-missed` on the member's Machine has the time at which a Job missed the instance while the Node was
Ready. If the Node stays Ready for ten minutes, the instance runs where no Job finds it, and the value becomes `moved`.
Until a Job finds the instance or a user sets `allow-missing`, the Machine is exempt from remediation, and each Job that
misses a resource of the member stops. `ledger.missing` has the same rule for a TerraformMachine.

- Only a check or the pool's destroy starts the ten minutes. After a restore or an outage of the Node, the next check
  that misses the VM starts them again.
- A name that is not accepted starts them too, because the VM may have moved while another one has its ID. The first
  check that accepts the name ends them. If the VM is deleted before that check, and after the ten minutes, its
  destroy waits for `allow-missing`.
- With new credentials, they start only if the provider that misses the VM finds a resource of some member. A shared
  role or a record of another provider does not show that the credentials are right.
- A failed refresh starts them for a VM that it has missed, and for each resource that the state lists as missing. It
  ends them if it reads each resource of the member that may be the instance, under the stored name. That needs tested
  settings and credentials, at most 16 missed members and at most 16 unread ones.
- A Job's result names at most 16 members. If it misses more whose Node is Ready, every member with a Ready Node counts
  as missed until a later Job misses at most 16.
- Cluster API does not update a paused Machine, so its last `NodeReady` condition counts.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime

from captf_controllers.api import annotations as keys
from captf_controllers.capi.node_health import node_became_ready, owner_condition
from captf_controllers.jobs.verification_report import VerificationReport
from captf_controllers.jobs.views import time_of
from captf_controllers.ledger.missing import OUTLIVED_AFTER
from captf_controllers.observe.exemptions import MOVED, has_moved
from captf_controllers.runner.plan.missing import ALL_RESOURCES, resource_id
from captf_runtime.objects import Object, annotations_of, format_time, uid_of


def is_member_missed(member: str, reports: Iterable[VerificationReport]) -> bool | None:
    """Return whether a Job has missed the member's instance, or None if no result shows that.

    Args:
        reports: the results of some Jobs, newest first. The first one that has looked for the instance decides.
    """
    for report in reports:
        entries = {resource_id(member), ALL_RESOURCES}
        if not entries.isdisjoint(report.missed_members):
            return True
        if entries.isdisjoint(report.unknown_members):
            return False
    return None


def allows_missing(member: Object) -> bool:
    """Return whether a user has confirmed on a TerraformMachinePoolMachine that its instance is deleted."""
    return annotations_of(member).get(keys.DESTROY_INFRASTRUCTURE) == uid_of(member) + keys.ALLOW_MISSING


def outlived_at(machine: Object, observed_since: datetime | None) -> datetime | None:
    """Return when a Ready Node outlives the missed instance, or None if no wait has started.

    Args:
        observed_since: the end of the last pause or outage. The Node's earlier condition may be outdated.
    """
    since = _missed_since(machine)
    return since and max(since, observed_since or since) + OUTLIVED_AFTER


def miss_record(
    machine: Object,
    *,
    is_missed: bool | None,
    observed_since: datetime | None,
    now: datetime,
    has_moved_before: bool = False,
) -> str | None:
    """Return the value that the Machine's annotation must have, or None if it must have none.

    Args:
        machine: the member's Machine, or an empty object if it has none.
        is_missed: the result of a Job that has just finished, or None if there is none.
        has_moved_before: whether the pool's ledger lists the member as moved.
    """
    if is_missed is False:
        return None
    if has_moved_before or has_moved(machine):
        return MOVED
    if keys.PAUSED in annotations_of(machine):
        return None  # Cluster API does not update its conditions.
    since = _missed_since(machine)
    became_ready = node_became_ready(machine)
    if since is None or (became_ready and became_ready > since):
        return format_time(now) if is_missed and became_ready else None
    # The Node may have gone down between the end of the wait and this reconcile.
    changed = time_of(owner_condition(machine, "NodeReady").get("lastTransitionTime"))
    ready_until = now if became_ready else changed
    deadline = outlived_at(machine, observed_since)
    if ready_until and deadline and ready_until >= deadline:
        return MOVED
    return format_time(since) if became_ready else None


def _missed_since(machine: Object) -> datetime | None:
    return time_of(annotations_of(machine).get(keys.INSTANCE_MISSED))
