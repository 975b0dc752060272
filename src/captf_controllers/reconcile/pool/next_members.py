"""Chooses the members that a pool adds and removes, with a pure function.

`members.reconcile_members` gathers the facts and executes the result.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Literal

from captf_controllers.api import conditions as types
from captf_controllers.api import reasons
from captf_controllers.status.observation import Observation

#: "held" means that the member's Machine is terminating, but that may be a side effect of a restore or an uninstall.
Stage = Literal["active", "held", "draining", "drained"]

#: The maximum number of members that one reconcile creates. The next reconcile continues.
MAX_BURST = 500
_MAX_SHOWN = 3
_STAGE_REASONS: dict[Stage, str] = {
    "held": reasons.MEMBER_DELETION_HELD,
    "draining": reasons.MEMBER_DRAINING,
    "drained": reasons.MEMBER_DESTROYING,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """The facts about one member of a pool.

    Attributes:
        ready: the Node of the member's Machine is Ready.
        unhealthy: a MachineHealthCheck asks for the replacement of the Machine.
        marked: the Machine has the annotation `cluster.x-k8s.io/delete-machine`.
        outdated: the member was created with another Kubernetes version than the MachinePool has now.
        removable: the member has a Machine through which it can be drained, or it has no instance.
        waiting_for: what the member waits for, as a sentence, or "" if it is ready.
    """

    name: str
    stage: Stage = "active"
    failure_domain: str | None = None
    ready: bool = False
    unhealthy: bool = False
    marked: bool = False
    outdated: bool = False
    removable: bool = True
    waiting_for: str = ""


@dataclass(frozen=True, slots=True)
class Changes:
    """The failure domain of each member to add, and the cause for each member to remove, by name."""

    add: tuple[str | None, ...]
    remove: dict[str, str]


def decide(members: Sequence[Member], replicas: int, domains: Sequence[str]) -> Changes:
    """Return the members to add and to remove, so that the pool has `replicas` healthy and up-to-date members.

    - Unhealthy members are removed. A member that is removed is replaced at once, so that its pods can move.
    - Outdated members are replaced one at a time. An extra member is added first, and the outdated one is removed
      when the Nodes of all up-to-date members are Ready.
    - A held member is not replaced, because its instance keeps running.
    """
    remove = {
        one.name: "a MachineHealthCheck found it unhealthy"
        for one in members
        if one.stage == "active" and one.unhealthy and one.removable
    }
    active = [one for one in members if one.stage == "active" and one.name not in remove]
    held = [one for one in members if one.stage == "held"]
    surplus = len(active) - replicas
    rolling = any(one.outdated for one in active) and replicas > 0
    if surplus > 0:
        if rolling and not all(one.ready or one.outdated for one in active):
            surplus -= 1
        for one in _removal_order(active, surplus):
            remove[one.name] = "its version is outdated" if one.outdated else "the pool is scaled in"
        return Changes((), remove)
    missing = replicas - len(active) - len(held)
    if missing == 0 and rolling and len(active) == len(members):
        missing = 1
    return Changes(tuple(_spread([*active, *held], domains, min(missing, MAX_BURST))), remove)


def _removal_order(active: Sequence[Member], count: int) -> list[Member]:
    """Return `count` members: marked ones, then those that are not ready, then outdated ones, from full domains."""
    sizes: Counter[str | None] = Counter()
    ranked = []
    for one in sorted(active, key=lambda one: (one.marked, not one.ready, one.outdated, one.name)):
        sizes[one.failure_domain] += 1
        ranked.append(((one.marked, not one.ready, one.outdated, sizes[one.failure_domain], one.name), one))
    return [one for _, one in sorted(ranked, key=lambda pair: pair[0], reverse=True)[:count]]


def _spread(members: Iterable[Member], domains: Sequence[str], count: int) -> Iterator[str | None]:
    """Yield the failure domain with the fewest up-to-date members for each new member, or None without domains."""
    sizes = Counter(one.failure_domain for one in members if not one.outdated)
    for _ in range(count):
        chosen = min(sorted(domains), key=sizes.__getitem__, default=None)
        sizes[chosen] += 1
        yield chosen


def observe(members: Sequence[Member], changes: Changes, replicas: int) -> Observation:
    """Return the `MembersReady` condition, which names the members that the pool waits for."""
    for stage, reason in _STAGE_REASONS.items():
        if waiting := [one for one in members if one.stage == stage]:
            return _waiting(reason, waiting)
    if waiting := [one for one in members if one.name in changes.remove and not one.removable]:
        return _waiting(reasons.MEMBER_DRAINING, waiting)
    if changes.remove:
        text = f"Removing {len(changes.remove)} of {len(members)} members"
        return Observation(types.MEMBERS_READY, types.FALSE, reasons.MEMBER_DRAINING, text)
    if changes.add:
        text = f"Adding {len(changes.add)} to {len(members)} members"
        return Observation(types.MEMBERS_READY, types.FALSE, reasons.MEMBER_NOT_READY, text)
    if waiting := [one for one in members if not one.ready]:
        return _waiting(reasons.MEMBER_NOT_READY, waiting)
    text = f"{len(members)} of {replicas} members are ready"
    return Observation(types.MEMBERS_READY, types.TRUE, reasons.MEMBERS_READY, text)


def _waiting(reason: str, members: Sequence[Member]) -> Observation:
    text = summarize([one.waiting_for for one in members])
    return Observation(types.MEMBERS_READY, types.FALSE, reason, text)


def summarize(sentences: Sequence[str]) -> str:
    """Join the first few sentences about members, and count the others."""
    others = len(sentences) - _MAX_SHOWN
    return ". ".join([*sentences[:_MAX_SHOWN], *([f"{others} more are not listed"] if others > 0 else [])])
