"""Limits each failure of a restore to one namespace, so that one team's object does not stop the other teams."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import TypeVar

from captf_controllers.backup.contents import Key, home_of
from captf_controllers.backup.errors import BackupError
from captf_runtime.client.errors import ApiError, TransportError, Unauthorized
from captf_runtime.objects import NAMESPACE, Object

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Failure:
    """The object at which a part of the restore has stopped, and why."""

    subject: Key
    error: ApiError | BackupError


@dataclass(frozen=True, slots=True)
class Failures:
    """The first failure of each Namespace, and of each other cluster-scoped object."""

    parts: dict[Key, Failure] = field(default_factory=dict)

    def add(self, saved: Object, error: ApiError | BackupError) -> None:
        """Stop the part of the restore that has this object."""
        self.parts.setdefault(_part_of(saved), Failure(Key.of(saved), error))

    def stops(self, saved: Object) -> bool:
        """Return whether the restore must leave this object alone."""
        return _part_of(saved) in self.parts

    def run(self, step: Callable[[Object], T], objects: Iterable[Object]) -> list[T]:
        """Call `step` for each object whose part has not failed, and return the results.

        An error is recorded instead of raised, unless every other request would fail too.
        """
        results = []
        for saved in objects:
            if self.stops(saved):
                continue
            try:
                results.append(step(saved))
            except (TransportError, Unauthorized):
                raise
            except (ApiError, BackupError) as error:
                self.add(saved, error)
        return results


def _part_of(saved: Object) -> Key:
    home = home_of(saved)
    return Key(NAMESPACE.group, NAMESPACE.kind, "", home) if home else Key.of(saved)
