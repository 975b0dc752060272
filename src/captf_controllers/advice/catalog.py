"""The catalog of advice: what a user can do about each reason and cause, for live and terminating objects.

Conditions and `captf why` both use it. The key is stored in the status, so the advice does not depend on what a user
may read. Options that finish the work come first, then Retain, then abandon.
"""

from __future__ import annotations

from typing import Final

from captf_controllers.advice import recovery as do
from captf_controllers.advice.recovery import Context, Option, RecoveryOption
from captf_controllers.api import causes, reasons
from captf_controllers.api.catalog import Is
from captf_controllers.status.observation import JOB_FAILURES, Observation


class Advice:
    """The options of a situation.

    `title` and `ends` override the default texts in `api.reasons`. `captf why` adds `procedure` to the message.
    `held` is true if the situation holds a deletion.
    """

    def __init__(
        self,
        *options: Option,
        title: str = "",
        ends: str = "",
        procedure: Option | None = None,
        held: bool = False,
    ) -> None:
        self.options = options
        self.title = title
        self.ends = ends
        self.procedure = procedure
        self.held = held


def _held(why: str, *options: Option, procedure: Option | None = None) -> Advice:
    return Advice(
        *options, title=f"the deletion is held: {why}", ends=USER_ACTS, procedure=procedure, held=True
    )


def _finishing(why: str, how: str) -> Advice:
    return Advice(title=f"{why}; {how}", ends="the next reconcile removes the finalizer")


USER_ACTS: Final = "you take one of the steps below"
_REMOVED: Final = "the finalizer will be removed"
#: These apply only to a terminating object.
_NO_DESTROY: Final = (*do.RETAIN, do.ABANDON)
_GIVE_UP: Final = (*do.GIVE_UP_RESOURCES, *_NO_DESTROY)
_TRY_AGAIN: Final = (*do.LOGS, do.USE_CURRENT, do.RETRY, do.USE_CURRENT_EXPORTS, do.USE_APPLIED_EXPORTS)
_UNREADABLE: Final = Advice(*do.RESTORE, do.DELETE_HELD, *_NO_DESTROY)
#: The infrastructure is probably in use, so the work to finish is the recovery and not the destroy.
_IN_USE: Final = (*do.RETAIN, do.DESTROY_ANYWAY, do.ABANDON_ANYWAY)
#: The waits for a missing resource or for a test of credentials. They offer no override, because they need none.
_MISSING_WAITS: Final = {
    causes.AWAITING_RELEASE: Advice(
        title="waiting to see whether a missing resource is deleted",
        ends="a Job finds the resource, or it counts as deleted",
    ),
    causes.AWAITING_TEST: Advice(
        title="waiting for other objects to test the new credentials",
        ends="a Job of the cluster finds its resources with them",
    ),
}


def _not_found(*options: Option) -> Advice:
    title = "a Job cannot find resources that may still exist"
    return Advice(*options, title=title, ends=f"a Job finds them, or {USER_ACTS}")


def _moved(*options: Option) -> Advice:
    title = "a missing VM may run on another host"
    return Advice(*options, title=title, ends=f"a Job finds the VM, or {USER_ACTS}")


def _renamed(*options: Option) -> Advice:
    title = "a resource has another name, and may be someone else's"
    return Advice(
        do.KEEP_RENAMED, *options, title=title, ends=f"the resource has its stored name again, or {USER_ACTS}"
    )


_WAITS: Final = {
    reasons.WAITING_FOR_RUN_LEASE: (do.SHOW_LEASE,),
    reasons.WAITING_FOR_CLUSTER_OPERATION: (do.WHY_CLUSTER,),
}

#: By reason and cause. The cause "" stands for a condition without one.
CATALOG: Final[dict[tuple[str, str], Advice]] = {
    (reasons.REQUEST_REJECTED, ""): Advice(*do.END_REJECTION),
    # Dependencies and credentials
    **{(reason, ""): Advice(do.SHOW_OWNER) for reason in reasons.REASONS.that(Is.OWNER_GATE)},
    (reasons.WAITING_FOR_BOOTSTRAP_DATA, ""): Advice(do.SHOW_OWNER),
    (reasons.WAITING_FOR_CLUSTER_INFRASTRUCTURE, ""): Advice(do.WHY_CLUSTER),
    (reasons.WAITING_FOR_CLUSTER_EXPORTS, ""): Advice(do.WHY_CLUSTER),
    (reasons.WAITING_FOR_IP_ADDRESS, ""): Advice(do.SHOW_CLAIMS),
    (reasons.IP_ADDRESS_LOST, ""): Advice(do.SHOW_CLAIMS),
    (reasons.VARIABLES_SOURCE_NOT_FOUND, ""): Advice(do.FIX_SOURCES),
    (reasons.IDENTITY_NOT_FOUND, ""): Advice(*do.SHOW_IDENTITY),
    (reasons.NAMESPACE_NOT_ALLOWED, ""): Advice(*do.SHOW_IDENTITY),
    (reasons.CREDENTIALS_INCOMPLETE, ""): Advice(*do.SHOW_IDENTITY),
    (reasons.IDENTITY_CHECK_FAILED, ""): Advice(*do.SHOW_IDENTITY),
    (reasons.SECRET_NOT_FOUND, ""): Advice(*do.SHOW_IDENTITY, do.COPY_SECRET),
    (reasons.SERVICE_ACCOUNT_NOT_OPTED_IN, ""): Advice(do.OPT_IN_ACCOUNT),
    # Jobs
    **{(reason, ""): Advice(*do.APPROVE) for reason in reasons.APPROVAL_WAITS},
    (reasons.DESTRUCTIVE_PLAN_BLOCKED, causes.ENDS_VMS): Advice(
        *do.KEEP_VMS,
        *do.END_VMS,
        title="the apply would delete or replace resources that may be in use",
        ends=USER_ACTS,
    ),
    (reasons.DESTRUCTIVE_PLAN_BLOCKED, causes.UNTESTED_CREDENTIALS): Advice(
        *do.APPROVE_UNTESTED,
        title="the apply would create resources with untested credentials, and needs approval",
        ends="another object finds its resources with the credentials, or the plan is approved",
    ),
    **{
        (reason, cause): Advice(*_WAITS.get(reason, ()), *_NO_DESTROY)
        for reason in reasons.WAITS
        for cause in ("", reasons.DESTROY_FAILED, causes.DRAIN_BLOCKED)
    },
    (reasons.WAITING_FOR_CLUSTER_OPERATION, causes.AWAITING_TEST): Advice(
        title="the first apply is waiting for other objects to test the new credentials",
        ends="a refresh that the message names finds its resources, or after at most two minutes",
    ),
    (reasons.APPLY_FAILED, ""): Advice(do.REPLACE_PROVIDER, *_TRY_AGAIN),
    (reasons.JOB_DEADLINE_EXCEEDED, ""): Advice(do.DELETE_LOAD_BALANCERS, *_TRY_AGAIN, *_GIVE_UP),
    (reasons.IMAGE_PULL_FAILED, ""): Advice(do.OTHER_IMAGE, do.RETRY, *_NO_DESTROY),
    (reasons.IMAGE_INVALID, ""): Advice(do.OTHER_IMAGE, do.RETRY, *_NO_DESTROY),
    (reasons.RUNNER_MISMATCH, ""): Advice(do.RETRY, *do.RETAIN),
    (reasons.JOB_CANNOT_START, ""): Advice(*do.END_REJECTION, do.RETRY, *_NO_DESTROY),
    **{
        (reasons.JOB_POD_STRANDED, cause): Advice(*do.STRANDED_NODE) for cause in ("", reasons.DESTROY_FAILED)
    },
    (reasons.INPUTS_TOO_LARGE, ""): Advice(*_NO_DESTROY),
    (reasons.IDENTITY_NOT_ALLOWED, ""): Advice(*do.SHOW_IDENTITY, *_NO_DESTROY),
    **{
        (reasons.DESTROY_FAILED, cause): Advice(
            do.DELETE_LOAD_BALANCERS, *_TRY_AGAIN, do.OTHER_IMAGE, *_GIVE_UP
        )
        for cause in ("", causes.UNKNOWN_FAILURE)
    },
    (reasons.DESTROY_FAILED, causes.PROTECTED): Advice(*do.LOGS, *do.UNPROTECT, *_GIVE_UP),
    (reasons.DESTROY_FAILED, causes.INIT_FAILED): Advice(
        do.REPLACE_PROVIDER, *do.LOGS, do.USE_CURRENT, do.RETRY, do.OTHER_IMAGE, *_NO_DESTROY
    ),
    (reasons.DESTROY_FAILED, causes.PREVENT_DESTROY): Advice(do.UNGUARDED_IMAGE, *_GIVE_UP),
    (reasons.DESTROY_FAILED, causes.WOULD_FORGET): Advice(do.ALLOW_FORGET, do.RETRY, *_NO_DESTROY),
    (reasons.DESTROY_FAILED, causes.NOT_REFRESHED): Advice(
        *_TRY_AGAIN, do.OTHER_IMAGE, do.SKIP_REFRESH, *_NO_DESTROY
    ),
    (reasons.DESTROY_FAILED, reasons.DURABLE_INPUTS_MISSING): Advice(
        *_NO_DESTROY,
        title="the destroy cannot start: its inputs are missing",
        ends="the object's captf-inputs-* or captf-applied-* Secret is restored",
    ),
    # Missing resources
    **{(reason, cause): advice for reason in JOB_FAILURES for cause, advice in _MISSING_WAITS.items()},
    (reasons.APPLY_FAILED, causes.MAY_BE_IN_USE): Advice(
        do.LIST_RESOURCES,
        title="the apply cannot find a resource of a Machine that may be in use",
        ends="a Job finds the resource, or you delete the Machine",
    ),
    (reasons.INSTANCE_DEGRADED, causes.AWAITING_REPLACEMENT): Advice(
        title="waiting for Cluster API to replace the machine",
        ends="the Machine is deleted, or its Node is Ready again",
    ),
    (reasons.APPLY_FAILED, causes.RESOURCES_MISSING): _not_found(*_TRY_AGAIN, do.LIST_RESOURCES),
    (reasons.DRIFT_JOB_FAILED, causes.RESOURCES_MISSING): _not_found(*_TRY_AGAIN, do.LIST_RESOURCES),
    (reasons.DESTROY_FAILED, causes.RESOURCES_MISSING): _not_found(
        *_TRY_AGAIN, do.LIST_RESOURCES, do.ALLOW_MISSING, *_NO_DESTROY
    ),
    (reasons.APPLY_FAILED, causes.MOVED): _moved(do.LIST_RESOURCES, do.RETRY),
    (reasons.DRIFT_JOB_FAILED, causes.MOVED): _moved(
        *do.LOGS,
        do.MOVE_BACK,
        do.USE_CURRENT,
        do.USE_CURRENT_EXPORTS,
        do.USE_APPLIED_EXPORTS,
        do.REMOVE_MOVED,
    ),
    (reasons.INSTANCE_DEGRADED, causes.MOVED): _moved(do.MOVE_BACK, do.REMOVE_MOVED),
    (reasons.DESTROY_FAILED, causes.MOVED): _moved(
        do.LIST_RESOURCES, *do.DESTROY_MOVED, do.USE_CURRENT_EXPORTS, do.USE_APPLIED_EXPORTS, *_NO_DESTROY
    ),
    (reasons.APPLY_FAILED, causes.RENAMED): _renamed(*do.DISOWN_RENAMED, do.REMOVE_RENAMED),
    (reasons.DRIFT_JOB_FAILED, causes.RENAMED): _renamed(*do.DISOWN_RENAMED, do.REMOVE_RENAMED),
    (reasons.DESTROY_FAILED, causes.RENAMED): _renamed(do.SPARE_RENAMED, *do.DISOWN_RENAMED, *_NO_DESTROY),
    # The state
    (reasons.STATE_LOST, ""): _UNREADABLE,
    (reasons.STATE_LOST, causes.OUTDATED): Advice(
        *do.RESTORE, do.LIST_RESOURCES, do.ACCEPT_STATE, do.DELETE_HELD, *_NO_DESTROY
    ),
    (reasons.STATE_LOST, causes.ANNOTATION_ONLY): Advice(
        *do.RESTORE, do.START_FRESH, do.DELETE_HELD, *_NO_DESTROY
    ),
    (reasons.STATE_LOST, causes.NOT_CONFIRMED): Advice(
        do.LIST_RESOURCES, do.DESTROY_CHANGED_STATE, *_NO_DESTROY
    ),
    (reasons.STATE_ENCRYPTED, ""): _UNREADABLE,
    (reasons.STATE_INCONSISTENT, ""): _UNREADABLE,
    # Without a cause, the state may be intact and only too large. Retain loses nothing in either case.
    (reasons.STATE_CORRUPT, ""): Advice(*do.RETAIN),
    (reasons.STATE_CORRUPT, causes.DAMAGED): _UNREADABLE,
    (reasons.STATE_CORRUPT, causes.TOO_LARGE): Advice(do.SHRINK, do.LIST_LARGEST, *_NO_DESTROY),
    (reasons.STATE_CORRUPT, causes.TOO_MANY_OUTPUTS): Advice(do.REMOVE_OUTPUTS, *_NO_DESTROY),
    (reasons.APPLY_OUTCOME_UNKNOWN, ""): Advice(do.CONFIRM, do.LIST_RESOURCES, *_NO_DESTROY),
    (reasons.STATE_LOCKED, ""): Advice(do.UNLOCK),
    (reasons.RETAINED_STATE_FOUND, ""): Advice(do.ADOPT, do.LIST_RETAINED, do.DELETE_RETAINED),
    (reasons.RESTORE_FAILED, ""): Advice(*do.RESTORE, do.CANCEL_RESTORE),
    (reasons.RESTORE_BACKUP_NOT_FOUND, ""): Advice(*do.RESTORE, do.CANCEL_RESTORE),
    # Health and drift
    (reasons.DRIFT_JOB_FAILED, ""): Advice(*_TRY_AGAIN),
    (reasons.DRIFT_JOB_DEADLINE_EXCEEDED, ""): Advice(*_TRY_AGAIN),
    (reasons.DRIFT_REPORTED, ""): Advice(*do.LOGS, do.CHECK_DRIFT, do.REMEDIATE),
    (reasons.INSTANCE_UNHEALTHY, ""): Advice(do.REFRESH),
    (reasons.INSTANCE_DEGRADED, ""): Advice(do.REFRESH),
    (reasons.INSTANCE_DEGRADED, causes.IRREPLACEABLE): Advice(
        do.REFRESH,
        ends="you start or restore the VM, or restore the control plane; nothing replaces this Machine",
    ),
    (reasons.INSTANCE_STOPPED, ""): Advice(do.REFRESH),
    (reasons.INSTANCE_TERMINATED, causes.IRREPLACEABLE): Advice(
        ends="you restore the VM or the control plane; nothing replaces this Machine"
    ),
    (reasons.MEMBER_DESTROYING, reasons.DESTROY_FAILED): Advice(*do.GIVE_UP_RESOURCES),
    # Deletion
    (reasons.DEPENDENTS_EXIST, ""): Advice(
        *do.LIST_DEPENDENTS, do.DELETE_UNOWNED, do.RELEASE, procedure=do.adoption(when="in_use")
    ),
    (reasons.DEPENDENTS_EXIST, causes.NAMESPACE_TERMINATING): Advice(do.RESCUE, *do.RETAIN),
    (reasons.DELETING, ""): Advice(*do.RETAIN, title="the deletion is waiting"),
    (reasons.DELETING, causes.NOT_STARTED): Advice(
        *do.END_REJECTION,
        *_NO_DESTROY,
        title="the deletion is waiting",
        ends="the next reconcile starts the Job",
    ),
    (reasons.DELETING, causes.STEP_REJECTED): Advice(
        *do.END_REJECTION,
        title="a step of the deletion failed",
        ends="the error above is fixed; every reconcile retries the step",
    ),
    (reasons.DELETING, causes.NO_CREDENTIALS): Advice(
        *do.SHOW_IDENTITY,
        *_NO_DESTROY,
        title="the Job waits for its credentials",
        ends="the credentials are ready (checked every 30 seconds)",
    ),
    (reasons.DELETING, causes.NAMESPACE_TERMINATING): Advice(
        do.RESCUE,
        *_NO_DESTROY,
        title="the Job cannot be created: the namespace is being deleted",
        ends=f"{USER_ACTS}; Kubernetes rejects new objects in a terminating namespace",
    ),
    (reasons.DELETING, causes.AWAITING_RESCUE): _held(
        "the terminating namespace would delete the retained state", *do.RETAIN, do.ABANDON_RETAINED
    ),
    (reasons.DELETING, causes.STALE_EDIT): _held(
        "an edit of the state is outdated", do.DROP_EDIT, do.LIST_RESOURCES, *_GIVE_UP
    ),
    (reasons.DELETING, causes.SHARED_INSTANCE): _held("another machine has the same instance", *_IN_USE),
    (reasons.DELETING, causes.UNANSWERED_CREATION): _held("a member may have an untracked VM", *_NO_DESTROY),
    (reasons.DELETING, reasons.LEFT_BEHIND): _held(
        "clusterctl move may have left the object behind",
        do.INCLUDE_IN_MOVE,
        *do.RETAIN,
        do.DESTROY_UNUSED,
        do.ABANDON_ANYWAY,
    ),
    (reasons.DELETING, reasons.CRD_DELETED): _held(
        "a CRD was deleted", *_IN_USE, procedure=do.adoption(do.REINSTALL)
    ),
    (reasons.DELETING, reasons.STALE_OWNER_REFERENCE): _held(
        "the object was restored with an outdated owner reference", *_IN_USE, procedure=do.adoption()
    ),
    # Situations that `captf why` observes itself
    (reasons.PAUSED, ""): Advice(*do.UNPAUSE, title="the object is paused", ends="the object is unpaused"),
    (causes.SHARED_INSTANCE, ""): Advice(
        do.GIVE_UP_SHARED_INSTANCE,
        title="another machine has the same instance",
        ends="only one machine has this instance",
    ),
    ("JobRunning", ""): Advice(do.FOLLOW_LOGS, do.DESCRIBE_POD, do.STOP_JOB, do.UNLOCK),
    ("RunLeaseLive", ""): Advice(do.SHOW_LEASE, ends="that Job and its pods have finished"),
    ("NotReconciled", ""): Advice(do.FIND_MANAGER, ends="a manager reconciles the object"),
    ("OtherFinalizers", ""): Advice(
        do.LIST_FINALIZERS,
        title="waiting for the finalizers of other controllers",
        ends="their controllers remove them",
    ),
    ("ExternallyManaged", ""): Advice(
        do.MANAGE_AGAIN,
        title="the object is externally managed, so CAPTF does not reconcile it",
        ends="that annotation is removed",
    ),
    ("ExternallyManaged", reasons.DELETING): _finishing(
        "the object is externally managed", f"{_REMOVED} without a destroy"
    ),
    ("Destroyed", ""): _finishing("the destroy succeeded", "the state and inputs will be deleted"),
    ("NoState", ""): _finishing("the state lists nothing to destroy", _REMOVED),
    ("Abandoned", ""): _finishing("the infrastructure is abandoned", f"{_REMOVED} without a destroy"),
    ("Retained", ""): _finishing("the infrastructure is retained", f"{_REMOVED} and the state kept"),
    ("Released", ""): _finishing("the state belongs to an earlier object", f"{_REMOVED} and the state kept"),
    ("AdoptRetained", ""): Advice(
        title="adopting the state of an earlier object with the same name",
        ends="the next reconcile adopts the Secrets",
    ),
}


def advice_for(condition: Observation, *, deleting: bool = False) -> Advice:
    """Return the advice for a condition. A cause that the catalog lacks gets only the safe options of its reason."""
    advice = CATALOG.get((condition.reason, condition.cause))
    if advice is None:
        general = CATALOG.get((condition.reason, ""), Advice())
        advice = Advice(*(one for one in general.options if one.safe), title=general.title, ends=general.ends)
    title, ends = f"{condition.type} is {condition.status} ({condition.reason})", ""
    if (reason := reasons.REASONS.get(condition.reason)) and reason.ends:
        title, ends = reason.description, reason.ends
    title, ends = advice.title or title, advice.ends or ends
    held = advice.held
    if deleting and condition.reason in reasons.STATE_HOLDS:
        held = True
        title = f"the deletion is held: {title}"
        ends = f"the state is readable again (checked every minute) and the destroy starts, or {USER_ACTS}"
    elif deleting and condition.reason == reasons.PAUSED:
        title = f"the deletion is waiting: {title}"
    return Advice(*advice.options, title=title, ends=ends, procedure=advice.procedure, held=held)


def options_for(condition: Observation, context: Context) -> tuple[RecoveryOption, ...]:
    """Return the options of a condition that apply in the context. `$job` is the condition's Job."""
    context = {**context, "job": condition.job}
    return tuple(filter(None, (option.render(context) for option in advice_for(condition).options)))
