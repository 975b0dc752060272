"""The table that decides whether a missing resource may leave the state. All functions are pure."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import Enum
from typing import Final, Literal, NamedTuple

from captf_controllers.runner.missing.entries import Entry
from captf_runtime.objects import parse_time

#: Some providers report every failed lookup as "not found", so a host gets this long to respond correctly.
THREE_MINUTES: Final = timedelta(minutes=3)
#: Cluster API keeps a Node's last conditions for five minutes after it loses the connection. This must be longer.
TEN_MINUTES: Final = timedelta(minutes=10)
#: The time that Cluster API gets to update a Machine's conditions after a pause.
AFTER_PAUSE: Final = timedelta(minutes=1)

Action = Literal["Release", "Wait", "Ask"]


class Row(Enum):
    """The rows of the table in their order, each with its action and the words "The missing resource …"."""

    ALLOWED = "Release", "is covered by allow-missing or an approved plan"
    STILL_IN_USE = (
        "Ask",
        "would be created again for a Machine that may be in use, holds something, "
        "and was first missed at least ten minutes ago",
    )
    IN_USE = "Wait", "would be created again for a Machine that may be in use, unless it holds nothing"
    EARLIER_RELEASE = "Ask", "may be on another host or in another account, according to CAPTF 0.12 or older"
    UNCONFIRMED = "Ask", "is not confirmed"
    NOTHING_FOUND = "Ask", "belongs to a terminating TerraformCluster that misses everything"
    NO_MACHINE = "Ask", "is a VM whose Machine is gone"
    OUTLIVED = "Ask", "is a VM whose Node was alive ten minutes after the first miss"
    RENAMED = "Ask", "has another name, and its Node was alive after the first miss"
    ALIVE = "Wait", "is a VM whose Node is Ready"
    RECENT = "Wait", "was first missed under three minutes ago, or is a VM whose Node was alive that recently"
    UNCHECKED = (
        "Ask",
        "would be created again by a pool without Machines whose checks still fail after ten minutes",
    )
    NOT_LOST = "Wait", "would be created again by a pool without Machines, and is not lost yet"
    DELETED = "Release", "counts as deleted"

    @property
    def action(self) -> Action:
        return self.value[0]

    @property
    def description(self) -> str:
        return self.value[1]


class Verdict(NamedTuple):
    """The first matching row. `time` is when a wait ends by itself, or when the resource was released."""

    row: Row
    time: datetime | None = None

    @property
    def is_released(self) -> bool:
        return self.row.action == "Release"

    @property
    def needs_person(self) -> bool:
        return self.row.action == "Ask"


class CheckSeries(NamedTuple):
    """A pool's consecutive complete checks: when the first one had ended, and when the newest one began."""

    first: datetime
    newest: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """The inputs of the table for one missing resource, apart from its entry.

    Attributes:
        is_allowed: whether a user has set `allow-missing` for it.
        is_in_use: whether the Job would create it again for a Machine that may be in use.
        is_doubted_by_earlier_release: see `migrations.missing_resources`.
        is_destroyed_with_cluster: whether the Job is the destroy of a TerraformCluster.
        is_created_by_group: whether the Job is an apply of a pool without Machines.
        alive_until: when its Node was last alive, which is now for a Ready one. None if it has no Machine.
        unpaused_at: when the last pause has ended.
    """

    is_allowed: bool = False
    is_in_use: bool = False
    is_doubted_by_earlier_release: bool = False
    is_destroyed_with_cluster: bool = False
    is_created_by_group: bool = False
    alive_until: datetime | None = None
    unpaused_at: datetime | None = None
    checks: CheckSeries | None = None


def decide(entry: Entry, facts: Facts, now: datetime) -> Verdict:
    """Return the verdict on one missing resource. The runner adds that an approved plan releases what it lists."""
    since = first_missed(entry, now)
    if facts.is_allowed:
        return Verdict(Row.ALLOWED)
    if facts.is_in_use and not entry.holds_nothing:
        deadline = (since or now) + TEN_MINUTES
        return Verdict(Row.IN_USE, deadline) if now < deadline else Verdict(Row.STILL_IN_USE)
    if row := _question(entry, facts, since or now):
        return Verdict(row)
    if since is None:
        return Verdict(Row.RECENT)  # The next Job gives the entry of an earlier release its time.

    release_time = since + THREE_MINUTES
    if entry.is_vm and facts.alive_until is not None:
        if facts.alive_until >= now:
            return Verdict(Row.ALIVE, since + TEN_MINUTES)
        release_time = max(release_time, facts.alive_until + THREE_MINUTES)
        if facts.unpaused_at is not None:
            release_time = max(release_time, facts.unpaused_at + AFTER_PAUSE)
    if now < release_time:
        return Verdict(Row.RECENT, release_time)

    if not facts.is_created_by_group:
        return Verdict(Row.DELETED, release_time)
    if facts.checks is None:
        # Only an apply can correct a module whose checks fail, so it must not wait for them forever.
        deadline = since + TEN_MINUTES
        return Verdict(Row.NOT_LOST, deadline) if now < deadline else Verdict(Row.UNCHECKED)
    if is_lost(Verdict(Row.DELETED, release_time), facts.checks):
        return Verdict(Row.DELETED, facts.checks.newest)
    return Verdict(Row.NOT_LOST, second_check_time(release_time, facts.checks))


def _question(entry: Entry, facts: Facts, since: datetime) -> Row | None:
    if facts.is_doubted_by_earlier_release:
        return Row.EARLIER_RELEASE
    if not entry.is_confirmed:
        return Row.UNCONFIRMED
    if facts.is_destroyed_with_cluster and entry.misses_everything:
        return Row.NOTHING_FOUND
    if facts.alive_until is None:
        return Row.NO_MACHINE if entry.is_vm and entry.machine else None
    if entry.is_vm and facts.alive_until - since >= TEN_MINUTES:
        return Row.OUTLIVED
    if entry.is_renamed and facts.alive_until > since:
        return Row.RENAMED
    return None


def first_missed(entry: Entry, now: datetime) -> datetime | None:
    """Return `entry.since`, or None if it has no valid one. A module can write any time, so the result is not later."""
    with suppress(ValueError):
        return min(parse_time(entry.since), now)
    return None


def is_lost(for_destroy: Verdict, checks: CheckSeries | None) -> bool:
    """Return whether a pool may replace a resource: it is released, and two checks three minutes apart have missed it.

    The second check must have begun after the release, so that no old miss meets a new outage of the Node.
    """
    release_time = for_destroy.time if for_destroy.row is Row.DELETED else None
    if release_time is None or checks is None:
        return False
    return checks.newest >= second_check_time(release_time, checks)


def second_check_time(release_time: datetime, checks: CheckSeries) -> datetime:
    """Return the earliest start of the check that can show a resource to be lost."""
    return max(release_time, checks.first + THREE_MINUTES)
