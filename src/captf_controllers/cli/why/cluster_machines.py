"""The finding of ``captf why`` that leads from a cluster to its failing machines and pools.

A user knows the name of the cluster, but not the generated names of its machines.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from captf_controllers.advice.classification import Classification, classify, classify_machine, machine_name
from captf_controllers.advice.recovery import RecoveryOption
from captf_controllers.api import conditions as types
from captf_controllers.api import labels
from captf_controllers.api.kinds import MACHINE, TERRAFORM_CLUSTER, TERRAFORM_MACHINE, TERRAFORM_MACHINE_POOL
from captf_controllers.capi.node_health import owner_condition
from captf_controllers.cli.connection import one_line
from captf_controllers.cli.inspection import Inspection
from captf_controllers.cli.why.diagnosis import Finding
from captf_controllers.cli.why.first_boot import manual_replacement
from captf_controllers.cli.why.network_plugin import missing_network_plugin
from captf_controllers.status.conditions import clamp, legible
from captf_runtime.objects import Kind, Object, labels_of, name_of

_MAX_NAMED: Final = 5
_MAX_PROBLEM_BYTES: Final = 600


class _Entry(NamedTuple):
    """A machine or pool. `statuses` has its own problem and its Machine's, or else one wait."""

    kind: Kind
    obj: Object
    machine: Object
    statuses: list[Classification]


def failing_machines(inspection: Inspection) -> Iterator[Finding]:
    """Yield a finding with every machine and pool of a cluster for which `captf top` shows a problem.

    Machines that only wait count while they may be the reason why the Cluster is not available. A pause hides
    no problem.
    """
    if inspection.kind != TERRAFORM_CLUSTER or not inspection.cluster_name:
        return
    cluster = inspection.owners.cluster or {}
    is_available = owner_condition(cluster, "Available").get("status", types.TRUE) == types.TRUE
    waits_count = inspection.provisioned and not inspection.deleting and not is_available
    found = _by_importance(_entries(inspection, waits_count=waits_count))
    if not found:
        return
    yield from missing_network_plugin(inspection, (one.machine for one in found))
    named = found[:_MAX_NAMED]
    lines = [
        f"{one.kind.kind} {name_of(one.obj)}: {_describe(status)}" for one in named for status in one.statuses
    ]
    if others := len(found) - len(named):
        lines.append(f"{others} more are not shown.")
    commands = (
        f"captf why {one.kind.kind.lower()} {name_of(one.obj)} -n {inspection.namespace}" for one in named
    )
    replacements = (manual_replacement(one.obj, one.machine, cluster) for one in named)
    yield Finding(
        "MachinesUnhealthy",
        _title(found),
        "\n".join(lines),
        options=(
            RecoveryOption("see the details and the next steps", tuple(commands)),
            *filter(None, replacements),
        ),
    )


def _title(entries: Sequence[_Entry]) -> str:
    """Count the problems and the waits separately, because a wait needs no attention."""
    problems = sum(one.statuses[0].is_problem for one in entries)
    waits = len(entries) - problems
    clauses = []
    if problems:
        clauses.append(_clause(problems, "needs attention", "need attention"))
    if waits:
        clauses.append(_clause(waits, "is waiting", "are waiting"))
    return ", and ".join(clauses)


def _clause(count: int, singular: str, plural: str) -> str:
    return f"1 machine or pool {singular}" if count == 1 else f"{count} machines or pools {plural}"


def _entries(inspection: Inspection, *, waits_count: bool) -> Iterator[_Entry]:
    machines = {name_of(one): one for one in inspection.objects_of_cluster(MACHINE)}
    for kind in (TERRAFORM_MACHINE, TERRAFORM_MACHINE_POOL):
        for obj in inspection.objects_of_cluster(kind):
            machine = machines.get(machine_name(obj), {})
            statuses = [classify(obj, ignore_pause=True)]
            if of_machine := classify_machine(machine, inspection.now):
                statuses.append(of_machine)
            if problems := [one for one in statuses if one.is_problem]:
                yield _Entry(kind, obj, machine, problems)
            elif waits_count and (waits := [one for one in statuses if one.state == "waiting"]):
                yield _Entry(kind, obj, machine, waits[:1])


def _by_importance(entries: Iterable[_Entry]) -> list[_Entry]:
    """Sort problems before waits, and the control plane before workers.

    The reasons take turns, so that one problem of many machines does not hide another.
    """
    seen: Counter[tuple[str, ...]] = Counter()
    ranked = []
    for entry in sorted(entries, key=lambda one: labels.CONTROL_PLANE not in labels_of(one.machine)):
        reasons = tuple(status.reason for status in entry.statuses)
        seen[reasons] += 1
        ranked.append(((not entry.statuses[0].is_problem, seen[reasons]), entry))
    return [entry for _, entry in sorted(ranked, key=lambda pair: pair[0])]


def _describe(status: Classification) -> str:
    text = status.message or status.summary
    if status.last_error and status.state in ("running", "waiting"):
        text = f"the next Job is {status.state}, but {status.last_error}"
    return clamp(one_line(legible(text)), _MAX_PROBLEM_BYTES)
