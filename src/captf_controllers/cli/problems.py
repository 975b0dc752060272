"""Selects the conditions that need a user's attention."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from captf_controllers.api import conditions as types
from captf_controllers.api import reasons
from captf_controllers.api.workspace import Condition
from captf_controllers.observe.waits import CREDENTIALS
from captf_controllers.status.conditions import Conditions
from captf_controllers.status.transitions import is_abnormal

# The order in which `captf why` and `captf top` report conditions: causes before their consequences.
_SHARED_ORDER: Final = (
    *CREDENTIALS,
    types.STATE_READABLE,
    types.RESTORE_JOB_SUCCEEDED,
    types.APPLY_JOB_SUCCEEDED,
)
_DELETING_ORDER: Final = (types.DELETION_BLOCKED, *_SHARED_ORDER)
_LIVE_ORDER: Final = (
    types.DEPENDENCIES_READY,
    *_SHARED_ORDER,
    types.OUTPUTS_VALID,
    types.INFRASTRUCTURE_HEALTHY,
    types.MEMBERS_READY,
    types.DRIFT_JOB_SUCCEEDED,
    types.DRIFT_DETECTED,
    types.ENDPOINT_AVAILABLE,
    types.OUTPUTS_PUBLISHED,
    types.AUTOSCALING_ACTIVE,
)


def problem_conditions(conditions: Conditions, running: str, *, deleting: bool) -> Iterator[Condition]:
    """Yield the conditions that describe a problem or a wait, the most important first.

    Args:
        running: the operation of the object's running Job, or "".
    """
    ignored = {reasons.REPLICAS_MANAGED_EXTERNALLY}
    # Until such a Job finishes, the condition describes the previous one.
    if running in ("apply", "plan", "destroy"):
        ignored |= reasons.APPROVAL_WAITS
    # The state was adopted or moved, so no first apply is needed.
    if conditions.is_true(types.INPUTS_APPLIED):
        ignored.add(reasons.NO_APPLY_YET)
    for condition in filter(None, map(conditions.get, _DELETING_ORDER if deleting else _LIVE_ORDER)):
        reason = condition.reason
        is_wait = reason in reasons.REASONS and reasons.REASONS[reason].ends
        # InfrastructureHealthy already reports a terminated instance.
        duplicate = (condition.type, reason) == (types.OUTPUTS_VALID, reasons.INSTANCE_TERMINATED)
        if (is_wait or is_abnormal(condition)) and reason not in ignored and not duplicate:
            yield condition
