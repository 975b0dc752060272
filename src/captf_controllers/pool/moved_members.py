"""Records on a member's Machine that its Node has outlived the loss of its instance. All functions are pure.

`captf.io/instance-missed` has the time at which a check missed the instance while the Node was Ready. If the Node stays
Ready for ten minutes, the instance runs where no Job finds it, and the value becomes `moved`. That exempts the Machine
from remediation until a check finds the instance. `ledger.missing` has the same rule for a TerraformMachine.
"""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime

from captf_controllers.api import annotations as keys
from captf_controllers.capi.node_health import node_became_ready, owner_condition
from captf_controllers.ledger.missing import OUTLIVED_AFTER
from captf_controllers.observe.exemptions import MOVED, has_moved
from captf_runtime.objects import Object, annotations_of, format_time, parse_time


def outlived_at(machine: Object, observed_since: datetime | None) -> datetime | None:
    """Return when a Ready Node outlives the missed instance, or None if no wait has started.

    Args:
        observed_since: the end of the last pause or outage. The Node's earlier condition may be outdated.
    """
    since = _missed_since(machine)
    return since and max(since, observed_since or since) + OUTLIVED_AFTER


def miss_record(
    machine: Object, *, is_missed: bool | None, observed_since: datetime | None, now: datetime
) -> str | None:
    """Return the value that the Machine's annotation must have, or None if it must have none.

    Args:
        is_missed: the result of a check that has just finished, or None if there is none.
    """
    if is_missed is False:
        return None
    if has_moved(machine):
        return MOVED
    if keys.PAUSED in annotations_of(machine):
        return None  # Cluster API does not update its conditions.
    since = _missed_since(machine)
    became_ready = node_became_ready(machine)
    if since is None or (became_ready and became_ready > since):
        return format_time(now) if is_missed and became_ready else None
    # Members are not updated while the state is held, so the Node may have gone down since the end of the wait.
    ready_until = now if became_ready else _last_transition(machine)
    deadline = outlived_at(machine, observed_since)
    if ready_until and deadline and ready_until >= deadline:
        return MOVED
    return format_time(since) if became_ready else None


def _missed_since(machine: Object) -> datetime | None:
    with suppress(KeyError, ValueError):
        return parse_time(annotations_of(machine)[keys.INSTANCE_MISSED])
    return None


def _last_transition(machine: Object) -> datetime | None:
    changed = owner_condition(machine, "NodeReady").get("lastTransitionTime")
    return parse_time(changed) if changed else None
