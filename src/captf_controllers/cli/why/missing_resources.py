"""The texts of ``captf why`` about missing resources. The manager has chosen their row in `missing.explanation`."""

from __future__ import annotations

from contextlib import suppress
from datetime import timedelta

from captf_controllers.advice.messages import NOTHING_TO_DO
from captf_controllers.api import causes, labels, names, reasons
from captf_controllers.api.kinds import MACHINE_HEALTH_CHECK
from captf_controllers.capi.health_checks import node_timeout
from captf_controllers.capi.node_health import has_failed_check, silent_node
from captf_controllers.cli.inspection import Inspection
from captf_controllers.cli.why.diagnosis import age
from captf_controllers.json_paths import list_at, text_at
from captf_controllers.state.missing import missing_in
from captf_controllers.status.conditions import legible
from captf_controllers.status.observation import JOB_FAILURES, Observation
from captf_controllers.text import join_limited
from captf_runtime.client.errors import ApiError
from captf_runtime.objects import Object, format_time, is_deleting, name_of


def with_missing_resources(inspection: Inspection, condition: Observation) -> Observation:
    """Return a condition with the cause and the finding that explain its missing resources, if it has any."""
    if condition.reason == reasons.INSTANCE_DEGRADED:
        return condition._replace(detail=_describe_degraded(inspection, condition))
    recorded = inspection.recorded_conditions.get(condition.type)
    if condition.reason not in JOB_FAILURES or recorded is None or recorded.cause not in causes.OF_MISSING:
        return condition
    if (recorded.reason, recorded.job) != (condition.reason, condition.job):
        return condition
    # Only the manager has all facts, such as a pool's earlier checks. A deletion's message continues with its options.
    text = recorded.finding if inspection.deleting else recorded.message
    return condition._replace(cause=recorded.cause, detail=f"{text.rstrip('.')}.")


def health_checks(inspection: Inspection) -> list[Object]:
    """Return the cluster's MachineHealthChecks, or none if they cannot be listed."""
    selector = f"{labels.CLUSTER_NAME}={names.label_value(inspection.cluster_name)}"
    with suppress(ApiError):
        return inspection.client.list(
            MACHINE_HEALTH_CHECK, inspection.namespace, label_selector=selector
        ).items
    return []


def _describe_degraded(inspection: Inspection, condition: Observation) -> str:
    entries, machine = missing_in(inspection.state).entries, inspection.owners.owner or {}
    node = silent_node(machine)
    text = f"{condition.finding.rstrip('.')}." if entries or condition.cause else condition.detail
    if entries:
        vms = [entry.address for entry in entries if entry.is_vm]
        listed = legible(join_limited(vms or [entry.address for entry in entries], 200))
        text = f"{text} Missing: {listed}."
        if node is not None:
            subject = f"The VM {listed}" if vms else listed
            down = age(inspection.now - node.since)
            text = f"{subject} was not found, and its Node has been down for {down}."
    if condition.cause == causes.AWAITING_REPLACEMENT:
        return f"{text} {_describe_replacement(inspection, machine)}"
    if condition.cause == causes.MOVED:
        return f"{text} CAPTF cannot rule out that the VM has moved to another host."
    return text


def _describe_replacement(inspection: Inspection, machine: Object) -> str:
    if is_deleting(machine) or has_failed_check(machine):
        return f"Cluster API is removing the Machine. {NOTHING_TO_DO}."
    times = []
    if node := silent_node(machine):
        for check in health_checks(inspection):
            timeout = node_timeout(check["spec"], text_at(node.condition, "status"))
            if timeout is not None and name_of(machine) in list_at(check, "status", "targets"):
                times.append((node.since + timedelta(seconds=timeout), name_of(check)))
    if not times:
        return "A MachineHealthCheck replaces the Machine after its timeout, if it checks the Node's condition Ready."
    time, name = min(times)
    return f"The MachineHealthCheck {name} replaces it at {format_time(time)}. {NOTHING_TO_DO}."
