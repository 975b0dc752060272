"""The reason why a Job cannot start."""

from __future__ import annotations

from dataclasses import dataclass

from captf_controllers import delays


@dataclass(frozen=True, slots=True)
class Blocker:
    """The reason why a Job could not start, such as missing credentials or a wait for a Job slot or a lease."""

    reason: str
    detail: str
    requeue_after: float = delays.GATE
    #: The message of `IdentityAllowed`, if the identity is missing or does not allow the namespace.
    refusal: str | None = None
    #: A CamelCase word that refines the reason.
    cause: str = ""
    #: The Jobs of other objects that must finish first.
    blocking_jobs: tuple[str, ...] = ()
