"""The findings and notes of ``captf why`` about the members of a pool."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from captf_controllers.api.conditions import MEMBERS_READY, TRUE
from captf_controllers.api.kinds import MACHINE
from captf_controllers.capi.node_health import is_node_ready, owner_condition
from captf_controllers.cli.inspection import Inspection
from captf_controllers.cli.why.diagnosis import Finding
from captf_controllers.cli.why.owner_health import describe_option, quote_condition
from captf_controllers.json_paths import integer_at
from captf_runtime.objects import is_deleting

#: The conditions of a member's Machine that are True while it works. Its own `Ready` repeats them.
_HEALTH = ("InfrastructureReady", "NodeReady", "HealthCheckSucceeded")


def member_findings(inspection: Inspection, member: str) -> Iterator[Finding]:
    """Yield the problem of one member's Machine. The pool's conditions name only a few of its members."""
    machine = inspection.client.get(MACHINE, member, inspection.namespace)
    conditions = filter(None, (owner_condition(machine, type_) for type_ in _HEALTH))
    problems = [one for one in conditions if one.get("status") != TRUE]
    options = (describe_option(inspection, "machine", member),)
    if is_deleting(machine):
        deleting = owner_condition(machine, "Deleting")
        yield Finding(
            "OwnerDeleting",
            f"member {member} is being removed",
            quote_condition(deleting) if deleting else "",
            ends="its Node is drained, and an apply of the pool has destroyed its instance",
            options=options,
        )
    elif problems or not is_node_ready(machine):
        yield Finding(
            "OwnerUnhealthy",
            f"member {member} is not ready",
            "\n".join(map(quote_condition, problems)),
            ends="its instance runs and its Node is Ready, or the member is replaced",
            options=options,
        )


def outdated_member_notes(inspection: Inspection, findings: Sequence[Finding]) -> Iterator[str]:
    """Yield the description of a pool's outdated members, unless a finding has it."""
    condition = inspection.recorded_conditions.get(MEMBERS_READY)
    has_outdated = integer_at(inspection.obj, "status", "staleMembers")
    if condition and has_outdated and all(one.code != condition.reason for one in findings):
        yield condition.message
