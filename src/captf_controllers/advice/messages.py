"""The sentences that describe a deletion or a pause in conditions and events. `waits` adds the recovery options."""

from __future__ import annotations

from collections.abc import Sequence

from captf_controllers.api import annotations as keys
from captf_controllers.api import reasons
from captf_controllers.api.kinds import TERRAFORM_MACHINE, TERRAFORM_MACHINE_POOL
from captf_controllers.observe.evidence import Dependent, Subject
from captf_controllers.status.conditions import MAX_NOTE_BYTES, clamp
from captf_controllers.status.observation import Observation
from captf_controllers.text import join_first
from captf_runtime.objects import Object, name_of

NOTHING_TO_DO = "You need to do nothing"
NAMES_SHOWN = 3
PAUSED_BY_ANNOTATION = f"the annotation {keys.PAUSED} is set"
MOVE_WAITS = ". clusterctl move waits for this object"


def deleting(message: str, cause: str = "", detail: str = "") -> Observation:
    """Return a `Deleting=True` condition with the given message."""
    return Observation("Deleting", "True", reasons.DELETING, message, cause=cause, detail=detail)


def waiting_for_job(operation: str, job: str) -> Observation:
    """Return the `Deleting` condition for an object that has a running Job."""
    return deleting(f"Waiting for {f'{operation} Job {job}'.lstrip()} to finish")._replace(job=job)


def paused_by_cluster(cluster: Object) -> str:
    """Return the cause of a pause that the Cluster has requested. The other cause is `PAUSED_BY_ANNOTATION`."""
    return f"Cluster {name_of(cluster)} has spec.paused: true"


def move_waits_for_machine(machine: str) -> str:
    """Return the sentences to append to the message of a pause if a terminating Machine blocks a move, or else ""."""
    if not machine:
        return ""
    return (
        f"{MOVE_WAITS}, because a move would cancel the deletion of Machine {machine}. To move the Cluster, stop "
        "clusterctl, end the pause, and wait until that Machine is deleted"
    )


def cannot_start(operation: str, why: str) -> str:
    """Return the first sentence of a message about a Job whose creation failed or was postponed."""
    return f"The {operation} Job cannot be started: {why}"


def dependents(remaining: Sequence[Dependent]) -> str:
    """Count and name machines and pools, as in `2 TerraformMachines (a, b)`. Their order does not affect the text."""
    groups: list[str] = []
    for kind in (TERRAFORM_MACHINE.kind, TERRAFORM_MACHINE_POOL.kind):
        names = sorted(dependent.name for dependent in remaining if dependent.kind == kind)
        if not names:
            continue
        shown = join_first(names, NAMES_SHOWN)
        groups.append(f"{len(names)} {kind}{'s' if len(names) > 1 else ''} ({shown})")
    return " and ".join(groups)


def quoted(value: str, limit: int = 64) -> str:
    """Quote an annotation value from a user, truncated to ``limit`` characters so that the message stays readable."""
    return f'"{value[:limit]}…"' if len(value) > limit else f'"{value}"'


def abandoned_note(subject: Subject, cause: str) -> str:
    """Return the note of the `InfrastructureAbandoned` event. If it is too long, only the cause is truncated."""
    head = f"Removed finalizer {subject.finalizer} without a destroy ("
    tail = (
        f"): {keys.ABANDON_INFRASTRUCTURE} names this object's uid. Whatever the module created keeps running "
        "and is no longer managed; the state backups go with the object"
    )
    room = MAX_NOTE_BYTES - len(head.encode()) - len(tail.encode())
    return head + clamp(cause, room) + tail
