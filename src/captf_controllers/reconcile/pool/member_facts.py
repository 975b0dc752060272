"""Reads the members of a pool with `spec.machinePoolMachines`, and builds its module input `captf_members`.

The module destroys the instance of every member that is missing from this input. A missing
TerraformMachinePoolMachine therefore never removes a member: a move, a restore or an uninstall can lose that object.
A member that may have an instance leaves the input only after its object has `status.drained`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from captf_controllers.api import conditions as types
from captf_controllers.api import labels, names, reasons
from captf_controllers.api.canonical import Json
from captf_controllers.api.kinds import MACHINE, TERRAFORM_MACHINE_POOL_MACHINE
from captf_controllers.api.machinepool import PoolInstance, TerraformMachinePoolSpec
from captf_controllers.api.references import pool_member_of
from captf_controllers.inputs.contract import MEMBERS_INPUT, at, text_at
from captf_controllers.inputs.gate import Gate
from captf_controllers.inputs.records import Record
from captf_controllers.reconcile.scope import Scope
from captf_runtime.client.errors import NotFound
from captf_runtime.objects import Kind, Object, is_deleting, name_of

#: The value of `captf_members`: the Kubernetes version and the failure domain of each member, by name.
MemberSettings = dict[str, Mapping[str, Any]]


def has_members(scope: Scope) -> bool:
    """Return whether the object is a pool whose members have Machines."""
    return isinstance(scope.spec, TerraformMachinePoolSpec) and bool(scope.spec.machine_pool_machines)


def list_members(scope: Scope) -> dict[str, Object]:
    """Return the pool's TerraformMachinePoolMachines by name.

    They are read from the API server, because a member that is not cached yet would be created a second time.
    """
    found = _list(
        scope, TERRAFORM_MACHINE_POOL_MACHINE, f"{labels.OWNER_NAME}={names.label_value(scope.name)}"
    )
    return {name_of(obj): obj for obj in found if at(obj, "spec", "poolName") == scope.name}


def list_machines(scope: Scope, pool_label: str) -> dict[str, Object]:
    """Return the Machines of a MachinePool from the API server, by the name of their member."""
    found = _list(scope, MACHINE, f"{labels.POOL_NAME}={pool_label}")
    return {name: obj for obj in found if names.is_member_name(scope.name, name := pool_member_of(obj))}


def _list(scope: Scope, kind: Kind, selector: str) -> list[Object]:
    try:
        return scope.client.list(kind, scope.namespace, label_selector=selector).items
    except NotFound:  # The CRD was deleted.
        return []


def reported_instances(scope: Scope) -> Mapping[str, PoolInstance] | None:
    """Return the instances in the module's outputs by member name, or None if the outputs are unusable."""
    mapped = scope.outputs.mapped
    return mapped.pool.members if mapped is not None and mapped.pool is not None else None


def recorded_members(record: Record | None) -> Mapping[str, Any] | None:
    """Return the input `captf_members` of a recorded apply, or None if the apply did not have it."""
    # The search avoids parsing the inputs of every pool without members.
    if record is None or MEMBERS_INPUT.encode() not in record.files.tfvars:
        return None
    recorded = at(record.tfvars() or {}, MEMBERS_INPUT)
    return recorded if isinstance(recorded, Mapping) else None


def applied_members(scope: Scope) -> MemberSettings:
    """Return the members that may have an instance, according to the state and the recorded applies.

    Names that this pool cannot have generated are ignored. Otherwise a module that reports wrong names would get more
    members with every apply.
    """
    version = desired_version(scope)
    found: MemberSettings = {
        name: settings(version, instance.failure_domain)
        for name, instance in (reported_instances(scope) or {}).items()
    }
    for record in (scope.records.applied, scope.records.durable):
        for name, value in (recorded_members(record) or {}).items():
            found[name] = settings(text_at(value, "kubernetes_version"), text_at(value, "failure_domain"))
    return {name: value for name, value in found.items() if names.is_member_name(scope.name, name)}


def desired_version(scope: Scope) -> str | None:
    """Return the Kubernetes version of the MachinePool."""
    return text_at(scope.owners.owner or {}, "spec", "template", "spec", "version")


def settings(version: str | None, failure_domain: str | None) -> dict[str, str | None]:
    """Return one value of `captf_members`."""
    return {"failure_domain": failure_domain, "kubernetes_version": version}


def is_drained(member: Object) -> bool:
    """Return whether the controller has recorded that a terminating member's instance may be destroyed."""
    return is_deleting(member) and at(member, "status", "drained") is True


def converted_pool(scope: Scope) -> Gate | None:
    """Return a reason to wait if a pool's state was applied with another value of `spec.machinePoolMachines`.

    The field is immutable, but a new object with the same name can adopt the state.
    """
    if not isinstance(scope.spec, TerraformMachinePoolSpec) or scope.records.applied is None:
        return None
    had_members = recorded_members(scope.records.applied) is not None
    if had_members == has_members(scope) or scope.records.applied.tfvars() is None:
        return None
    message = (
        f"The pool's state was applied with spec.machinePoolMachines: {str(had_members).lower()}. An apply with "
        "the other value could replace all instances without a drain, so none starts. Set spec.deletionPolicy to "
        "Retain, delete this object, and create it again with the applied value and spec.adoptRetainedState: true"
    )
    return Gate(types.FALSE, reasons.MEMBERS_UNKNOWN, message)


def unknown_members(scope: Scope) -> Gate | None:
    """Return a reason to wait if the state has instances, but neither it nor a record names all of their members.

    The member objects are no evidence, because a restore may have brought back only some of them.
    """
    recorded = scope.records.applied or scope.records.durable
    if recorded or not scope.state_hash or reported_instances(scope) is not None:
        return None
    message = (
        "The pool's members are unknown: its inputs Secrets are missing, and the output instances "
        "does not name a member for every instance. An apply could destroy instances, so none starts. Restore "
        f"Secret {names.applied_inputs_secret(scope.kind.kind, scope.name)} from a backup"
    )
    return Gate(types.FALSE, reasons.MEMBERS_UNKNOWN, message)


def members_input(scope: Scope) -> dict[str, Json] | Gate:
    """Return the value of the module input `captf_members`, or the reason why it cannot be built."""
    members = list_members(scope) if scope.members.unchanged is None else scope.members.unchanged
    if gate := unknown_members(scope):
        return gate
    found = applied_members(scope)
    for name, member in members.items():
        if is_drained(member):
            found.pop(name, None)
        elif name in found or not is_deleting(member):
            found[name] = settings(
                text_at(member, "spec", "version"), text_at(member, "spec", "failureDomain")
            )
    return dict(sorted(found.items()))
