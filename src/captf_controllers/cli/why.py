"""``captf why``: explain what an object waits for, since when, and which commands unblock it.

For a deleting object, this module runs the controller's decision function on the same facts, but does not execute the
step. For a live object, it explains the conditions. The package `observe` reads the object and describes its waits.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from datetime import datetime, timedelta

from msgspec.structs import replace

from captf_controllers.api import annotations as keys
from captf_controllers.api import conditions as types
from captf_controllers.api import labels, reasons
from captf_controllers.api.conditions import FALSE, TRUE
from captf_controllers.api.workspace import OPERATIONS
from captf_controllers.cli.diagnosis import Diagnosis, Finding, age, when
from captf_controllers.cli.inspection import Inspection
from captf_controllers.cli.owner_health import owner_findings
from captf_controllers.cli.problems import problem_conditions
from captf_controllers.deletion.decision import AdoptRetained, Cleanup, Start, Step, decide, decide_blocked
from captf_controllers.jobs.operations import BACKGROUND, condition_type
from captf_controllers.jobs.views import JobView
from captf_controllers.observe import descriptions, messages, recovery, suggestions, waits
from captf_controllers.observe.descriptions import Description
from captf_controllers.observe.evidence import (
    NO_CREDENTIALS,
    TERMINATING,
    Facts,
)
from captf_controllers.observe.recovery import RecoveryOption
from captf_controllers.observe.waits import AWAITING_RESCUE, Wait
from captf_controllers.status.conditions import CONSEQUENCES
from captf_controllers.status.observation import Observation
from captf_runtime.objects import (
    deletion_timestamp_of,
    finalizers_of,
    generation_of,
    labels_of,
    parse_time,
)

#: A creation or deletion that no manager has observed after this time is reported as `NotReconciled`.
FIRST_RECONCILE_TIMEOUT = timedelta(seconds=30)
#: A deletion step that is due but has not happened after this time is reported as `NotReconciled`.
DUE_STEP_TIMEOUT = timedelta(minutes=3)
#: A leader that has not renewed its election Lease for this long is reported as inactive.
LEASE_AGE = timedelta(seconds=30)

#: The operations whose Job the object waits for. Refresh and drift Jobs run in the background.
_AWAITED = frozenset(OPERATIONS) - BACKGROUND


def diagnose(inspection: Inspection) -> Diagnosis:
    """Return the findings for an inspected object. This function only reads from the API server."""
    findings = list(_deleting(inspection) if inspection.deleting else _live(inspection))
    if not_reconciled := _not_reconciled(inspection, findings):
        findings.insert(0, not_reconciled)
    return Diagnosis(
        kind=inspection.subject.kind,
        namespace=inspection.namespace,
        name=inspection.name,
        uid=inspection.uid,
        now=inspection.now,
        deleting_since=deletion_timestamp_of(inspection.obj),
        summary=findings[0].title if findings else _healthy_summary(inspection),
        findings=tuple(findings),
        notes=tuple(_notes(inspection)),
        not_read=inspection.not_read,
    )


# Deleting objects ----------------------------------------------------------------------------------


def _deleting(inspection: Inspection) -> Iterator[Finding]:
    if not inspection.held_by_captf:
        left = ", ".join(finalizers_of(inspection.obj)) or "none"
        yield Finding(
            "OtherFinalizers",
            "waiting for the finalizers of other controllers",
            f"CAPTF has removed its finalizer. Remaining finalizers: {left}.",
            ends="their controllers remove them",
            options=tuple(suggestions.remaining_finalizers(inspection)),
        )
    elif inspection.paused and not inspection.external:
        yield _paused(inspection)
        if inspection.active is not None:
            yield _job_running(inspection, inspection.active)
    elif job := inspection.active:
        yield _job_running(inspection, job)
        recorded = inspection.recorded_conditions.get(condition_type(job.op)) if job.op else None
        if recorded and recorded.reason in (reasons.JOB_CANNOT_START, reasons.IMAGE_PULL_FAILED):
            yield _explained(inspection, recorded)
    elif (
        inspection.external
        and inspection.namespace_terminating
        and inspection.kept
        and inspection.kept.states
        and inspection.facts
    ):
        yield from _waiting(inspection, waits.for_rescue(inspection.subject, can_abandon=False))
    elif inspection.external:
        yield _external_release(inspection)
    elif inspection.facts is None:
        yield from list(_deletion_from_conditions(inspection)) or [
            Finding("Deleting", "the deletion is in progress", ends="the next reconcile finishes it")
        ]
    else:
        yield from _decided(inspection, inspection.facts)
        if rejected := _deleting_condition(inspection, messages.STEP_REJECTED):
            ends = "the error above is fixed; every reconcile retries the step"
            yield Finding("Deleting", "a step of the deletion failed", rejected.message, ends=ends)
        if (lock := inspection.foreign_lock) and inspection.state:
            yield _explained(
                inspection, Observation(types.STATE_READABLE, FALSE, reasons.STATE_LOCKED, lock.message)
            )


def _deleting_condition(inspection: Inspection, *causes: str) -> Observation | None:
    """Return the recorded `Deleting` condition if it has one of the given causes."""
    recorded = inspection.recorded_conditions.get(types.DELETING)
    return recorded if recorded and recorded.cause in causes else None


def next_step(inspection: Inspection, facts: Facts) -> Step:
    """Return the controller's decision about a deleting object.

    If the step starts a Job, the result accounts for the blocker that stopped the controller's last attempt. Such a
    blocker also shows that the backoff has ended, which a retry request or a correction can bring forward.
    """
    if waits.recorded_blocker(facts.subject, inspection.recorded_conditions, "destroy"):
        facts = dataclasses.replace(facts, destroy_backoff=0.0)
    step = decide(facts)
    if isinstance(step, Start) and (
        blocker := waits.recorded_blocker(facts.subject, inspection.recorded_conditions, step.operation)
    ):
        return decide_blocked(facts, step.operation, blocker)
    return step


def _decided(inspection: Inspection, facts: Facts) -> Iterator[Finding]:
    match step := next_step(inspection, facts):
        case Cleanup():
            yield _cleanup(inspection, step)
        case AdoptRetained(uid):
            yield Finding(
                "AdoptRetained",
                "adopting the state of an earlier object with the same name",
                f"spec.adoptRetainedState is true; the earlier object's UID is {uid}.",
                ends="the next reconcile adopts the Secrets",
                due=True,
            )
        case Start(operation):
            message = ""
            if stopped := _deleting_condition(inspection, messages.NOT_STARTED):
                message = stopped.detail
            elif facts.failed_destroy and operation == "destroy":
                message = (
                    f"The last destroy failed ({facts.failed_destroy.reason}), and its backoff has ended."
                )
            yield Finding(
                f"{operation.capitalize()}Due",
                f"a {operation} Job is due",
                message,
                ends="the next reconcile starts the Job",
                options=suggestions.with_details(inspection, step.options),
                due=True,
            )
        case Wait():
            yield from _waiting(inspection, step)


def _waiting(inspection: Inspection, wait: Wait) -> Iterator[Finding]:
    first, *others = wait.conditions
    # The options of a held deletion replace those that a live object has for the same reason.
    suggested = (
        ()
        if first.type == types.STATE_READABLE
        else suggestions.options_for(
            inspection, first.cause if first.type == types.DELETING else first.reason
        )
    )
    yield Finding(
        wait.code,
        wait.title,
        wait.cause,
        since=_since(inspection, first),
        ends=wait.ends,
        next_attempt=inspection.retry_at("destroy") if wait.reason == "DeletingBackoff" else None,
        options=(*suggested, *suggestions.with_details(inspection, wait.options)),
    )
    yield from (_explained(inspection, other) for other in others)


def _cleanup(inspection: Inspection, step: Cleanup) -> Finding:
    titles = {
        "destroyed": "the destroy succeeded; the state and inputs will be deleted",
        "no-state": "there is nothing to destroy; the finalizer will be removed",
        "abandoned": "the infrastructure is abandoned; the finalizer will be removed without a destroy",
        "retained": "the infrastructure is retained; the finalizer will be removed and the state kept",
        "released": "the state belongs to an earlier object; the finalizer will be removed and the state kept",
    }
    details = {
        "abandoned": f"Cause: {step.cause}.",
        "retained": "The effective deletionPolicy is Retain, or the state was pushed and never applied.",
        "released": f"The Secrets have the label {labels.RETAINED_FROM_UID}={step.retaining_uid}.",
    }
    message = details.get(step.mode, "")
    if inspection.lease is not None:
        message = f"{message} Job {inspection.lease.holder} still holds its run lease.".strip()
        ends = "that Job and its pods have finished"
        return Finding(
            "RunLeaseLive",
            titles[step.mode],
            message,
            ends=ends,
            options=tuple(suggestions.show_lease(inspection)),
        )
    code = step.mode.title().replace("-", "")
    return Finding(
        code, titles[step.mode], message, ends="the next reconcile removes the finalizer", due=True
    )


def _external_release(inspection: Inspection) -> Finding:
    message = f"The annotation {keys.MANAGED_BY} is set: nothing is destroyed, and the state is kept."
    if inspection.lease is not None:
        message += f" Job {inspection.lease.holder} still holds its run lease."
    return Finding(
        "ExternallyManaged",
        "the object is externally managed; the finalizer will be removed without a destroy",
        message,
        ends="the next reconcile removes the finalizer"
        if inspection.lease is None
        else "that Job has finished",
        due=inspection.lease is None,
    )


def _deletion_from_conditions(inspection: Inspection) -> Iterator[Finding]:
    """Explain a deletion from its conditions, for a user who may not read its Secrets."""
    conditions, subject = inspection.recorded_conditions, inspection.subject
    assumed = Facts(subject=subject, retain_loses_state=inspection.namespace_terminating)
    if held := _deleting_condition(inspection, *reasons.SIDE_EFFECTS, AWAITING_RESCUE):
        wait = waits.for_rescue(subject, can_abandon=not inspection.external)
        if (side_effect := inspection.previous.side_effect) is not None and held.cause != AWAITING_RESCUE:
            wait = waits.for_side_effect(assumed, side_effect)
        yield from _waiting(inspection, wait)
    elif (blocked := conditions.get(types.DELETION_BLOCKED)) and blocked.status == TRUE:
        yield _explained(inspection, blocked)
    elif (state := conditions.get(types.STATE_READABLE)) and state.reason in reasons.STATE_HOLDS:
        restore = () if state.reason == reasons.APPLY_OUTCOME_UNKNOWN else (recovery.restore(subject),)
        yield _with_options(inspection, state, (*restore, *recovery.without_destroy(assumed)))
    else:
        deleting, apply = conditions.get(types.DELETING), conditions.get(types.APPLY_JOB_SUCCEEDED)
        if apply and apply.status != FALSE and apply.reason not in reasons.WAITS:
            apply = None
        if deleting and deleting.status == TRUE and (deleting.cause or apply is None):
            since = _since(inspection, deleting)
            options = recovery.without_destroy(
                assumed, abandonable=deleting.cause in (NO_CREDENTIALS, TERMINATING)
            )
            yield Finding(
                "Deleting", "the deletion is waiting", deleting.finding, since=since, options=options
            )
        if apply:
            abandonable = apply.status == FALSE or apply.cause == reasons.DESTROY_FAILED
            options = recovery.without_destroy(assumed, abandonable=abandonable)
            retry_at = inspection.retry_at("destroy")
            if apply.status == FALSE and apply.job and retry_at is not None and not inspection.active:
                options = (recovery.retry(subject), *options)
            yield _with_options(inspection, apply, options)


def _with_options(
    inspection: Inspection, condition: Observation, options: tuple[RecoveryOption, ...]
) -> Finding:
    return replace(
        _explained(inspection, condition),
        next_attempt=None,
        options=suggestions.with_details(inspection, options),
    )


# Live objects --------------------------------------------------------------------------------------


def _live(inspection: Inspection) -> Iterator[Finding]:
    """Yield the findings of an object that is not being deleted: its own, then those of its owner."""
    if inspection.external:
        yield _described("ExternallyManaged", descriptions.externally_managed(inspection))
        return
    if inspection.paused:
        yield _paused(inspection)
    if inspection.active is not None and inspection.active.op in _AWAITED:
        yield _job_running(inspection, inspection.active)
    causes = list(
        problem_conditions(
            inspection.conditions, inspection.active.op if inspection.active else "", deleting=False
        )
    )
    shown = [one.type for one in causes if one.reason not in CONSEQUENCES]
    if not (shown or inspection.paused or inspection.active):
        pending = inspection.conditions.reason(types.INPUTS_APPLIED) == reasons.APPLY_PENDING
        shown = [causes[0].type] if causes else [types.INPUTS_APPLIED] if pending else []
    yield from (_explained(inspection, inspection.recorded_conditions[type_]) for type_ in shown)
    yield from owner_findings(inspection)


def _explained(inspection: Inspection, condition: Observation) -> Finding:
    title, ends = waits.title_and_end(condition)
    next_attempt = descriptions.next_attempt(inspection, condition)
    retry = (recovery.retry(inspection.subject),) if next_attempt is not None else ()
    return Finding(
        condition.reason,
        title,
        condition.finding,
        since=_since(inspection, condition),
        ends=ends,
        next_attempt=next_attempt,
        options=(*suggestions.options_for(inspection, condition.reason), *retry),
    )


# Live and deleting objects---------------------------------------------------------------------------


def _described(code: str, found: Description, since: datetime | None = None) -> Finding:
    return Finding(code, found.title, found.cause, since=since, ends=found.ends, options=found.options)


def _paused(inspection: Inspection) -> Finding:
    since = _since(inspection, Observation(types.PAUSED, TRUE, reasons.PAUSED))
    return _described(reasons.PAUSED, descriptions.paused(inspection), since)


def _job_running(inspection: Inspection, job: JobView) -> Finding:
    return _described("JobRunning", descriptions.job_running(inspection, job), job.started or job.created)


def _not_reconciled(inspection: Inspection, findings: list[Finding]) -> Finding | None:
    """Return a `NotReconciled` finding if no manager appears to reconcile the object."""
    if inspection.external or (inspection.deleting and not inspection.held_by_captf):
        return None
    deleted = deletion_timestamp_of(inspection.obj)
    if deleted is not None:
        observed = inspection.conditions.is_true(types.DELETING)
        due = bool(findings) and findings[0].due
        if observed and (not due or inspection.now - _due_since(inspection, deleted) < DUE_STEP_TIMEOUT):
            return None
        if not observed and inspection.now - deleted < FIRST_RECONCILE_TIMEOUT:
            return None
        title = (
            "no manager has observed the deletion"
            if not observed
            else "the next step of the deletion is overdue"
        )
    elif not inspection.conditions.items:
        if inspection.now - inspection.created < FIRST_RECONCILE_TIMEOUT:
            return None
        title = "no manager has reconciled the object"
    elif generation_of(inspection.obj) > (inspection.status.observed_generation or 0):
        title = "no manager has reconciled the latest spec"
    else:
        return None
    wanted = labels_of(inspection.obj).get(labels.WATCH_FILTER)
    label = f"{labels.WATCH_FILTER}={wanted}" if wanted else f"no label {labels.WATCH_FILTER}"
    message = (
        f"{_managers(inspection)} A manager with --namespace reconciles only that namespace, and one with "
        f"--watch-filter only objects with a matching label. This object has {label}."
    )
    return Finding(
        "NotReconciled",
        title,
        message,
        ends="a manager reconciles the object",
        options=(suggestions.FIND_MANAGER,),
    )


def _due_since(inspection: Inspection, deleted: datetime) -> datetime:
    """Return the time since which the manager should have taken the next step of an object's deletion.

    That is the newest of: the deletion, a write to the object, the end of a Job, and the end of the destroy backoff.
    """
    fields = (inspection.obj.get("metadata") or {}).get("managedFields") or []
    times = [deleted, *(parse_time(entry["time"]) for entry in fields if entry.get("time"))]
    times += [job.finished_at for job in inspection.jobs.finished]
    return max(*times, inspection.retry_at("destroy") or deleted)


def _managers(inspection: Inspection) -> str:
    """Describe the running managers, based on their leader election Leases."""
    if (leases := inspection.election_leases()) is None:
        return "You may not list Leases, so it is unknown whether a manager is running."
    statuses = []
    for lease in leases:
        spec, where = lease.get("spec") or {}, f"in namespace {lease['metadata']['namespace']}"
        since_renewal = inspection.now - parse_time(
            spec.get("renewTime") or lease["metadata"]["creationTimestamp"]
        )
        if not (holder := spec.get("holderIdentity")):
            statuses.append(f"the election Lease {where} has no leader")
        elif since_renewal > LEASE_AGE:
            statuses.append(f"{holder} {where} has not renewed its Lease for {age(since_renewal)}")
        else:
            statuses.append(f"{holder} is the leader {where}")
    return f"Managers: {'; '.join(statuses)}." if statuses else "No manager with leader election was found."


def _notes(inspection: Inspection) -> Iterator[str]:
    abandon = inspection.annotation(keys.ABANDON_INFRASTRUCTURE)
    held = inspection.hold is not None
    if abandon == inspection.uid and not inspection.deleting:
        yield (
            f"{keys.ABANDON_INFRASTRUCTURE} is set: if a deletion of this object is held or its destroy "
            "fails, the infrastructure is left running and untracked"
        )
    elif abandon == inspection.uid and inspection.facts is not None and inspection.active is None:
        if isinstance(next_step(inspection, inspection.facts), Start):
            yield f"{keys.ABANDON_INFRASTRUCTURE} takes effect only if the destroy fails or cannot start"
    elif abandon is not None and abandon != inspection.uid and not held:
        yield f"{keys.ABANDON_INFRASTRUCTURE} is ignored: its value is not this object's UID {inspection.uid}"
    if not inspection.deleting and inspection.config.deletion_policy == "Retain":
        yield "a deletion keeps the infrastructure and its state: the effective deletionPolicy is Retain"
    restore = inspection.annotation(keys.RESTORE_STATE)
    if restore and inspection.deleting and inspection.facts is not None and not held:
        yield f"{keys.RESTORE_STATE} is ignored, because the object is being deleted and the deletion is not held"
    waited = any(one.reason == reasons.WAITING_FOR_RUN_LEASE for one in inspection.conditions.items)
    if waited and inspection.lease is None and not inspection.not_read:
        yield "the controller last reported a wait for the run lease, but the lease is free now"
    for request in inspection.status.run_requests or ():
        if request.is_open:
            yield f"a {request.type} request is {request.phase.lower()}. {request.message or ''}".strip()
    if inspection.active is not None and inspection.active.op not in _AWAITED:
        since = when(inspection.active.started or inspection.active.created, inspection.now)
        yield f"{inspection.active.op} Job {inspection.active.name} has been running since {since}"


def _healthy_summary(inspection: Inspection) -> str:
    ready = inspection.conditions.get(types.READY)
    if ready is None:
        return "the object is new and has not been reconciled yet"
    if ready.status == TRUE:
        return f"no problems found; Ready since {when(ready.last_transition_time, inspection.now)}"
    return f"no problems found; Ready is {ready.status} ({ready.reason})"


def _since(inspection: Inspection, condition: Observation) -> datetime | None:
    """Return the transition time of a condition, or None if the object does not have this status and reason yet."""
    stored = inspection.conditions.get(condition.type)
    if stored is None or stored.status != condition.status or stored.reason != condition.reason:
        return None
    return stored.last_transition_time
