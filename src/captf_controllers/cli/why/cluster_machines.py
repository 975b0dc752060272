"""The finding of ``captf why`` that leads from a cluster to its failing machines and pools.

A user knows the name of the cluster, but not the generated names of its machines.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import Final, NamedTuple

from captf_controllers.api import conditions as types
from captf_controllers.api import labels, reasons
from captf_controllers.api.catalog import Is
from captf_controllers.api.kinds import MACHINE, TERRAFORM_CLUSTER, TERRAFORM_MACHINE, TERRAFORM_MACHINE_POOL
from captf_controllers.cli.connection import one_line
from captf_controllers.cli.diagnosis import Finding
from captf_controllers.cli.inspection import Inspection
from captf_controllers.cli.owner_health import kubelet_mismatch
from captf_controllers.cli.problems import problem_conditions
from captf_controllers.cli.why.control_plane import component_failure
from captf_controllers.cli.why.first_boot import manual_replacement
from captf_controllers.cli.why.network_plugin import missing_network_plugin
from captf_controllers.cli.why.owner_deletion import deletion_progress
from captf_controllers.jobs.views import mapping_at
from captf_controllers.observe.node_health import node_name, owner_condition, unhealthy_node
from captf_controllers.observe.owners import owner_reference
from captf_controllers.observe.recovery import RecoveryOption
from captf_controllers.status.conditions import CONSEQUENCES, Conditions, clamp, legible
from captf_controllers.status.transitions import is_abnormal
from captf_runtime.objects import (
    Kind,
    Object,
    deletion_timestamp_of,
    is_deleting,
    labels_of,
    name_of,
    parse_time,
)

_MAX_NAMED: Final = 5
_MAX_PROBLEM_BYTES: Final = 600
#: A machine with these problems still works.
_HARMLESS: Final = (types.DRIFT_JOB_SUCCEEDED, types.DRIFT_DETECTED, types.OUTPUTS_PUBLISHED)
#: A drain or a hook that takes longer than this is a problem rather than a step of a rollout.
_SLOW_DELETION: Final = timedelta(minutes=10)
#: A control plane Machine without a Node blocks every rollout, so it is a problem long before its health check fails.
_SLOW_JOIN: Final = timedelta(minutes=10)
_TRANSIENT: Final = reasons.REASONS.that(Is.TRANSIENT)


class _Problem(NamedTuple):
    """`is_wait` is true for a step that every new machine goes through."""

    text: str
    is_wait: bool = False


class _Entry(NamedTuple):
    kind: Kind
    obj: Object
    machine: Object
    problem: _Problem


def failing_machines(inspection: Inspection) -> Iterator[Finding]:
    """Yield a finding with the failing machines and pools of a provisioned cluster, if it has any.

    Machines that only wait count while the Cluster is not available. Failures come first, then the control plane.
    """
    if inspection.kind != TERRAFORM_CLUSTER or not inspection.provisioned or not inspection.cluster_name:
        return
    cluster = inspection.owners.cluster or {}
    is_available = owner_condition(cluster, "Available").get("status", types.TRUE) == types.TRUE
    found = [one for one in _entries(inspection) if not (one.problem.is_wait and is_available)]
    if not found:
        return
    yield from missing_network_plugin(inspection, (one.machine for one in found))
    found.sort(key=lambda one: (one.problem.is_wait, labels.CONTROL_PLANE not in labels_of(one.machine)))
    named = found[:_MAX_NAMED]
    lines = [
        f"{one.kind.kind} {name_of(one.obj)}: {clamp(one_line(legible(one.problem.text)), _MAX_PROBLEM_BYTES)}"
        for one in named
    ]
    if others := len(found) - len(named):
        lines.append(f"{others} more are not shown.")
    commands = (
        f"captf why {one.kind.kind.lower()} {name_of(one.obj)} -n {inspection.namespace}" for one in named
    )
    replacements = (manual_replacement(one.obj, one.machine, cluster) for one in named)
    subject = "1 machine or pool needs" if len(found) == 1 else f"{len(found)} machines or pools need"
    yield Finding(
        "MachinesUnhealthy",
        f"{subject} attention",
        "\n".join(lines),
        options=(
            RecoveryOption("see the details and the next steps", tuple(commands)),
            *filter(None, replacements),
        ),
    )


def _entries(inspection: Inspection) -> Iterator[_Entry]:
    machines = {name_of(one): one for one in inspection.objects_of_cluster(MACHINE)}
    for kind in (TERRAFORM_MACHINE, TERRAFORM_MACHINE_POOL):
        for obj in inspection.objects_of_cluster(kind):
            reference = owner_reference(obj, MACHINE)
            machine = machines.get(reference.name, {}) if reference else {}
            problems = [*_own_problems(obj), *_node_problems(machine, inspection.now)]
            if not is_deleting(obj):
                problems += _deletion_problems(machine, inspection.now)
            if problems:
                yield _Entry(kind, obj, machine, min(problems, key=lambda one: one.is_wait))


def _own_problems(obj: Object) -> Iterator[_Problem]:
    status, conditions = mapping_at(obj, "status"), Conditions.on(obj)
    running = mapping_at(status, "activeJob").get("operation", "")
    for one in problem_conditions(conditions, running, deleting=is_deleting(obj)):
        if one.type not in _HARMLESS and one.reason not in CONSEQUENCES:
            yield _Problem(one.message or one.reason, not is_abnormal(one) or one.reason in _TRANSIENT)
    # While a failed apply is retried, the conditions describe the next attempt.
    if running == "apply" and (error := mapping_at(status, "lastRun", "error").get("summary")):
        yield _Problem(f"the last Job failed, and an apply is running: {error}")


def _deletion_problems(machine: Object, now: datetime) -> Iterator[_Problem]:
    if deleted := deletion_timestamp_of(machine):
        text = " ".join(("its Machine is being deleted.", *deletion_progress(machine)))
        yield _Problem(text, is_wait=now - deleted < _SLOW_DELETION)


def _node_problems(machine: Object, now: datetime) -> Iterator[_Problem]:
    if not machine.get("status") or is_deleting(machine):
        return
    if node := unhealthy_node(machine):
        yield _Problem(f"Node {node_name(machine)} is unhealthy. {node.condition.get('message') or ''}")
    elif not node_name(machine):
        failed = owner_condition(machine, "HealthCheckSucceeded").get("status") == types.FALSE
        yield _Problem(
            "its Node has not joined the cluster", is_wait=not (failed or _is_slow_to_join(machine, now))
        )
    elif failure := component_failure(machine):
        yield _Problem(failure)
    elif mismatch := kubelet_mismatch(machine):
        yield _Problem(mismatch)


def _is_slow_to_join(machine: Object, now: datetime) -> bool:
    provisioned = owner_condition(machine, "InfrastructureReady")
    since = provisioned.get("lastTransitionTime") if provisioned.get("status") == types.TRUE else None
    return labels.CONTROL_PLANE in labels_of(machine) and bool(since and now - parse_time(since) > _SLOW_JOIN)
