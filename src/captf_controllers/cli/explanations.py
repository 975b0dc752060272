"""Selects the conditions that need a user's attention, and pairs their reasons with recovery options."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from captf_controllers.api import conditions as types
from captf_controllers.api import reasons
from captf_controllers.api.workspace import Condition
from captf_controllers.cli import recovery_options
from captf_controllers.cli.inspection import Inspection
from captf_controllers.observe.evidence import NO_CREDENTIALS
from captf_controllers.observe.recovery import RecoveryOption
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
    if running in (
        "apply",
        "plan",
        "destroy",
    ):  # Until this Job finishes, the condition describes the previous one.
        ignored |= reasons.APPROVAL_WAITS
    if conditions.is_true(
        types.INPUTS_APPLIED
    ):  # The state was adopted or moved, so no first apply is needed.
        ignored.add(reasons.NO_APPLY_YET)
    for condition in filter(None, map(conditions.get, _DELETING_ORDER if deleting else _LIVE_ORDER)):
        reason = condition.reason
        is_wait = reason in reasons.REASONS and reasons.REASONS[reason].ends
        # InfrastructureHealthy already reports a terminated instance.
        duplicate = (condition.type, reason) == (types.OUTPUTS_VALID, reasons.INSTANCE_TERMINATED)
        if (is_wait or is_abnormal(condition)) and reason not in ignored and not duplicate:
            yield condition


#: The recovery options that `captf why` suggests for a reason.
_OPTIONS: Final[Mapping[str, Callable[[Inspection], Iterable[RecoveryOption]]]] = {
    reasons.WAITING_FOR_OWNER: recovery_options.show_owner,
    reasons.WAITING_FOR_OWNER_MACHINE: recovery_options.show_owner,
    reasons.WAITING_FOR_OWNER_MACHINE_POOL: recovery_options.show_owner,
    reasons.OWNER_NOT_FOUND: recovery_options.show_owner,
    reasons.OWNER_MISMATCH: recovery_options.show_owner,
    reasons.WAITING_FOR_CLUSTER_INFRASTRUCTURE: recovery_options.why_cluster,
    reasons.WAITING_FOR_CLUSTER_EXPORTS: recovery_options.why_cluster,
    reasons.WAITING_FOR_BOOTSTRAP_DATA: recovery_options.show_owner,
    reasons.VARIABLES_SOURCE_NOT_FOUND: recovery_options.variables_source,
    reasons.IDENTITY_NOT_FOUND: recovery_options.show_identity,
    reasons.NAMESPACE_NOT_ALLOWED: recovery_options.show_identity,
    reasons.SECRET_NOT_FOUND: recovery_options.copy_secret,
    reasons.CREDENTIALS_INCOMPLETE: recovery_options.show_identity,
    reasons.IDENTITY_CHECK_FAILED: recovery_options.show_identity,
    reasons.SERVICE_ACCOUNT_NOT_OPTED_IN: recovery_options.opt_in_service_account,
    reasons.APPLY_FAILED: recovery_options.logs_of("apply", "plan"),
    reasons.DESTROY_FAILED: recovery_options.failed_destroy,
    reasons.JOB_DEADLINE_EXCEEDED: recovery_options.logs_of("apply", "plan", "destroy"),
    reasons.IMAGE_PULL_FAILED: recovery_options.other_image,
    reasons.IMAGE_INVALID: recovery_options.other_image,
    reasons.IDENTITY_NOT_ALLOWED: recovery_options.show_identity,
    NO_CREDENTIALS: recovery_options.show_identity,
    reasons.PLAN_AWAITING_APPROVAL: recovery_options.approve,
    reasons.DESTRUCTIVE_PLAN_BLOCKED: recovery_options.approve,
    reasons.PLAN_CHANGED: recovery_options.approve,
    reasons.WAITING_FOR_RUN_LEASE: recovery_options.show_lease,
    reasons.WAITING_FOR_CLUSTER_OPERATION: recovery_options.why_cluster,
    reasons.STATE_LOST: recovery_options.for_unreadable_state,
    reasons.STATE_CORRUPT: recovery_options.for_unreadable_state,
    reasons.STATE_ENCRYPTED: recovery_options.for_unreadable_state,
    reasons.STATE_INCONSISTENT: recovery_options.for_unreadable_state,
    reasons.APPLY_OUTCOME_UNKNOWN: recovery_options.confirm,
    reasons.STATE_LOCKED: recovery_options.unlock,
    reasons.RETAINED_STATE_FOUND: recovery_options.adopt_or_discard,
    reasons.RESTORE_FAILED: recovery_options.retry_or_cancel_restore,
    reasons.RESTORE_BACKUP_NOT_FOUND: recovery_options.retry_or_cancel_restore,
    reasons.DRIFT_JOB_FAILED: recovery_options.logs_of("refresh", "drift"),
    reasons.DRIFT_JOB_DEADLINE_EXCEEDED: recovery_options.logs_of("refresh", "drift"),
    reasons.INSTANCE_UNHEALTHY: recovery_options.refresh,
    reasons.INSTANCE_DEGRADED: recovery_options.refresh,
    reasons.INSTANCE_STOPPED: recovery_options.refresh,
    reasons.DRIFT_REPORTED: recovery_options.drift,
    reasons.DEPENDENTS_EXIST: recovery_options.list_dependents,
}


def options_for(inspection: Inspection, reason: str) -> tuple[RecoveryOption, ...]:
    """Return the recovery options that `captf why` suggests for the reason of a condition or a wait."""
    return tuple(_OPTIONS[reason](inspection)) if reason in _OPTIONS else ()
