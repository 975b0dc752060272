"""The reconcile, finalize, timer and daemon functions (handlers) that an operator has registered for one kind."""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from msgspec import to_builtins

from captf_runtime.objects import Kind, Object, Selector
from captf_runtime.resources import Resource

HandlerFunction = Callable[[Any, Any], Any]

_UNQUALIFIED_NAME: Final = r"[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?"
_KUBERNETES_FINALIZERS: Final = ("orphan", "foregroundDeletion")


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


def check_finalizer(kind: Kind, name: str) -> None:
    """Raise ValueError for a finalizer without a domain that the API server rejects, or that Kubernetes itself uses."""
    if "/" in name:
        return
    if "." not in kind.group:  # The group of a CRD always has a dot.
        problem = f"must start with a domain for the built-in kind {kind.kind}"
    elif name in _KUBERNETES_FINALIZERS:
        problem = "must not be a finalizer of the garbage collector"
    elif not re.fullmatch(_UNQUALIFIED_NAME, name):
        problem = "must be up to 63 letters, digits, dots, hyphens and underscores, or start with a domain"
    else:
        return
    raise ValueError(f"finalizer: {problem}, got {name!r}. Use a name such as example.com/cleanup")


def handler_argument(kind: Kind, obj: Object) -> Any:
    """Return the copy of an object that is passed to the user's function.

    It is a `Typed` for a custom `Resource`, and a dict for any other kind.
    """
    copy = to_builtins(obj)  # For JSON data this equals deepcopy(), which is much slower.
    return kind.typed(copy) if isinstance(kind, Resource) else copy
