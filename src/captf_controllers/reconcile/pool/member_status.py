"""Derives the state of one pool member from its Machine and its instance. All functions are pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime

from captf_controllers.api import annotations as keys
from captf_controllers.api import conditions as types
from captf_controllers.api import reasons
from captf_controllers.api.definitions import to_object
from captf_controllers.api.kinds import MACHINE_POOL
from captf_controllers.api.machinepool import PoolInstance
from captf_controllers.api.pool_machine import TerraformMachinePoolMachineStatus
from captf_controllers.api.workspace import Initialization
from captf_controllers.inputs.contract import at, text_at
from captf_controllers.observe.owners import owner_reference
from captf_controllers.observe.side_effects import Crd, SideEffect, caused_by_crd
from captf_controllers.reconcile.pool.member_facts import is_drained
from captf_controllers.reconcile.pool.next_members import Member, Stage
from captf_controllers.state.outputs import Health, health_observation
from captf_controllers.status.observation import Observation
from captf_runtime.objects import (
    Object,
    annotations_of,
    creation_timestamp_of,
    deletion_timestamp_of,
    is_deleting,
    name_of,
    namespace_of,
    uid_of,
)
from captf_runtime.resources.conditions import Conditions, clamp
from captf_runtime.resources.conversion import status_of

#: The reasons of a Machine's `Deleting` condition after Cluster API has drained the Node and run all hooks.
_AFTER_DRAIN = ("WaitingForInfrastructureDeletion", "DeletingNode", "DeletionCompleted")
_MAX_QUOTED_BYTES = 400


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberView:
    """A TerraformMachinePoolMachine with its Machine.

    Attributes:
        pool: the MachinePool.
        applied: whether the member may have an instance.
        instances: the instances in the module's outputs by member name, or None if they are unknown.
        machine_crd: the CRD of Machines. It is needed only while the Machine is terminating.
    """

    obj: Object
    machine: Object | None
    pool: Object
    applied: bool
    instances: Mapping[str, PoolInstance] | None
    machine_crd: Crd | None = None

    @property
    def name(self) -> str:
        return name_of(self.obj)

    @property
    def instance(self) -> PoolInstance | None:
        return (self.instances or {}).get(self.name)

    @property
    def is_terminated(self) -> bool:
        """Whether the member had an instance, and the module reports that it no longer exists."""
        if self.instances is None or at(self.obj, "status", "initialization", "provisioned") is not True:
            return False
        return self.instance is None or self.instance.state == "terminated"

    @property
    def has_live_machine(self) -> bool:
        """Whether the member has a Machine that is not terminating and belongs to the current MachinePool."""
        return (
            self.machine is not None and not is_deleting(self.machine) and is_owned(self.machine, self.pool)
        )

    @property
    def hold(self) -> SideEffect | None:
        """The reason why the deletion of the Machine is not a request to destroy the instance, or None."""
        machine = self.machine
        if machine is None or not (deleted := deletion_timestamp_of(machine)) or not self.applied:
            return None
        if is_drained(self.obj) or annotations_of(self.obj).get(keys.DESTROY_INFRASTRUCTURE) == uid_of(
            self.obj
        ):
            return None
        crds = [self.machine_crd] if self.machine_crd else []
        if found := caused_by_crd(crds, created=creation_timestamp_of(machine) or deleted, deleted=deleted):
            return found
        if at(self.obj, "status", "observedOwner") != uid_of(self.pool):
            message = (
                "the Machine was deleted before the controller saw it with the current MachinePool, so the garbage "
                "collector may have deleted it after a restore from a backup"
            )
            return SideEffect(reasons.STALE_OWNER_REFERENCE, message)
        return None

    @property
    def stage(self) -> Stage:
        if is_drained(self.obj):
            return "drained"
        if self.machine is None or not is_deleting(self.machine):
            return "active"
        if self.hold is not None:
            return "held"
        return "drained" if is_deleting(self.obj) and is_machine_drained(self.machine) else "draining"

    @property
    def can_be_released(self) -> bool:
        """Whether the object is terminating and its finalizer can be removed.

        That is the case if the member has no instance, or if only this object was deleted and not the Machine. The
        instance then keeps running, and the controller creates the object again.
        """
        return is_deleting(self.obj) and (not self.applied or self.stage == "active")


def is_owned(machine: Object, pool: Object) -> bool:
    """Return whether the Machine's owner reference has the UID of the MachinePool."""
    reference = owner_reference(machine, MACHINE_POOL)
    return reference is not None and reference.uid == uid_of(pool)


def is_machine_drained(machine: Object) -> bool:
    """Return whether Cluster API has finished all steps of a Machine's deletion that need the instance."""
    return is_deleting(machine) and _condition(machine, "Deleting").get("reason") in _AFTER_DRAIN


def waiting_for_drain(machine: Object) -> str:
    """Return a sentence that names a terminating Machine and quotes what Cluster API waits for."""
    progress = " ".join(str(_condition(machine, "Deleting").get("message") or "").split())
    quoted = f" ({clamp(progress, _MAX_QUOTED_BYTES)})" if progress else ""
    return f"Waiting for Cluster API to drain Machine {name_of(machine)}{quoted}"


def facts_of(view: MemberView, version: str | None) -> Member:
    """Return the facts from which `next_members.decide` chooses. `version` is the MachinePool's version."""
    machine = view.machine or {}
    ready = _condition(machine, "NodeReady").get("status") == types.TRUE
    return Member(
        name=view.name,
        stage=view.stage,
        failure_domain=text_at(view.obj, "spec", "failureDomain"),
        ready=ready,
        unhealthy=all(
            _condition(machine, type_).get("status") == types.FALSE
            for type_ in ("HealthCheckSucceeded", "OwnerRemediated")
        ),
        marked=keys.DELETE_MACHINE in annotations_of(machine),
        outdated=text_at(view.obj, "spec", "version") != version,
        removable=view.has_live_machine or not view.applied,
        waiting_for=_waiting_for(view),
    )


def _waiting_for(view: MemberView) -> str:
    name = view.name
    if hold := view.hold:
        target = f"terraformmachinepoolmachine -n {namespace_of(view.obj)} {name}"
        return (
            f"The deletion of member {name} is held: {hold.message}. To destroy and replace its instance, run: "
            f"kubectl annotate {target} {keys.DESTROY_INFRASTRUCTURE}={uid_of(view.obj)}. To keep the instance, run "
            f"""kubectl patch {target} --type merge -p '{{"metadata":{{"finalizers":null}}}}' and then restart """
            "its kubelet, because Cluster API deletes the Node"
        )
    if view.stage == "drained":
        return f"Waiting for an apply to destroy the instance of member {name}; see the pool's InputsApplied"
    if view.machine is not None and view.stage == "draining":
        return waiting_for_drain(view.machine)
    if not view.has_live_machine:
        return f"Waiting for Cluster API to create Machine {name}, which needs a reachable workload cluster"
    if view.instance is None:
        return f'Waiting for the output instances of the module to list an instance with member = "{name}"'
    return f"Waiting for the Node of Machine {name} to become Ready"


def desired_status(view: MemberView, now: datetime) -> Object:
    """Return the status of a TerraformMachinePoolMachine."""
    before, instance = status_of(view.obj, TerraformMachinePoolMachineStatus), view.instance
    provisioned = before.initialization is not None or (instance is not None and instance.state != "pending")
    conditions = Conditions.of(before.conditions)
    if ready := _ready(view, provisioned=provisioned):
        conditions = conditions.set(types.READY, ready.status, ready.reason, ready.message, now=now)
    verified = view.has_live_machine or not view.applied
    return to_object(
        TerraformMachinePoolMachineStatus(
            conditions=conditions.items,
            initialization=Initialization(provisioned=True) if provisioned else None,
            addresses=instance.addresses if instance else before.addresses,
            failure_domain=instance.failure_domain if instance else before.failure_domain,
            observed_owner=uid_of(view.pool) if verified else before.observed_owner,
            drained=view.stage == "drained" or None,
        )
    )


def _ready(view: MemberView, *, provisioned: bool) -> Observation | None:
    """Return the member's `Ready` condition, or None to keep it while the module's outputs are unusable."""
    if view.stage in ("held", "drained"):
        reason = reasons.MEMBER_DELETION_HELD if view.stage == "held" else reasons.MEMBER_DESTROYING
        return Observation(types.READY, types.FALSE, reason, _waiting_for(view))
    if view.instance is not None:
        state = view.instance.state or "running"
        return health_observation(Health(state, True, f"The module reports the instance as {state}"))
    if not provisioned:
        text = f"Waiting for TerraformMachinePool {at(view.obj, 'spec', 'poolName')} to create the instance"
        return Observation(types.READY, types.FALSE, reasons.PROVISIONING, text)
    if view.instances is None:
        return None
    return health_observation(Health("terminated", False, "The module no longer reports the instance"))


def _condition(machine: Object, type_: str) -> Object:
    return next((one for one in at(machine, "status", "conditions") or () if one.get("type") == type_), {})
