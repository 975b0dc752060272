"""Determines which members a pool has, and builds its module input `captf_members`. All functions are pure.

The module destroys the instance of every member that is missing from this input. A missing
TerraformMachinePoolMachine therefore never removes a member: a move, a restore or an uninstall can lose that object.
A member that may have an instance leaves the input only after its object has `status.drained`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from captf_controllers.api import conditions as types
from captf_controllers.api import names, reasons
from captf_controllers.api.canonical import Json
from captf_controllers.api.kinds import TERRAFORM_MACHINE_POOL
from captf_controllers.api.machinepool import PoolInstance
from captf_controllers.inputs.contract import MEMBERS_INPUT, at, text_at
from captf_controllers.inputs.gate import Gate
from captf_controllers.ledger.stored_inputs import RunInputs
from captf_runtime.objects import Object, is_deleting

#: The value of `captf_members`: the Kubernetes version and the failure domain of each member, by name.
MemberSettings = dict[str, Mapping[str, Any]]


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolFacts:
    """The facts about a TerraformMachinePool that determine its members.

    Attributes:
        has_members: the value of `spec.machinePoolMachines`.
        machine_pool: the MachinePool, or an empty object if it does not exist.
        applied: the inputs of the last successful apply.
        attempted: the inputs of the latest started apply.
        has_applied_state: whether the state records a successful apply.
        apply_incomplete: whether an apply has failed or was interrupted since then.
        instances: the instances in the module's outputs by member name, or None if the outputs are unusable.
    """

    name: str
    has_members: bool
    machine_pool: Object
    applied: RunInputs | None
    attempted: RunInputs | None
    has_applied_state: bool
    apply_incomplete: bool
    instances: Mapping[str, PoolInstance] | None

    @property
    def version(self) -> str | None:
        """The Kubernetes version of the MachinePool."""
        return text_at(self.machine_pool, "spec", "template", "spec", "version")


def recorded_members(record: RunInputs | None) -> Mapping[str, Any] | None:
    """Return the input `captf_members` of a recorded apply, or None if the apply did not have it."""
    # The search avoids parsing the inputs of every pool without members.
    if record is None or MEMBERS_INPUT.encode() not in record.files.tfvars:
        return None
    recorded = at(record.tfvars() or {}, MEMBERS_INPUT)
    return recorded if isinstance(recorded, Mapping) else None


def applied_members(pool: PoolFacts) -> MemberSettings:
    """Return the members that may have an instance, according to the state and the recorded applies.

    Names that this pool cannot have generated are ignored. Otherwise a module that reports wrong names would get more
    members with every apply.
    """
    found: MemberSettings = {
        name: settings(pool.version, instance.failure_domain)
        for name, instance in (pool.instances or {}).items()
    }
    for record in (pool.applied, pool.attempted):
        for name, value in (recorded_members(record) or {}).items():
            found[name] = settings(text_at(value, "kubernetes_version"), text_at(value, "failure_domain"))
    return {name: value for name, value in found.items() if names.is_member_name(pool.name, name)}


def settings(version: str | None, failure_domain: str | None) -> dict[str, str | None]:
    """Return one value of `captf_members`."""
    return {"failure_domain": failure_domain, "kubernetes_version": version}


def is_drained(member: Object) -> bool:
    """Return whether the controller has recorded that a terminating member's instance may be destroyed."""
    return is_deleting(member) and at(member, "status", "drained") is True


def converted_pool(pool: PoolFacts) -> Gate | None:
    """Return a reason to wait if a pool's state was applied with another value of `spec.machinePoolMachines`.

    The field is immutable, but a new object with the same name can adopt the state.
    """
    if pool.applied is None:
        return None
    had_members = recorded_members(pool.applied) is not None
    if had_members == pool.has_members or pool.applied.tfvars() is None:
        return None
    message = (
        f"The pool's state was applied with spec.machinePoolMachines: {str(had_members).lower()}. An apply with "
        "the other value could replace all instances without a drain, so none starts. Set spec.deletionPolicy to "
        "Retain, delete this object, and create it again with the applied value and spec.adoptRetainedState: true"
    )
    return Gate(types.FALSE, reasons.MEMBERS_UNKNOWN, message)


def unknown_members(pool: PoolFacts) -> Gate | None:
    """Return a reason to wait if the state has instances, but neither it nor a record names all of their members.

    The member objects are no evidence, because a restore may have brought back only some of them.
    """
    recorded = pool.applied or pool.attempted
    if recorded or not pool.has_applied_state or pool.instances is not None:
        return None
    message = (
        "The pool's members are unknown: its inputs Secrets are missing, and the output instances "
        "does not name a member for every instance. An apply could destroy instances, so none starts. Restore "
        f"Secret {names.applied_inputs_secret(TERRAFORM_MACHINE_POOL.kind, pool.name)} from a backup"
    )
    return Gate(types.FALSE, reasons.MEMBERS_UNKNOWN, message)


def members_input(pool: PoolFacts, members: Mapping[str, Object]) -> dict[str, Json] | Gate:
    """Return the value of the module input `captf_members`, or the reason why it cannot be built."""
    if gate := unknown_members(pool):
        return gate
    found = applied_members(pool)
    for name, member in members.items():
        if is_drained(member):
            found.pop(name, None)
        elif name in found or not is_deleting(member):
            found[name] = settings(
                text_at(member, "spec", "version"), text_at(member, "spec", "failureDomain")
            )
    return dict(sorted(found.items()))
