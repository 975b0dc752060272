"""The reconcile, finalize, timer and daemon functions (handlers) that an operator has registered for one kind."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass, field
from typing import Any

from msgspec import to_builtins

from captf_runtime.objects import Kind, Object, Selector
from captf_runtime.resources import Resource

HandlerFunction = Callable[[Any, Any], Any]


@dataclass(frozen=True, slots=True)
class Finalizer:
    """An operator's function that cleans up a deleted object, and its name in `metadata.finalizers`."""

    name: str
    function: HandlerFunction
    timeout: float | None = None


@dataclass(frozen=True, slots=True)
class Timer:
    """An operator's function that runs periodically for each object. Times are in seconds."""

    name: str
    function: HandlerFunction
    interval: float
    initial_delay: float
    timeout: float | None = None


@dataclass(frozen=True, slots=True)
class Daemon:
    """An operator's long-running function, of which one instance runs for each object."""

    name: str
    function: HandlerFunction


@dataclass(frozen=True, slots=True)
class Registration:
    """The functions that an operator has registered for one kind, and the kinds that they read, own and write.

    Both the watches and the RBAC rules are derived from it.
    """

    kind: Kind
    function: HandlerFunction
    owns: Sequence[Kind]
    reads: Sequence[Kind]
    writes: Sequence[Kind]
    concurrency: int
    selector: Selector
    when: Callable[[Any], bool] | None
    fairness_key: Callable[[Any], Hashable] | None = None
    timeout: float | None = None
    finalizer: Finalizer | None = None
    timers: Sequence[Timer] = field(default_factory=tuple)
    daemons: Sequence[Daemon] = field(default_factory=tuple)

    @property
    def has_status(self) -> bool:
        """Whether the operator writes the status of this kind."""
        return isinstance(self.kind, Resource) and self.kind.status is not None

    def watches(self, kind: Kind) -> bool:
        """Return whether the kind is in `watched`."""
        return kind in self.owns or kind in self.reads or kind == self.kind

    @property
    def watched(self) -> list[Kind]:
        """The kinds that the operator watches, so that its functions for this kind can read them from the cache."""
        return [*dict.fromkeys((self.kind, *self.owns, *self.reads))]


def handler_argument(kind: Kind, obj: Object) -> Any:
    """Return the copy of an object that is passed to the user's function.

    It is a `Typed` for a custom `Resource`, and a dict for any other kind.
    """
    copy = to_builtins(obj)  # For JSON data this equals deepcopy(), which is much slower.
    return kind.typed(copy) if isinstance(kind, Resource) else copy
