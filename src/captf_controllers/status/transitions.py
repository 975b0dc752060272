"""Pure functions that derive events from the condition changes of one reconcile.

The conditions before the reconcile are compared with those after it. Each condition type produces at most one
event per reconcile, and only on a transition. These events report the start and the end of a problem or a wait. The
outcome of a Job is not a transition: `reconcile.report.job_events` reports it when it is recorded.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Final

from captf_controllers.api import causes, reasons
from captf_controllers.api import conditions as types
from captf_controllers.api.catalog import Is
from captf_controllers.api.workspace import Condition
from captf_controllers.status.conditions import MESSAGE_LENGTH, changed
from captf_controllers.status.events import EventType
from captf_controllers.status.observation import Observation, Observations

#: These types produce no events, because they summarize other conditions or repeat the object's metadata.
_TYPES_WITHOUT_EVENTS: Final = frozenset(
    {types.READY, types.RECONCILING, types.STALLED, types.INPUTS_APPLIED, types.DELETING}
)
_JOB_TYPES: Final = frozenset({types.APPLY_JOB_SUCCEEDED, types.DRIFT_JOB_SUCCEEDED})
_FALSE_EVENTS: Final = {
    types.STATE_READABLE: reasons.EVENT_STATE_UNREADABLE,
    types.OUTPUTS_VALID: reasons.OUTPUTS_INVALID,
    types.IDENTITY_ALLOWED: reasons.IDENTITY_NOT_ALLOWED,
}
_OWN_EVENTS: Final = {name: entry.event for name, entry in reasons.REASONS.items() if entry.event}
_BAD_WHILE_UNKNOWN: Final = reasons.REASONS.that(Is.BAD_WHILE_UNKNOWN)
_INFORMATIONAL: Final = reasons.REASONS.that(Is.EXPECTED, Is.CONSEQUENCE, Is.JOB_WAIT)


@dataclass(frozen=True, slots=True)
class EventSpec:
    """An event to emit; ``job`` names the Job it is related to, if any."""

    type: EventType
    reason: str
    note: str
    job: str = ""


def transition_events(
    before: Observations, after: Observations, finished_jobs: Collection[str], details: str
) -> list[EventSpec]:
    """Return the events for the changes between two sets of conditions, in the order of `after`.

    Args:
        finished_jobs: a condition that reports the outcome of one of these Jobs has no event.
        details: the sentence that replaces the next steps in a long note.
    """
    relevant = (
        one
        for one in after.values()
        if one.type in types.OWNED_TYPES and one.type not in _TYPES_WITHOUT_EVENTS
    )
    events = []
    for condition in relevant:
        if event := _event(before.get(condition.type), condition, finished_jobs):
            if len(event.note) > MESSAGE_LENGTH and condition.detail:
                cause = condition._replace(message=f"{condition.detail}. {details}")
                event = replace(event, note=condition_note(cause))
            events.append(event)
    return events


def is_abnormal(condition: Condition | Observation | None) -> bool:
    """Return whether the condition reports a problem, so that a change to it produces a Warning event."""
    if condition is None or condition.reason in _INFORMATIONAL:
        return False
    if condition.status == types.UNKNOWN:
        return condition.reason in _BAD_WHILE_UNKNOWN
    negative = condition.type in types.NEGATIVE_POLARITY
    return negative if condition.status == types.TRUE else not negative


def condition_note(condition: Observation) -> str:
    """Return the default message of an event about a condition: `<type>: <status>/<reason>: <message>`."""
    head = f"{condition.type}: {condition.status}/{condition.reason}"
    return f"{head}: {condition.message}" if condition.message else head


def _event(before: Observation | None, now: Observation, finished: Collection[str]) -> EventSpec | None:
    if now.type == types.PAUSED:
        return _pause(before, now) if changed(before, now) else None
    if now.type == types.RESTORE_JOB_SUCCEEDED:
        return _restore(before, now)
    if now.type in _JOB_TYPES:
        return None if now.job in finished else _job_problem(before, now)
    if now.type == types.DRIFT_DETECTED:
        return _drift(before, now)
    if now.type == types.INFRASTRUCTURE_HEALTHY:
        return _health(before, now)
    if now.cause == causes.SHARED_INSTANCE and _changed_or_reworded(before, now):
        return EventSpec("Warning", reasons.EVENT_CONDITION_CHANGED, now.message)
    if now.type in _FALSE_EVENTS and now.status == types.FALSE:
        own = _OWN_EVENTS.get(now.reason) if now.type == types.STATE_READABLE else None
        reason = own or _FALSE_EVENTS[now.type]
        return (
            EventSpec("Warning", reason, condition_note(now)) if _changed_or_reworded(before, now) else None
        )
    return _default(before, now)


def _changed_or_reworded(before: Observation | None, now: Observation) -> bool:
    return before is None or changed(before, now) or before.message != now.message


def _default(before: Observation | None, now: Observation) -> EventSpec | None:
    bad = is_abnormal(now)
    if not changed(before, now) or not (bad or is_abnormal(before)):
        return None
    return EventSpec("Warning" if bad else "Normal", reasons.EVENT_CONDITION_CHANGED, condition_note(now))


def _pause(before: Observation | None, now: Observation) -> EventSpec | None:
    if now.reason in reasons.SIDE_EFFECTS:
        return EventSpec("Warning", now.reason, f"The deletion is held: {now.message}")
    if now.status == types.TRUE:
        return EventSpec("Normal", now.reason, now.message)
    return EventSpec("Normal", reasons.EVENT_RESUMED, "Reconciliation has resumed") if before else None


def _restore(before: Observation | None, now: Observation) -> EventSpec | None:
    if now.reason in reasons.WAITS:
        return _wait(before, now)
    if now.job:
        return None
    return _default(before, now)


def _wait(before: Observation | None, now: Observation) -> EventSpec | None:
    if before is not None and before.reason == now.reason:
        return None
    return EventSpec("Normal", now.reason, condition_note(now))


def _job_problem(before: Observation | None, now: Observation) -> EventSpec | None:
    """Return the event for a Job that waits, cannot start or has disappeared."""
    if now.reason in reasons.WAITS:
        return _wait(before, now)
    if not is_abnormal(now) or now.reason in reasons.APPROVAL_WAITS:
        return None
    if now.status == types.UNKNOWN:
        return _default(before, now)
    if (
        before is not None
        and not changed(before, now)
        and (before.job or before.finding) == (now.job or now.finding)
    ):
        return None
    if now.type == types.DRIFT_JOB_SUCCEEDED and now.reason == reasons.IMAGE_PULL_FAILED:
        return None  # The check continues with a fallback image, or fails with an event of its own.
    if now.type == types.DRIFT_JOB_SUCCEEDED and not now.job:
        return _default(before, now)
    return EventSpec("Warning", reasons.EVENT_JOB_FAILED, condition_note(now), now.job)


def _drift(before: Observation | None, now: Observation) -> EventSpec | None:
    if now.status == types.TRUE:
        known = before is not None and before.status == types.TRUE and before.finding == now.finding
        return None if known else EventSpec("Warning", reasons.EVENT_DRIFT_DETECTED, condition_note(now))
    if before is not None and before.status == types.TRUE and now.status == types.FALSE:
        return EventSpec("Normal", reasons.EVENT_DRIFT_RESOLVED, condition_note(now))
    return _default(before, now)


def _health(before: Observation | None, now: Observation) -> EventSpec | None:
    if not changed(before, now):
        return None
    if now.status == types.TRUE and is_abnormal(before):
        return EventSpec("Normal", reasons.EVENT_INSTANCE_HEALTHY, condition_note(now))
    if now.status == types.FALSE and now.reason in _OWN_EVENTS:
        return EventSpec("Warning", _OWN_EVENTS[now.reason], condition_note(now))
    return _default(before, now)
