"""The findings about what runs or does not run: a pause, a Job and the manager."""

from __future__ import annotations

from datetime import datetime, timedelta

from msgspec.structs import replace

from captf_controllers.advice import messages
from captf_controllers.advice.recovery import RecoveryOption
from captf_controllers.api import annotations as keys
from captf_controllers.api import conditions as types
from captf_controllers.api import labels, names, reasons
from captf_controllers.cli.election import Manager
from captf_controllers.cli.inspection import Inspection
from captf_controllers.cli.why.diagnosis import Finding
from captf_controllers.cli.why.explanation import explain, observed
from captf_controllers.jobs.stranded import StrandedPod
from captf_controllers.jobs.views import JobView
from captf_controllers.status.conditions import sentence
from captf_controllers.status.observation import Observation
from captf_runtime.objects import deletion_timestamp_of, format_time, generation_of, labels_of, parse_time

#: The consequence of stopping a destroy Job.
PARTIAL_DESTROY = "the infrastructure is left partly destroyed: destroyed resources are not created again"
#: A creation or deletion that no manager has observed after this time is reported as `NotReconciled`.
FIRST_RECONCILE_TIMEOUT = timedelta(seconds=30)
#: A deletion step that is due but has not happened after this time is reported as `NotReconciled`.
DUE_STEP_TIMEOUT = timedelta(minutes=3)


def paused(inspection: Inspection) -> Finding:
    """Describe a pause with all its causes. The `Paused` condition names only the first."""
    cluster = inspection.owners.pausing_cluster
    causes = [messages.paused_by_cluster(cluster)] if cluster else []
    if inspection.annotation(keys.PAUSED) is not None:
        causes.append(messages.PAUSED_BY_ANNOTATION)
    message = f"{sentence(' and '.join(causes))}. A paused object starts no Job"
    message += " and is neither destroyed, retained nor abandoned" if inspection.deleting else ""
    if stored := inspection.conditions.get(types.PAUSED):
        _, start, rest = stored.message.partition(messages.MOVE_WAITS)
        message += start + rest
    return explain(inspection, Observation(types.PAUSED, types.TRUE, reasons.PAUSED, f"{message}."))


def job_running(inspection: Inspection, job: JobView) -> Finding:
    """Describe the wait for the object's active Job, with the state of its pod and its progress."""
    if inspection.stranded_pod is not None:
        return pod_stranded(inspection, inspection.stranded_pod)
    started = job.started or job.created
    deadline = started + timedelta(seconds=inspection.config.jobs.deadline_seconds)
    message = f"Job {job.name} (attempt {job.attempt or 1})"
    if inspection.pod is None:
        message += " has no pod yet."
    else:
        message += f", pod {inspection.pod.name} is {inspection.pod.phase}."
        for container in inspection.pod.waiting:
            detail = f": {container.message}" if container.message else ""
            message += f" Container {container.name} is waiting: {container.reason}{detail}."
    if inspection.pod and inspection.pod.phase == "Running" and (step := inspection.ledger.step_of(job.name)):
        message += f" Progress: {step}."
    if last := inspection.latest_progress_line(job):
        message += f" Latest output: {last}."
    if lock := inspection.foreign_lock:
        message += f" The state is locked by {lock.holder}, and the Job waits for that lock."
    if inspection.deleting:
        message += f" {_effect_on_job(inspection)}"
    return replace(
        observed(inspection, "JobRunning", message, job.name),
        title=f"the {job.op} Job is running",
        since=started,
        ends=f"the Job finishes, or reaches its deadline at {format_time(deadline)}",
    )


def pod_stranded(inspection: Inspection, pod: StrandedPod) -> Finding:
    """Describe the wait for a pod that its Node has not stopped. The Job's deadline does not end that wait."""
    return observed(inspection, reasons.JOB_POD_STRANDED, f"{pod.finding}.")


def _effect_on_job(inspection: Inspection) -> str:
    """Describe what Retain and abandon do to the active Job of a terminating object."""
    if not inspection.stops_active_job("retain"):
        return "Retain and abandon take effect after the Job has finished."
    text = "Retain and abandon stop the Job."
    if not inspection.stops_active_job("abandon"):
        text = "Retain stops the Job, and abandon takes effect only if the Job fails."
    return f"{text} If the Job is stopped, {PARTIAL_DESTROY}." if inspection.destroy_has_begun else text


def manager_findings(
    inspection: Inspection, findings: list[Finding], managers: list[Manager] | None
) -> list[Finding]:
    """Return the findings about managers that do not reconcile the object. They explain the other `findings`."""
    stalled = _not_reconciled(inspection, findings, managers)
    found = [stalled] if stalled else []
    if managers and all(one.is_down for one in managers):
        found += (_manager_down(one, managers) for one in managers)
    return found


def manager_notes(managers: list[Manager]) -> list[str]:
    """Name the managers that are down while another one runs. A Lease does not show which objects its manager has."""
    if all(one.is_down for one in managers):
        return []
    return [
        f"the manager in namespace {one.namespace} is not running. If it is responsible for this object, this "
        f"diagnosis may be outdated. {_describe_managers(managers)}"
        for one in managers
        if one.is_down
    ]


def _manager_down(manager: Manager, managers: list[Manager]) -> Finding:
    message = (
        f"{_describe_managers(managers)} While its manager is down, an object starts no Job, its status is not "
        "updated, and most changes to it are rejected."
    )
    pods = f"kubectl describe pods -n {manager.namespace} -l control-plane=controller-manager"
    lease = f"kubectl delete lease -n {manager.namespace} {names.ELECTION_LEASE}"
    return Finding(
        "ManagerNotRunning",
        f"the manager in namespace {manager.namespace} is not running",
        message,
        since=manager.renewed,
        ends="a manager renews that Lease",
        options=(
            RecoveryOption("see why the manager's pods do not run", (pods,)),
            RecoveryOption(
                "remove the Lease, if that manager was uninstalled or no longer elects a leader", (lease,)
            ),
        ),
    )


def _describe_managers(managers: list[Manager] | None) -> str:
    if managers is None:
        return (
            "You may not list Leases, or the request failed, so it is unknown whether a manager is running."
        )
    if not managers:
        return "No manager with leader election was found."
    return f"Managers: {'; '.join(one.description for one in managers)}."


def _not_reconciled(
    inspection: Inspection, findings: list[Finding], managers: list[Manager] | None
) -> Finding | None:
    """Return a `NotReconciled` finding if no manager appears to reconcile the object."""
    if inspection.external or (inspection.deleting and not inspection.held_by_captf):
        return None
    if inspection.conditions.is_true(types.REQUEST_REJECTED):
        return None  # The rejection explains why the status is behind.
    deleted = deletion_timestamp_of(inspection.obj)
    if deleted is not None:
        seen = inspection.conditions.is_true(types.DELETING)
        due = bool(findings) and findings[0].due
        if seen and (not due or inspection.now - _due_since(inspection, deleted) < DUE_STEP_TIMEOUT):
            return None
        if not seen and inspection.now - deleted < FIRST_RECONCILE_TIMEOUT:
            return None
        title = (
            "no manager has observed the deletion" if not seen else "the next step of the deletion is overdue"
        )
    elif not inspection.conditions.items:
        if inspection.now - inspection.created < FIRST_RECONCILE_TIMEOUT:
            return None
        title = "no manager has reconciled the object"
    elif generation_of(inspection.obj) > (inspection.status.observed_generation or 0):
        title = "no manager has reconciled the latest spec"
    else:
        return None
    wanted = labels_of(inspection.obj).get(labels.WATCH_FILTER)
    label = f"{labels.WATCH_FILTER}={wanted}" if wanted else f"no label {labels.WATCH_FILTER}"
    message = (
        f"{_describe_managers(managers)} A manager with --namespace reconciles only that namespace, and one with "
        f"--watch-filter only objects with a matching label. This object has {label}."
    )
    return replace(observed(inspection, "NotReconciled", message), title=title)


def _due_since(inspection: Inspection, deleted: datetime) -> datetime:
    """Return the time since which the manager should have taken the next step of an object's deletion.

    That is the newest of: the deletion, a write to the object, the end of a Job, and the end of the destroy backoff.
    """
    fields = (inspection.obj.get("metadata") or {}).get("managedFields") or []
    times = [deleted, *(parse_time(entry["time"]) for entry in fields if entry.get("time"))]
    times += [job.finished_at for job in inspection.jobs.finished]
    return max(*times, inspection.retry_at("destroy") or deleted)
