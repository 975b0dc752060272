"""Records the Jobs' real misses, and when each Node was Ready. The invariants judge every loss by these facts.

None of them comes from CAPTF's list of missing resources. A Job can look for a resource and then fail to store the
result, so each promise uses the time that demands less: the first miss that may be stored for a wait, and the first
one that must be stored for a question.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import NamedTuple

from tests.chaos.known_issues import KnownIssue

#: A host may wrongly respond "not found" for this long, and a Node may be down for this long, without any loss.
TOLERATED_LIE = timedelta(minutes=3)
#: A Node that is Ready this long after its VM was missed shows that the VM has moved.
OUTLIVED = timedelta(minutes=10)


class Miss(NamedTuple):
    """A Job has not found a resource under its stored name.

    Attributes:
        time: when the Job was created, in whole seconds.
        is_in_place: whether it has looked in the resource's account and region, or `key_issue` explains its key.
        is_node_down: whether the Node had not been Ready for `TOLERATED_LIE` at that time.
        key_issue: the issue by which CAPTF has accepted a key that selects another place.
    """

    time: datetime
    is_in_place: bool = True
    is_renamed: bool = False
    is_check: bool = True
    is_node_down: bool = True
    key_issue: KnownIssue | None = None

    @property
    def counts(self) -> bool:
        """Whether the miss is evidence of a deletion."""
        return self.is_in_place and not self.is_renamed


@dataclass
class Lookups:
    """The misses by the ID of their resource, and the Nodes by the name of their Machine."""

    #: The misses since a Job last found the resource and stored that.
    misses: dict[str, list[Miss]] = field(default_factory=dict)
    #: The resources that their newest lookup has missed.
    missing: set[str] = field(default_factory=set)
    #: When each of them was first missed by a Job that must have stored the miss.
    known_since: dict[str, datetime] = field(default_factory=dict)
    #: The last time at which Cluster API reported each Node as Ready.
    ready_until: dict[str, datetime] = field(default_factory=dict)

    def add_miss(self, name: str, miss: Miss) -> None:
        self.misses.setdefault(name, []).append(miss)
        self.missing.add(name)

    def add_find(self, name: str) -> None:
        self.missing.discard(name)
        self.known_since.pop(name, None)

    def restore(
        self, names: Iterable[str], replaced: Collection[str], all_misses: Mapping[str, list[Miss]]
    ) -> None:
        """Record that a state of unknown age with these resources has replaced a state with the `replaced` ones."""
        for name in names:
            if name not in replaced:
                self.known_since.pop(name, None)
            if name in all_misses:
                self.misses[name] = list(all_misses[name])

    def first_miss(self, name: str) -> datetime | None:
        return min((miss.time for miss in self.misses.get(name, ())), default=None)

    def is_confirmed(self, name: str) -> bool:
        return any(miss.counts for miss in self.misses.get(name, ()))

    def time_ready_after_miss(self, name: str, ready_until: datetime | None) -> timedelta:
        """Return how long after the known miss of a resource its Node was still Ready."""
        since = self.known_since.get(name)
        return ready_until - since if since and ready_until else timedelta(0)

    def is_outlived(self, name: str, machine: str) -> bool:
        return self.time_ready_after_miss(name, self.ready_until.get(machine)) >= OUTLIVED


def is_node_down(ready_until: datetime | None, now: datetime) -> bool:
    """Return whether a Node has been down for long enough that its VM may count as deleted."""
    return ready_until is None or now - ready_until >= TOLERATED_LIE
