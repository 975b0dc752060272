"""``captf timeline``: draw the history of an object from the Jobs, plans and events that still exist.

A period with an unknown end is drawn as a point. Notes below the chart report data that is known to be missing.
"""

from __future__ import annotations

import json
import shutil
import textwrap
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, Final, Literal, NamedTuple

import msgspec

from captf_controllers.advice.classification import Classification, classify
from captf_controllers.api import reasons, storage_keys
from captf_controllers.api.kinds import TERRAFORM_PLAN
from captf_controllers.approvals.plans import PlanView, owned_plans
from captf_controllers.cli.connection import Connection, permission
from captf_controllers.cli.documents import FORMATS, print_document
from captf_controllers.cli.screens.canvas import PAGE, SHADED, SOLID, Line, Span, Tone, draw, table, wrapped
from captf_controllers.cli.target import Target
from captf_controllers.cli.why.diagnosis import age
from captf_controllers.jobs.outcomes import outcome_from_annotations
from captf_controllers.jobs.views import JobView, owner_selector, view_job
from captf_runtime.client.errors import Forbidden
from captf_runtime.objects import EVENTS_V1, JOB, Kind, Object, format_time, parse_time, uid_of

#: Events that are omitted, because the bar of their Job or plan shows the same information.
_DRAWN: Final = {
    reasons.EVENT_JOB_CREATED,
    reasons.EVENT_JOB_SUCCEEDED,
    reasons.DESTRUCTIVE_PLAN_BLOCKED,
    "RunStarted",
}
_DECIDED: Final = {reasons.EVENT_PLAN_APPROVED, reasons.EVENT_PLAN_SUPERSEDED}
_TONES: Final[dict[str, Tone]] = {
    "succeeded": "green",
    "running": "blue",
    "failed": "red",
    "deadline": "red",
    "warning": "red",
    "approval": "magenta",
    "event": "faint",
}


class Bar(msgspec.Struct, frozen=True):
    """A period on the timeline, or a point in time if ``end`` is None. ``result`` is set only for Jobs."""

    type: Literal["job", "wait", "approval", "event", "warning"]
    name: str
    start: datetime
    end: datetime | None = None
    detail: str = ""
    result: str | None = None


class Timeline(msgspec.Struct, frozen=True):
    """The history of one object. ``missing`` contains notes about data that could not be shown."""

    kind: str
    namespace: str
    name: str
    start: datetime
    end: datetime
    bars: list[Bar]
    missing: list[str]


class _Event(NamedTuple):
    time: datetime
    reason: str
    warning: bool
    note: str
    job: str

    @classmethod
    def of(cls, event: Object) -> _Event:
        time = parse_time(event.get("eventTime") or event["metadata"]["creationTimestamp"])
        repeated = f"({series['count']} times) " if (series := event.get("series")) else ""
        job = event.get("related", {}).get("name", "")
        # Remove the names of the condition and the Job, to leave room for the error.
        note = repeated + event.get("note", "").split(f"Job {job}: ", 1)[-1]
        return cls(time, event.get("reason", ""), event.get("type") == "Warning", note, job)


def show(connection: Connection, target: Target, since: float | None, output: str) -> None:
    timeline = read(connection, target, since)
    if output in FORMATS:
        print_document(json.dumps(msgspec.to_builtins(timeline), indent=2), output)
    else:
        width = PAGE if output == "svg" else shutil.get_terminal_size((PAGE, 24)).columns
        draw(screen(timeline, width), output)


def read(connection: Connection, target: Target, since: float | None) -> Timeline:
    """Build the timeline of an object, limited to the last ``since`` seconds if that is given.

    Kinds that the user may not list are omitted and reported in `Timeline.missing`.
    """
    obj, missing = connection.get(target), []
    uid, metadata = uid_of(obj), obj["metadata"]

    def listed(kind: Kind, **selector: Any) -> list[Object]:
        try:
            return connection.client.list(kind, connection.namespace, **selector).items
        except Forbidden as error:
            missing.append(f"You may not {permission(error)}.")
            return []

    views = map(view_job, listed(JOB, label_selector=owner_selector(target.kind, target.name)))
    events = sorted(map(_Event.of, listed(EVENTS_V1, field_selector=f"regarding.uid={uid}")))
    history = _History(
        sorted(
            (job for job in views if job.owner_uid == uid), key=lambda job: (job.created, job.attempt or 0)
        ),
        owned_plans(listed(TERRAFORM_PLAN), uid),
        # Job times have whole seconds. With microseconds, an event could sort after the Job that followed it.
        [event._replace(time=event.time.replace(microsecond=0)) for event in events],
        classify(obj),
        parse_time(metadata["creationTimestamp"]),
        connection.clock.now().replace(microsecond=0),
    )
    stamps = {"Created": "creationTimestamp", "Deleted": "deletionTimestamp"}
    bars = [Bar("event", name, parse_time(metadata[key])) for name, key in stamps.items() if key in metadata]
    bars = sorted([*bars, *history.bars()], key=lambda bar: (bar.start, bar.end or bar.start))
    # The clock of this machine may be behind the cluster's.
    start, end = bars[0].start, max(history.now, *(bar.end or bar.start for bar in bars), bars[-1].start)
    if since is not None and since < (end - start).total_seconds():
        start = end - timedelta(seconds=since)
    bars = [bar for bar in bars if (bar.end or bar.start) >= start]
    return Timeline(
        target.kind, connection.namespace, target.name, start, end, bars, [*missing, *history.missing()]
    )


@dataclass(frozen=True, slots=True)
class _History:
    """The Jobs, plans and events of an object that still exist. Jobs and events are sorted oldest first."""

    jobs: Sequence[JobView]
    plans: Sequence[PlanView]
    events: Sequence[_Event]
    status: Classification
    created: datetime
    now: datetime

    def bars(self) -> list[Bar]:
        bars = [*self._first_wait(), *self._jobs(), *map(self._approval, self.plans), *self._events()]
        present = self.status
        drawn = any(bar.type != "job" and bar.end == self.now for bar in bars)
        if present.since and present.state not in ("ready", "running") and not drawn:
            # lastTransitionTime changes only with the status, so it may be older than the current reason.
            ran = (job.finished for job in self.jobs if job.finished and job.op in ("apply", "destroy"))
            start = max([present.since, *ran])
            bars.append(Bar("wait", present.state, start, self.now, present.summary))
        return bars

    def missing(self) -> Iterator[str]:
        for op in sorted({job.op for job in self.jobs}):
            attempts = [job.attempt or 1 for job in self.jobs if job.op == op]
            if (gone := max(attempts) - len(attempts)) > 0:
                yield f"{gone} of {max(attempts)} {op} Jobs no longer exist and are not shown."
        known = (
            f"The oldest event is from {format_time(self.events[0].time)}"
            if self.events
            else "No event was found"
        )
        yield f"Past waits are derived from events, which expire. {known}."
        if not self.jobs:
            yield "No Job was found. Note that clusterctl move does not move Jobs."

    def _first_wait(self) -> Iterator[Bar]:
        """Yield the timeline bar for the wait before the object's first apply, for which no Event exists.

        An object that was moved from another cluster had no such wait.
        """
        provisioned = [event.time for event in self.events if event.reason == reasons.EVENT_PROVISIONED]
        for job in self.jobs[:1]:
            if (
                (job.op, job.attempt) == ("apply", 1)
                and provisioned
                and self.created < job.created < provisioned[0]
            ):
                yield Bar("wait", "waiting", self.created, job.created, "until the first apply")

    def _jobs(self) -> Iterator[Bar]:
        created = {(job.op, job.attempt): job.created for job in self.jobs}
        for job in self.jobs:
            name, current = f"{job.op} {job.attempt or ''}", job.name == self.status.job
            if job.finished is None:
                detail = (current and self.status.progress) or job.name
                yield Bar("job", name, job.created, self.now, detail, "running")
                continue
            ended = outcome_from_annotations(job)
            yield Bar("job", name, job.created, job.finished, job.name, ended.result_label)
            if current and (retry := self.status.retry_time):
                yield Bar("wait", "retry", job.finished, self.now, f"not before {format_time(retry)}")
            elif ended.counts_as_failure and (following := created.get((job.op, (job.attempt or 0) + 1))):
                yield Bar("wait", "retry", job.finished, following, f"until the next {job.op}")

    def _approval(self, plan: PlanView) -> Bar:
        if plan.phase == "Pending":
            return Bar("approval", "approval", plan.created, self.now, f"pending: {plan.name}")
        latest = min(
            (other.created for other in self.plans if other.created > plan.created), default=self.now
        )
        ends = [
            event.time
            for event in self.events
            if event.reason in _DECIDED and plan.created < event.time <= latest
        ]
        ends += [job.created for job in self.jobs if job.annotations.get(storage_keys.PLAN) == plan.name]
        verdict = f"by {plan.approved_by}" if plan.approved else "not approved"
        return Bar("approval", "approval", plan.created, min(ends, default=None), f"{verdict}: {plan.name}")

    def _events(self) -> Iterator[Bar]:
        drawn = {job.name for job in self.jobs}
        for event in self.events:
            if event.reason == reasons.PAUSED:
                yield Bar("wait", "paused", event.time, self._end(event, {reasons.EVENT_RESUMED}), event.note)
            elif event.reason in reasons.WAITS:
                end = self._end(event, {reasons.EVENT_JOB_CREATED, reasons.PAUSED, *reasons.WAITS})
                yield Bar("wait", "waiting", event.time, end, reasons.REASONS[event.reason].description)
            elif event.reason not in _DECIDED and not (event.reason in _DRAWN and event.job in drawn):
                yield Bar(
                    "warning" if event.warning else "event", event.reason, event.time, detail=event.note
                )

    def _end(self, wait: _Event, ending: set[str]) -> datetime | None:
        """Return the time at which a wait on the timeline ended.

        That is the next Event whose reason is in `ending`, or the start of the next Job, because Events can be lost.
        """
        ends = [one.time for one in self.events[self.events.index(wait) + 1 :] if one.reason in ending]
        ends += [job.created for job in self.jobs if job.created > wait.time]
        return min(ends, default=self.now if self.status.reason == wait.reason else None)


def screen(timeline: Timeline, width: int) -> list[Line]:
    """Render the timeline as a bar chart whose time axis takes a quarter of the screen `width`.

    Each bar is at least one character long.
    """
    start, length, columns = timeline.start, timeline.end - timeline.start, max(width // 4, 16)
    form = "%H:%M:%S" if start.date() == timeline.end.date() else "%m-%d %H:%M:%S"

    def column(time: datetime) -> int:
        return max(round((time - start) / length * columns), 0) if length else 0

    axis = f"├{f' {age(length)} ':─^{columns - 2}}┤"
    rows = [[Span(head, "faint") for head in ("UTC", "ACTIVITY", "DURATION", axis, "")]]
    for bar in timeline.bars:
        left, tone = min(column(bar.start), columns - 1), _TONES.get(bar.result or bar.type, "yellow")
        shape = (SOLID if bar.type == "job" else SHADED) * max(column(bar.end) - left, 1) if bar.end else "◆"
        rows.append(
            [
                Span(f"{bar.start:{form}}", "faint"),
                Span(bar.name),
                Span(age(bar.end - bar.start) if bar.end else ""),
                Span(" " * left + shape, tone),
                Span(f"{bar.result}: {bar.detail}" if bar.result else bar.detail),
            ]
        )
    title = Span(f"{timeline.kind} {timeline.namespace}/{timeline.name}", "strong")
    period = Span(f"  {format_time(start)} to {format_time(timeline.end)}", "faint")
    notes = [[Span(line, "faint")] for note in timeline.missing for line in textwrap.wrap(note, width)]
    head = [[title, period]] if len(title.text + period.text) <= width else [[title], [period]]
    return [
        *head,
        [],
        *(line for row in table(rows) for line in wrapped(row, width, break_words=True)),
        [],
        *notes,
    ]
