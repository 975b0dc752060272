"""The catalog of advice: what a user can do about each reason and cause, for live and terminating objects.

Conditions and `captf why` both use it. The key is stored in the status, so the advice does not depend on what a user
may read. Options that finish the work come first, then Retain, then abandon.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from captf_controllers.api import causes, reasons
from captf_controllers.observe import recovery as do
from captf_controllers.observe.evidence import DRAIN_BLOCKED, NO_CREDENTIALS, NO_INPUTS, TERMINATING
from captf_controllers.observe.recovery import Context, Option, RecoveryOption
from captf_controllers.status.observation import Observation


class Advice(NamedTuple):
    """The options of a situation. `title` and `ends` replace those of the reason in `api.reasons`."""

    options: tuple[Option, ...] = ()
    title: str = ""
    ends: str = ""


def _offer(*options: Option, title: str = "", ends: str = "") -> Advice:
    return Advice(options, title, ends)


def _held(why: str, *options: Option) -> Advice:
    return Advice(options, f"the deletion is held: {why}", USER_ACTS)


USER_ACTS: Final = "you take one of the steps below"
#: These apply only to a terminating object.
_NO_DESTROY: Final = (*do.RETAIN, do.ABANDON)
_GIVE_UP: Final = (*do.GIVE_UP_RESOURCES, *_NO_DESTROY)
_UNREADABLE: Final = _offer(*do.RESTORE, do.DELETE_HELD, *_NO_DESTROY)
#: The infrastructure is probably in use, so the work to finish is the recovery and not the destroy.
_IN_USE: Final = (*do.RETAIN, do.DESTROY_ANYWAY, do.ABANDON_ANYWAY)
_WAITS: Final = {
    reasons.WAITING_FOR_RUN_LEASE: (do.SHOW_LEASE,),
    reasons.WAITING_FOR_CLUSTER_OPERATION: (do.WHY_CLUSTER,),
}

#: By reason and cause. The cause "" stands for a condition without one.
CATALOG: Final[dict[tuple[str, str], Advice]] = {
    # Dependencies and credentials
    (reasons.WAITING_FOR_OWNER, ""): _offer(do.SHOW_OWNER),
    (reasons.WAITING_FOR_OWNER_MACHINE, ""): _offer(do.SHOW_OWNER),
    (reasons.WAITING_FOR_OWNER_MACHINE_POOL, ""): _offer(do.SHOW_OWNER),
    (reasons.OWNER_NOT_FOUND, ""): _offer(do.SHOW_OWNER),
    (reasons.OWNER_MISMATCH, ""): _offer(do.SHOW_OWNER),
    (reasons.WAITING_FOR_BOOTSTRAP_DATA, ""): _offer(do.SHOW_OWNER),
    (reasons.WAITING_FOR_CLUSTER_INFRASTRUCTURE, ""): _offer(do.WHY_CLUSTER),
    (reasons.WAITING_FOR_CLUSTER_EXPORTS, ""): _offer(do.WHY_CLUSTER),
    (reasons.WAITING_FOR_IP_ADDRESS, ""): _offer(do.SHOW_CLAIMS),
    (reasons.IP_ADDRESS_LOST, ""): _offer(do.SHOW_CLAIMS),
    (reasons.VARIABLES_SOURCE_NOT_FOUND, ""): _offer(do.FIX_SOURCES),
    (reasons.IDENTITY_NOT_FOUND, ""): _offer(*do.SHOW_IDENTITY),
    (reasons.NAMESPACE_NOT_ALLOWED, ""): _offer(*do.SHOW_IDENTITY),
    (reasons.CREDENTIALS_INCOMPLETE, ""): _offer(*do.SHOW_IDENTITY),
    (reasons.IDENTITY_CHECK_FAILED, ""): _offer(*do.SHOW_IDENTITY),
    (reasons.SECRET_NOT_FOUND, ""): _offer(*do.SHOW_IDENTITY, do.COPY_SECRET),
    (reasons.SERVICE_ACCOUNT_NOT_OPTED_IN, ""): _offer(do.OPT_IN_ACCOUNT),
    # Jobs
    **{(reason, ""): _offer(*do.APPROVE) for reason in reasons.APPROVAL_WAITS},
    **{
        (reason, cause): _offer(*_WAITS.get(reason, ()), *_NO_DESTROY)
        for reason in reasons.WAITS
        for cause in ("", reasons.DESTROY_FAILED, DRAIN_BLOCKED)
    },
    (reasons.APPLY_FAILED, ""): _offer(*do.LOGS, do.RETRY),
    (reasons.JOB_DEADLINE_EXCEEDED, ""): _offer(*do.LOGS, do.RETRY, *_GIVE_UP),
    (reasons.IMAGE_PULL_FAILED, ""): _offer(do.OTHER_IMAGE, do.RETRY, *_NO_DESTROY),
    (reasons.IMAGE_INVALID, ""): _offer(do.OTHER_IMAGE, do.RETRY, *_NO_DESTROY),
    (reasons.JOB_CANNOT_START, ""): _offer(do.RETRY, *_NO_DESTROY),
    (reasons.INPUTS_TOO_LARGE, ""): _offer(*_NO_DESTROY),
    (reasons.IDENTITY_NOT_ALLOWED, ""): _offer(*do.SHOW_IDENTITY, *_NO_DESTROY),
    (reasons.DESTROY_FAILED, ""): _offer(*do.LOGS, do.RETRY, *_GIVE_UP),
    (reasons.DESTROY_FAILED, causes.PROTECTED): _offer(*do.LOGS, *do.UNPROTECT, *_GIVE_UP),
    (reasons.DESTROY_FAILED, causes.INIT_FAILED): _offer(*do.LOGS, do.RETRY, do.OTHER_IMAGE, *_NO_DESTROY),
    (reasons.DESTROY_FAILED, causes.PREVENT_DESTROY): _offer(do.UNGUARDED_IMAGE, *_GIVE_UP),
    (reasons.DESTROY_FAILED, causes.WOULD_FORGET): _offer(do.ALLOW_FORGET, do.RETRY, *_NO_DESTROY),
    (reasons.DESTROY_FAILED, causes.RESOURCES_MISSING): _offer(
        *do.LOGS, do.RETRY, do.ALLOW_MISSING, *_NO_DESTROY
    ),
    (reasons.DESTROY_FAILED, NO_INPUTS): _offer(
        *_NO_DESTROY,
        title="the destroy cannot start: its inputs are missing",
        ends="the object's captf-inputs-* or captf-applied-* Secret is restored",
    ),
    # The state
    (reasons.STATE_LOST, ""): _UNREADABLE,
    (reasons.STATE_LOST, causes.OUTDATED): _offer(*do.RESTORE, do.ACCEPT_STATE, do.DELETE_HELD, *_NO_DESTROY),
    (reasons.STATE_LOST, causes.ANNOTATION_ONLY): _offer(
        *do.RESTORE, do.START_FRESH, do.DELETE_HELD, *_NO_DESTROY
    ),
    (reasons.STATE_ENCRYPTED, ""): _UNREADABLE,
    (reasons.STATE_INCONSISTENT, ""): _UNREADABLE,
    (reasons.STATE_CORRUPT, ""): _offer(*do.RETAIN),  # Older managers do not record the cause.
    (reasons.STATE_CORRUPT, causes.DAMAGED): _UNREADABLE,
    (reasons.STATE_CORRUPT, causes.TOO_LARGE): _offer(do.SHRINK, *_NO_DESTROY),
    (reasons.APPLY_OUTCOME_UNKNOWN, ""): _offer(do.CONFIRM, *_NO_DESTROY),
    (reasons.STATE_LOCKED, ""): _offer(do.UNLOCK),
    (reasons.RETAINED_STATE_FOUND, ""): _offer(do.ADOPT, do.DELETE_RETAINED),
    (reasons.RESTORE_FAILED, ""): _offer(*do.RESTORE, do.CANCEL_RESTORE),
    (reasons.RESTORE_BACKUP_NOT_FOUND, ""): _offer(*do.RESTORE, do.CANCEL_RESTORE),
    # Health and drift
    (reasons.DRIFT_JOB_FAILED, ""): _offer(*do.LOGS, do.RETRY),
    (reasons.DRIFT_JOB_DEADLINE_EXCEEDED, ""): _offer(*do.LOGS, do.RETRY),
    (reasons.DRIFT_REPORTED, ""): _offer(*do.LOGS, do.CHECK_DRIFT, do.REMEDIATE),
    (reasons.INSTANCE_UNHEALTHY, ""): _offer(do.REFRESH),
    (reasons.INSTANCE_DEGRADED, ""): _offer(do.REFRESH),
    (reasons.INSTANCE_STOPPED, ""): _offer(do.REFRESH),
    # Deletion
    (reasons.DEPENDENTS_EXIST, ""): _offer(*do.LIST_DEPENDENTS, do.DELETE_UNOWNED, do.RELEASE),
    (reasons.DELETING, ""): _offer(*do.RETAIN, title="the deletion is waiting"),
    (reasons.DELETING, causes.NOT_STARTED): _offer(
        *_NO_DESTROY, title="the deletion is waiting", ends="the next reconcile starts the Job"
    ),
    (reasons.DELETING, causes.STEP_REJECTED): _offer(
        title="a step of the deletion failed",
        ends="the error above is fixed; every reconcile retries the step",
    ),
    (reasons.DELETING, NO_CREDENTIALS): _offer(
        *do.SHOW_IDENTITY,
        *_NO_DESTROY,
        title="the Job waits for its credentials",
        ends="the credentials are ready (checked every 30 seconds)",
    ),
    (reasons.DELETING, TERMINATING): _offer(
        do.RESCUE,
        *_NO_DESTROY,
        title="the Job cannot be created: the namespace is being deleted",
        ends=f"{USER_ACTS}; Kubernetes rejects new objects in a terminating namespace",
    ),
    (reasons.DELETING, causes.AWAITING_RESCUE): _held(
        "the terminating namespace would delete the retained state", *do.RETAIN, do.ABANDON_RETAINED
    ),
    (reasons.DELETING, reasons.LEFT_BEHIND): _held(
        "clusterctl move may have left the object behind",
        do.INCLUDE_IN_MOVE,
        *do.RETAIN,
        do.DESTROY_UNUSED,
        do.ABANDON_ANYWAY,
    ),
    (reasons.DELETING, reasons.CRD_DELETED): _held("a CRD was deleted", *_IN_USE),
    (reasons.DELETING, reasons.STALE_OWNER_REFERENCE): _held(
        "the object was restored with an outdated owner reference", *_IN_USE
    ),
    # Situations that `captf why` observes itself
    (reasons.PAUSED, ""): _offer(*do.UNPAUSE, title="the object is paused", ends="the object is unpaused"),
    ("JobRunning", ""): _offer(do.FOLLOW_LOGS, do.DESCRIBE_POD, do.STOP_JOB, do.UNLOCK),
    ("RunLeaseLive", ""): _offer(do.SHOW_LEASE, ends="that Job and its pods have finished"),
    ("NotReconciled", ""): _offer(do.FIND_MANAGER, ends="a manager reconciles the object"),
    ("OtherFinalizers", ""): _offer(
        do.LIST_FINALIZERS,
        title="waiting for the finalizers of other controllers",
        ends="their controllers remove them",
    ),
    ("ExternallyManaged", ""): _offer(
        do.MANAGE_AGAIN,
        title="the object is externally managed, so CAPTF does not reconcile it",
        ends="that annotation is removed",
    ),
}


def advice_for(condition: Observation) -> Advice:
    """Return the advice for a condition. A cause that the catalog lacks gets only the safe options of its reason."""
    advice = CATALOG.get((condition.reason, condition.cause))
    if advice is None:
        general = CATALOG.get((condition.reason, ""), Advice())
        advice = general._replace(options=tuple(option for option in general.options if option.safe))
    title, ends = f"{condition.type} is {condition.status} ({condition.reason})", ""
    if (reason := reasons.REASONS.get(condition.reason)) and reason.ends:
        title, ends = reason.description, reason.ends
    return Advice(advice.options, advice.title or title, advice.ends or ends)


def options_for(condition: Observation, context: Context) -> tuple[RecoveryOption, ...]:
    """Return the options of a condition that apply in the context. `$job` is the condition's Job."""
    context = {**context, "job": condition.job}
    return tuple(filter(None, (option.render(context) for option in advice_for(condition).options)))
