"""The sentences that describe a deletion or a pause in conditions and events. `waits` adds the recovery options."""

from __future__ import annotations

from collections.abc import Sequence

from captf_controllers.api import annotations as keys
from captf_controllers.api import causes, reasons
from captf_controllers.api.kinds import TERRAFORM_MACHINE, TERRAFORM_MACHINE_POOL
from captf_controllers.observe.evidence import Dependent, Subject
from captf_controllers.runner.text import join_first
from captf_controllers.status.conditions import MAX_NOTE_BYTES, clamp
from captf_controllers.status.observation import Observation
from captf_runtime.objects import Object, name_of

NAMES_SHOWN = 3
PAUSED_BY_ANNOTATION = f"the annotation {keys.PAUSED} is set"


def adoption_procedure(subject: Subject, cause: str = "") -> str:
    """Return the steps that replace a terminating object with a new one and keep its infrastructure."""
    if cause in (reasons.LEFT_BEHIND, causes.AWAITING_RESCUE):
        return ""  # The object is moved instead.
    save = subject.command("get", f"-o yaml > {subject.name}.yaml")
    steps = [f"Save its manifest ({save})", "Retain it with the command below"]
    if cause == reasons.CRD_DELETED:
        steps.append("When the CRD is gone, install the provider again")
    steps.append(
        "Create the object again from the manifest, without metadata.ownerReferences and with "
        "spec.adoptRetainedState: true"
    )
    numbered = " ".join(f"{number}. {step}." for number, step in enumerate(steps, start=1))
    return (
        "Kubernetes cannot undo a deletion, but a new object can adopt the infrastructure and its state: "
        f"{numbered} Do not remove the finalizer by hand: that deletes the state. See docs/disaster-recovery.md."
    )


def deleting(message: str, cause: str = "", detail: str = "") -> Observation:
    """Return a `Deleting=True` condition with the given message."""
    return Observation("Deleting", "True", reasons.DELETING, message, cause=cause, detail=detail)


def waiting_for_job(operation: str, job: str) -> Observation:
    """Return the `Deleting` condition for an object that has a running Job."""
    return deleting(f"Waiting for {f'{operation} Job {job}'.lstrip()} to finish")._replace(job=job)


def waiting_for_run_lease(holder: str) -> Observation:
    """Return the `Deleting` condition while a Job holds the run lease and may still write the state."""
    return deleting(f"Waiting for Job {holder}, which holds the object's run lease, to finish")


def step_failed(why: str) -> Observation:
    """Return the `Deleting` condition for a request that the API server rejected, so that users see the error."""
    return deleting(f"A step of the deletion failed and will be retried: {why}", causes.STEP_REJECTED)


def paused_by_cluster(cluster: Object) -> str:
    """Return the cause of a pause that the Cluster has requested. The other cause is `PAUSED_BY_ANNOTATION`."""
    return f"Cluster {name_of(cluster)} has spec.paused: true"


def paused() -> Observation:
    """Return the `Deleting` condition for a paused object, whose deletion does not proceed in any mode."""
    return deleting(
        "Deletion waits until the object is unpaused (check the Cluster's spec.paused and the annotation "
        f"{keys.PAUSED}). A paused object is not destroyed, retained or abandoned"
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
