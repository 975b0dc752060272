"""The reason why a Job cannot start."""

from __future__ import annotations

from dataclasses import dataclass

from captf_controllers import delays
from captf_controllers.api import reasons
from captf_controllers.api.conditions import UNKNOWN
from captf_controllers.status.observation import Observation

#: The reasons with which a Job's condition is Unknown and refers to no Job, although no gate has blocked a start.
_NOT_BLOCKERS = {
    reasons.NO_APPLY_YET,
    reasons.DRIFT_NOT_CHECKED,
    reasons.APPLY_WITHDRAWN,
    *reasons.APPROVAL_WAITS,
}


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
    #: The Node of a stranded pod that the Job waits for.
    node: str = ""


def reports_blocker(condition: Observation) -> bool:
    """Return whether the condition of an operation's Jobs reports why a Job could not be started."""
    if condition.job:
        return False
    if condition.status == UNKNOWN:
        return condition.reason not in _NOT_BLOCKERS
    return condition.reason in reasons.STOPPED_STARTS
