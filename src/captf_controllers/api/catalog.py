"""A registry that keeps each condition type, reason, annotation and label together with its description."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum


class Is(Enum):
    """The traits by which code classifies a condition reason."""

    EXPECTED = "A normal status or wait, which causes no Warning event."
    CONSEQUENCE = "Expected. Nothing has happened yet, which is shown only if there is no other problem."
    JOB_WAIT = "Expected. A Job waits, for example for a Lease, a slot or a drain. This causes no backoff."
    APPROVAL_WAIT = "An apply waits for a user to approve its plan."
    OWNER_GATE = "The object's owner or Cluster cannot be used."
    STOPPED_START = "A Job could not be started, if the condition does not refer to a Job."
    SPEC_ERROR = "A Job cannot start until a user changes the spec."
    RETRIED = "A Job failed, and is retried with exponential backoff."
    TRANSIENT = "A problem that usually ends without a user."
    BAD_WHILE_UNKNOWN = "A problem, although the condition's status is Unknown."
    HOLD = "The state holds a deletion, and blocks every Job except a restore."
    SIDE_EFFECT = "A move, an uninstall or a restore may have caused the deletion. No destroy starts."


@dataclass(frozen=True, slots=True)
class Entry:
    """The documentation of one name.

    Attributes:
        section: The heading under which the reference page lists the name.
        description: The meaning of the name.
        details: Further sentences for the reference page.
        ends: For a condition reason that describes a wait or a problem, the clause that completes "Ends when".
        on: For a condition type or an event, the kinds of object that have it.
        type: For an event, `Normal`, `Warning` or both.
        traits: For a condition reason, its classification.
        event: For a condition reason, the Warning event that reports it instead of the event of its condition type.
        metric: For a condition reason, its label in the counter of its condition type.
    """

    section: str
    description: str
    details: str
    ends: str
    on: str
    type: str
    traits: frozenset[Is]
    event: str
    metric: str


class Catalog(dict[str, Entry]):
    """Maps names to their documentation, in the order of definition."""

    def section(self, title: str) -> Section:
        """Return a function that defines names under the given heading."""
        return Section(self, title)

    def that(self, *traits: Is) -> frozenset[str]:
        """Return the names that have one of the traits."""
        return frozenset(name for name, entry in self.items() if entry.traits.intersection(traits))

    def metric_labels(self, section: str) -> dict[str, str]:
        """Return the metric label of each name that has one, under the heading that starts with `section`."""
        return {
            name: one.metric for name, one in self.items() if one.metric and one.section.startswith(section)
        }


@dataclass(frozen=True, slots=True)
class Section:
    """Defines names under one heading of a catalog."""

    catalog: Catalog
    title: str

    def __call__(
        self,
        name: str,
        description: str,
        *traits: Is,
        details: str = "",
        ends: str = "",
        on: str = "cluster, machine, pool",
        type: str = "",
        event: str = "",
        metric: str = "",
    ) -> str:
        """Record the documentation of `name`, and return `name` as a plain string. See `Entry` for the arguments.

        Raises:
            ValueError: The catalog already contains the name.
        """
        if name in self.catalog:
            raise ValueError(f"{name} is defined twice")
        self.catalog[name] = Entry(
            self.title, description, details, ends, on, type, frozenset(traits), event, metric
        )
        return name
