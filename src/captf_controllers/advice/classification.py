"""Decides whether an object is fine, waits, fails or needs a person. `captf top`, `captf why` and the alerts use it.

The functions are pure. The state depends on the reasons and causes of conditions, never on message text.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import Final, Literal, NamedTuple, get_args

import msgspec

from captf_controllers.advice.catalog import advice_for
from captf_controllers.api import annotations as keys
from captf_controllers.api import causes, labels, reasons
from captf_controllers.api import conditions as types
from captf_controllers.api.catalog import Is
from captf_controllers.api.finalizers import finalizer_of
from captf_controllers.api.kinds import MACHINE
from captf_controllers.api.workspace import Condition, WorkspaceStatus
from captf_controllers.capi.machine_problems import (
    component_failure,
    deletion_progress,
    kubelet_mismatch,
    provisioned_at,
)
from captf_controllers.capi.node_health import (
    node_name,
    not_ready_deadline,
    owner_condition,
    silent_node,
    unhealthy_node,
)
from captf_controllers.capi.owners import owner_reference
from captf_controllers.jobs.operations import condition_type
from captf_controllers.observe.exemptions import EXEMPT_OUTAGE, is_exempt
from captf_controllers.status.conditions import Conditions
from captf_controllers.status.observation import stored_observations
from captf_controllers.status.transitions import is_abnormal
from captf_runtime.objects import (
    Object,
    annotations_of,
    deletion_timestamp_of,
    generation_of,
    has_finalizer,
    is_deleting,
    labels_of,
)

#: From the most urgent to the least urgent. `attention` needs a person, and `failed` may still end without one.
State = Literal["attention", "failed", "running", "waiting", "paused", "ready"]
URGENCY: Final[dict[State, int]] = {state: place for place, state in enumerate(get_args(State))}

# The order in which conditions are reported: causes before their consequences.
_SHARED_ORDER: Final = (
    types.IDENTITY_ALLOWED,
    types.CREDENTIALS_MIRRORED,
    types.RUNNER_RBAC_READY,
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
_RETRIED: Final = reasons.REASONS.that(Is.RETRIED)
_TRANSIENT: Final = reasons.REASONS.that(Is.TRANSIENT)
#: The summary for each cause of `Deleting` or `DeletionBlocked` that comes from a terminating namespace.
_NEEDS_RESCUE: Final = {
    causes.NAMESPACE_TERMINATING: "the namespace is terminating, so no Job can start; see captf rescue",
    causes.AWAITING_RESCUE: "the terminating namespace would delete the retained state; see captf rescue",
}
#: A drain or a hook that takes longer than this is a problem rather than a step of a rollout.
_SLOW_DELETION: Final = timedelta(minutes=10)
#: A control plane Machine without a Node blocks every rollout, so it is a problem long before its health check fails.
_SLOW_JOIN: Final = timedelta(minutes=10)
#: A Machine that still exists after its Node has been down for this long is not replaced, as with a stateful worker.
_LONG_OUTAGE: Final = timedelta(hours=1)


class Classification(NamedTuple):
    """The most urgent fact about an object.

    Attributes:
        reason: a CamelCase word that is stable for scripts.
        summary: a clause for people.
        message: the message of the condition behind the summary, if there is one.
        last_error: the error of a failed Job whose next attempt is running or waiting.
        cause: the cause of that condition, if it is about missing resources.
    """

    state: State
    reason: str
    summary: str = ""
    since: datetime | None = None
    job: str | None = None
    progress: str | None = None
    retry_time: datetime | None = None
    message: str = ""
    last_error: str = ""
    cause: str = ""

    @property
    def needs_person(self) -> bool:
        return self.state == "attention"

    @property
    def is_problem(self) -> bool:
        """True if the object needs a person, fails, or has not yet recovered from a failure."""
        return self.state in ("attention", "failed") or bool(self.last_error)


def classify(
    obj: Object, status: WorkspaceStatus | None = None, *, ignore_pause: bool = False
) -> Classification:
    """Classify a TerraformCluster, TerraformMachine or TerraformMachinePool.

    A caller that has the Machine of a TerraformMachine passes the result to `with_machine`.

    Args:
        status: the decoded status, to use instead of the one in `obj`.
        ignore_pause: classify a paused object that is not terminating by its last conditions.
    """
    if is_deleting(obj) and not has_finalizer(obj, finalizer_of(obj["kind"])):
        return Classification("waiting", "OtherFinalizers", "waiting for the finalizers of other controllers")
    if status is None:
        try:
            status = msgspec.convert(obj.get("status") or {}, WorkspaceStatus)
        except msgspec.ValidationError as error:
            return Classification("attention", "StatusUnreadable", f"the status cannot be decoded: {error}")
    conditions = Conditions.of(status.conditions)
    if found := _stopped(obj, status, conditions):
        return found
    if (paused := conditions.get(types.PAUSED)) and paused.status == types.TRUE:
        if is_deleting(obj):
            return Classification("attention", paused.reason, paused.message, paused.last_transition_time)
        if not ignore_pause:
            return Classification("paused", paused.reason, paused.message, paused.last_transition_time)
    if activity := list(_activity(status, conditions, deleting=is_deleting(obj))):
        last_error = _last_error(status, deleting=is_deleting(obj))
        found = min(activity, key=_urgency)._replace(last_error=last_error)
    else:
        found = _idle(obj, status, conditions)
    return _with_rejection(found, status, conditions)


def _with_rejection(found: Classification, status: WorkspaceStatus, conditions: Conditions) -> Classification:
    """Prefer a rejected request to the other conditions, which may be outdated, unless `found` reports it too."""
    rejected = conditions.get(types.REQUEST_REJECTED)
    if rejected is None:
        return found
    quoted = stored_observations(status)[types.REQUEST_REJECTED].rejection
    if found.needs_person and quoted in (found.message or found.summary):
        return found
    summary = f"a request is rejected: {quoted}"
    return Classification(
        "attention", rejected.reason, summary, rejected.last_transition_time, message=rejected.message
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


def _urgency(classification: Classification) -> int:
    return URGENCY[classification.state]


def _stopped(obj: Object, status: WorkspaceStatus, conditions: Conditions) -> Classification | None:
    """Classify an object that needs a rescue or is externally managed, whatever its other conditions report."""
    # A terminating namespace also loses the credentials and the ServiceAccount, but that is only a consequence.
    waits = (types.DELETING, types.DELETION_BLOCKED) if is_deleting(obj) else ()
    for wait in filter(None, map(conditions.get, waits)):
        if summary := _NEEDS_RESCUE.get(stored_observations(status)[wait.type].cause):
            return Classification("attention", wait.reason, summary, wait.last_transition_time)
    if keys.MANAGED_BY in annotations_of(obj):
        found = Classification("paused", "ExternallyManaged", "managed by another system")
        return _with_rejection(found, status, conditions)
    return None


def _activity(status: WorkspaceStatus, conditions: Conditions, *, deleting: bool) -> Iterator[Classification]:
    """Classify the running Job, and each condition that reports a problem or a wait."""
    if job := status.active_job:
        summary = f"{job.operation}: {job.progress}" if job.progress else job.operation
        yield Classification("running", "JobRunning", summary, job.start_time, job.name, job.progress)
    for condition in problem_conditions(conditions, job.operation if job else "", deleting=deleting):
        is_being_retried = (
            condition.reason in _RETRIED and job and condition_type(job.operation) == condition.type
        )
        # A retry does not end a question to a person.
        if not is_being_retried or stored_observations(status)[condition.type].cause in causes.ASKS_PERSON:
            yield _of_condition(status, condition)


def _of_condition(status: WorkspaceStatus, condition: Condition) -> Classification:
    reason = condition.reason
    entry = reasons.REASONS.get(reason)
    title = entry.description if entry is not None and entry.ends else condition.message
    stored = stored_observations(status)[condition.type]
    if reason == reasons.WAITING_FOR_CLUSTER_OPERATION or stored.cause in causes.OF_MISSING:
        title = advice_for(stored).title  # The cause is more exact than the reason.
    found = Classification(
        "waiting", reason, title, condition.last_transition_time, message=condition.message
    )
    if stored.cause in causes.OF_MISSING:
        found = _of_failed_job(status, condition.type, found) if reason in _RETRIED else found
        state: State = "attention" if stored.cause in causes.ASKS_PERSON else "waiting"
        return found._replace(state=state, summary=title, cause=stored.cause)
    if reason in _RETRIED:
        return _of_failed_job(status, condition.type, found)
    if reason == reasons.MEMBER_CREATION_FAILED:
        return found._replace(state="failed", summary=condition.message)
    if reason in reasons.APPROVAL_WAITS:
        return found._replace(state="attention", summary="a plan waits for approval")
    if is_abnormal(condition) and reason not in _TRANSIENT:
        return found._replace(state="attention")
    if stored.cause == causes.NOT_REPLACED:
        return found._replace(state="attention", summary=condition.message)
    return found


def _of_failed_job(status: WorkspaceStatus, type_: str, found: Classification) -> Classification:
    """A failed Job needs a person only if the controller cannot try again, as with a destroy that has no inputs."""
    # A check runs again on its schedule, even if no retry is due.
    is_check = type_ == types.DRIFT_JOB_SUCCEEDED
    run = status.last_run
    if run is None or condition_type(run.operation) != type_ or not (run.retry_time or is_check):
        return found._replace(state="failed" if is_check else "attention")
    summary = f"{run.operation}: {run.error.summary}" if run.error and run.error.summary else found.summary
    return found._replace(state="failed", summary=summary, job=run.job, retry_time=run.retry_time)


def _last_error(status: WorkspaceStatus, *, deleting: bool) -> str:
    run = status.last_run
    if run is None or run.error is None or (deleting and run.operation != "destroy"):
        return ""
    if not any(failures.operation == run.operation for failures in status.failures or ()):
        return ""  # The Job was interrupted, or stopped for an approval.
    stored = stored_observations(status).get(condition_type(run.operation))
    if stored is not None and stored.cause in causes.ENDS_BY_ITSELF:
        return ""
    return f"the last {run.operation} failed: {run.error.summary or 'it reported no error'}"


def _idle(obj: Object, status: WorkspaceStatus, conditions: Conditions) -> Classification:
    """Classify an object that has no Job, and no condition that reports a problem or a wait."""
    if (deleting := conditions.get(types.DELETING)) and deleting.status == types.TRUE:
        # The deletion is held, or the API server rejects one of its steps.
        cause = stored_observations(status)[types.DELETING].finding
        return Classification("attention", deleting.reason, cause, deleting.last_transition_time)
    ready = conditions.get(types.READY)
    if ready is None or is_deleting(obj) or status.observed_generation != generation_of(obj):
        return Classification("waiting", "NotReconciled", "not reconciled yet")
    if ready.status != types.TRUE:
        return Classification("waiting", ready.reason, ready.message, ready.last_transition_time)
    return Classification("ready", ready.reason, since=ready.last_transition_time)


# What Cluster API reports about a machine


def machine_name(obj: Object) -> str:
    """Return the name of the Machine for `with_machine`, or "" if the object has none or is terminating."""
    reference = owner_reference(obj, MACHINE)
    return reference.name if reference and not is_deleting(obj) else ""


def with_machine(own: Classification, machine: Object, now: datetime) -> Classification:
    """Return the problem or wait of a TerraformMachine's Machine if it is more urgent than `own`, or else `own`.

    A Machine makes an object need a person only after its `outage_deadline`, because its Node may return, or a
    MachineHealthCheck may replace it. A paused object stays paused, because Cluster API may have stopped
    updating the Machine.
    """
    found = classify_machine(machine, now)
    if found is None or own.state == "paused":
        return own
    if own.cause == causes.AWAITING_REPLACEMENT and (found.state, found.reason) == (
        "failed",
        causes.NODE_UNHEALTHY,
    ):
        return own
    return min(own, found, key=_urgency)._replace(last_error=own.last_error)


def classify_machine(machine: Object, now: datetime) -> Classification | None:
    """Return the problem or wait that Cluster API reports for a Machine. `now` decides only its state."""
    if deleted := deletion_timestamp_of(machine):
        summary = " ".join(("its Machine is being deleted.", *deletion_progress(machine)))
        state: State = "waiting" if now - deleted < _SLOW_DELETION else "failed"
        return Classification(state, "OwnerDeleting", summary, deleted)
    if not machine.get("status"):
        return None
    if node := unhealthy_node(machine):
        summary = f"Node {node_name(machine)} is unhealthy. {node.condition.get('message') or ''}"
        if is_exempt(machine):
            summary = (
                f"Node {node_name(machine)} is unhealthy, and its Machine is not replaced automatically."
            )
        deadline = outage_deadline(machine)
        state = "attention" if deadline and now >= deadline else "failed"
        return Classification(state, causes.NODE_UNHEALTHY, " ".join(summary.split()), node.since)
    if not node_name(machine):
        return _without_node(machine, now)
    if failure := component_failure(machine):
        return Classification("failed", "OwnerUnhealthy", failure)
    if mismatch := kubelet_mismatch(machine):
        return Classification("failed", "KubeletVersionMismatch", mismatch)
    return None


def outage_deadline(machine: Object) -> datetime | None:
    """Return from when a Machine whose Node is down needs a person, or None if its Node is not down.

    A Node that reports that it is not Ready counts only if no health check replaces its Machine.
    """
    node = silent_node(machine)
    if node is None:
        return not_ready_deadline(machine) if is_exempt(machine) else None
    return node.since + (EXEMPT_OUTAGE if is_exempt(machine) else _LONG_OUTAGE)


def _without_node(machine: Object, now: datetime) -> Classification:
    since = provisioned_at(machine)
    found = Classification("waiting", "WaitingForNode", "its Node has not joined the cluster", since)
    if owner_condition(machine, "HealthCheckSucceeded").get("status") == types.FALSE:
        return found._replace(state="failed")
    if labels.CONTROL_PLANE in labels_of(machine) and since and now - since > _SLOW_JOIN:
        return found._replace(state="failed")
    return found
