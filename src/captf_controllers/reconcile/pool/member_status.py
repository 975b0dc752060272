"""Derives the state of one pool member from its Machine and its instance. All functions are pure."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import cached_property

import msgspec

from captf_controllers import delays
from captf_controllers.api import annotations as keys
from captf_controllers.api import conditions as types
from captf_controllers.api import reasons
from captf_controllers.api.definitions import to_object
from captf_controllers.api.kinds import MACHINE_POOL
from captf_controllers.api.machinepool import PoolInstance
from captf_controllers.api.pool_machine import (
    MemberFailure,
    MemberOrigin,
    TerraformMachinePoolMachineSpec,
    TerraformMachinePoolMachineStatus,
)
from captf_controllers.api.workspace import Initialization
from captf_controllers.inputs.contract import at
from captf_controllers.observe.owners import owner_reference
from captf_controllers.observe.side_effects import Crd, SideEffect, caused_by_crd
from captf_controllers.reconcile.pool.member_facts import PoolFacts, has_instance, is_deferred, is_drained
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
    parse_time,
    uid_of,
)
from captf_runtime.resources.conditions import Conditions, clamp
from captf_runtime.resources.conversion import spec_of, status_of

#: The reasons of a Machine's `Deleting` condition after Cluster API has drained the Node and run all hooks.
_AFTER_DRAIN = ("WaitingForInfrastructureDeletion", "DeletingNode", "DeletionCompleted")
_MAX_QUOTED_BYTES = 400
_DELETION_TIMEOUTS = (
    "nodeDrainTimeoutSeconds",
    "nodeVolumeDetachTimeoutSeconds",
    "nodeDeletionTimeoutSeconds",
)


@dataclass(frozen=True, kw_only=True)
class MemberView:
    """A TerraformMachinePoolMachine with its Machine, at the time `now`.

    Attributes:
        machine_crd: the CRD of Machines. It is needed only while the Machine is terminating.
    """

    obj: Object
    machine: Object | None
    pool: PoolFacts
    now: datetime
    machine_crd: Crd | None = None

    @property
    def name(self) -> str:
        return name_of(self.obj)

    @cached_property
    def spec(self) -> TerraformMachinePoolMachineSpec:
        return spec_of(self.obj, TerraformMachinePoolMachineSpec)

    @cached_property
    def status(self) -> TerraformMachinePoolMachineStatus:
        return status_of(self.obj, TerraformMachinePoolMachineStatus)

    @property
    def applied(self) -> bool:
        """Whether the member may have an instance."""
        return self.name in self.pool.members

    @property
    def instance(self) -> PoolInstance | None:
        return None if self.pool.has_no_resources(self.name) else (self.pool.instances or {}).get(self.name)

    @property
    def is_terminated(self) -> bool:
        """Whether the member had an instance, and it is certain that the instance no longer exists."""
        if self.status.initialization is None:
            return False
        if self.instance is not None:
            return self.instance.state == "terminated"
        if self.pool.apply_incomplete:  # The outputs may omit an instance that exists.
            return self.pool.has_no_resources(self.name)
        return self.pool.instances is not None

    @property
    def would_be_created_again(self) -> bool:
        """Whether the member's instance is terminated, but the member may still be in the module's input."""
        return self.is_terminated and self.applied

    @property
    def failure(self) -> MemberFailure | None:
        """The failed attempts to create the instance. The latest apply counts if it failed for this member."""
        pool, stored = self.pool, self.status.failure
        if has_instance(pool, self.name):
            return None
        if is_deferred(self.obj) or pool.failed_apply is None or not self._failed_in_latest_apply:
            return stored
        count, apply = stored.count + 1 if stored else 1, pool.failed_apply
        # The summary is more detailed, but describes only the first error.
        error = pool.errors.get(self.name, "") if len(apply.resources) > 1 else ""
        return MemberFailure(
            count=count,
            message=f"Job {apply.job} failed: {error or apply.summary or 'see its logs'}",
            retry_time=self.now.replace(microsecond=0) + timedelta(seconds=delays.RETRY.delay(count)),
        )

    @property
    def _failed_in_latest_apply(self) -> bool:
        """Whether the failed apply had the member, and leaving it out destroys nothing that has ever worked.

        A failed apply does not write the outputs, so only the state and the errors show which members it created.
        """
        pool = self.pool
        if self.name not in pool.attempted_members or not pool.knows_instances:
            return False
        return pool.has_no_resources(self.name) or (self.name in pool.errors and not self.spec.provider_id)

    @property
    def retry_at(self) -> datetime | None:
        """The time of the next attempt to create the instance. A change of the image or variables ends the backoff."""
        if self.failure is None or self.failure.retry_time is None or self.stage != "active":
            return None
        return min(self.failure.retry_time, self.now) if self.is_stale else self.failure.retry_time

    @property
    def available_at(self) -> datetime | None:
        """The time at which the Node will have been Ready for `minReadySeconds`, or None if it is not Ready."""
        ready = _condition(self.machine or {}, "NodeReady")
        if ready.get("status") != types.TRUE or self.is_terminated:
            return None
        if not self.pool.min_ready_seconds:
            return self.now
        return parse_time(ready["lastTransitionTime"]) + timedelta(seconds=self.pool.min_ready_seconds)

    @property
    def origin(self) -> MemberOrigin:
        """The pool's settings at the creation of the member.

        A member that has none, because it was restored or an earlier release created it, gets the current ones.
        """
        pool = self.pool
        stored = self.spec.origin or MemberOrigin(failure_domains=pool.requested_domains or None)
        # Until the instance exists, each attempt uses the current image and variables.
        exists = self.spec.provider_id and self.status.failure is None
        is_final = stored.module_hash and (exists or is_deferred(self.obj))
        return msgspec.structs.replace(
            stored,
            bootstrap_secret=stored.bootstrap_secret or pool.bootstrap_secret,
            module_hash=stored.module_hash if is_final else pool.module_hash or stored.module_hash,
        )

    @property
    def is_stale(self) -> bool:
        """Whether the image or the variables have changed since the last attempt to create the instance."""
        return self.pool.module_hash not in (None, self.origin.module_hash)

    @property
    def outdated(self) -> str:
        """The setting of the MachinePool whose change requires the member's replacement, or ""."""
        pool, origin = self.pool, self.origin
        if self.spec.version != pool.version:
            return "version"
        if pool.bootstrap_secret not in (None, origin.bootstrap_secret):
            return "bootstrap configuration"
        before, now = set(origin.failure_domains or ()), set(pool.requested_domains)
        # If domains were only removed, the members in the remaining ones stay.
        remains = self.spec.failure_domain in now and (not before or now < before)
        return "" if now == before or remains else "failure domain"

    @property
    def has_live_machine(self) -> bool:
        """Whether the member has a Machine that is not terminating and belongs to the current MachinePool."""
        machine = self.machine
        return machine is not None and not is_deleting(machine) and is_owned(machine, self.pool.machine_pool)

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
        if at(self.obj, "status", "observedOwner") != uid_of(self.pool.machine_pool):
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


def deletion_timeouts(machine: Object, machine_spec: Object) -> dict[str, int | None]:
    """Return the changes to a Machine's `spec.deletion` that give it the timeouts of the MachinePool's template.

    A timeout that only the Machine has is removed, except that a user may set one to end a blocked drain, and that
    Cluster API gives every Machine a default for the deletion of its Node.
    """
    changes = {}
    for field in _DELETION_TIMEOUTS:
        wanted = at(machine_spec, "deletion", field)
        keep = wanted is None and (is_deleting(machine) or field == "nodeDeletionTimeoutSeconds")
        if wanted != at(machine, "spec", "deletion", field) and not keep:
            changes[field] = wanted
    return changes


def due_retries(pool: PoolFacts, views: Collection[MemberView]) -> set[str]:
    """Return the members whose backoff has ended and that the next apply may try to create again.

    A retry can fail the apply, so it waits until the changes of the other members are applied. It also waits while the
    applies fail without it, unless they fail to destroy a member. Only the members of one failure domain are retried at
    a time, because an error in the plan of one member stops the creation of all.
    """
    latest = pool.attempted_members if pool.attempted is not None else pool.members
    if latest.keys() != {one.name for one in views if not is_deferred(one.obj) and not is_drained(one.obj)}:
        return set()
    if pool.apply_incomplete and pool.members.keys() == latest.keys():
        return set()
    due = [(one.retry_at, one.name, one) for one in views if one.retry_at and one.retry_at <= one.now]
    domain = min(due)[-1].spec.failure_domain if due else None
    return {name for _, name, one in due if one.spec.failure_domain == domain}


def facts_of(view: MemberView) -> Member:
    """Return the facts from which `next_members.decide` chooses."""
    machine, failure, available_at = view.machine or {}, view.failure, view.available_at
    return Member(
        name=view.name,
        stage=view.stage,
        failure_domain=view.spec.failure_domain,
        failures=failure.count if failure else 0,
        has_instance=has_instance(view.pool, view.name),
        ready=available_at is not None,
        warming_up=available_at is not None and available_at > view.now,
        unhealthy=all(
            _condition(machine, type_).get("status") == types.FALSE
            for type_ in ("HealthCheckSucceeded", "OwnerRemediated")
        ),
        marked=keys.DELETE_MACHINE in annotations_of(machine),
        outdated=view.outdated,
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
    if failure := view.failure:
        error = clamp(failure.message, _MAX_QUOTED_BYTES)
        return f"The instance of member {name} could not be created and will be retried. {error}"
    if not view.has_live_machine:
        return f"Waiting for Cluster API to create Machine {name}, which needs a reachable workload cluster"
    if view.is_terminated:
        return f"The instance of member {name} is terminated. Waiting for the deletion of its Machine"
    if view.available_at is not None:
        return f"Waiting until the Node of Machine {name} has been Ready for minReadySeconds"
    if view.instance is None:
        return f'Waiting for the output instances of the module to list an instance with member = "{name}"'
    return f"Waiting for the Node of Machine {name} to become Ready"


def desired_status(view: MemberView) -> Object:
    """Return the status of a TerraformMachinePoolMachine."""
    before, instance = view.status, view.instance
    provisioned = before.initialization is not None or (instance is not None and instance.state != "pending")
    conditions = Conditions.of(before.conditions)
    if ready := ready_condition(view):
        conditions = conditions.set(types.READY, ready.status, ready.reason, ready.message, now=view.now)
    verified = view.has_live_machine or not view.applied
    return to_object(
        TerraformMachinePoolMachineStatus(
            conditions=conditions.items,
            initialization=Initialization(provisioned=True) if provisioned else None,
            addresses=instance.addresses if instance else before.addresses,
            failure_domain=instance.failure_domain if instance else before.failure_domain,
            observed_owner=uid_of(view.pool.machine_pool) if verified else before.observed_owner,
            failure=view.failure,
            drained=view.stage == "drained" or None,
        )
    )


def ready_condition(view: MemberView) -> Observation | None:
    """Return the member's `Ready` condition, or None to keep it while the module's outputs are unusable."""
    if view.stage in ("held", "drained"):
        reason = reasons.MEMBER_DELETION_HELD if view.stage == "held" else reasons.MEMBER_DESTROYING
        return Observation(types.READY, types.FALSE, reason, _waiting_for(view))
    if view.instance is not None:
        state = view.instance.state or "running"
        return health_observation(Health(state, True, f"The module reports the instance as {state}"))
    if view.status.initialization is None:
        if failure := view.failure:
            return Observation(types.READY, types.FALSE, reasons.APPLY_FAILED, failure.message)
        text = f"Waiting for TerraformMachinePool {view.spec.pool_name} to create the instance"
        return Observation(types.READY, types.FALSE, reasons.PROVISIONING, text)
    if not view.is_terminated:
        return None
    return health_observation(Health("terminated", False, "The module no longer reports the instance"))


def _condition(machine: Object, type_: str) -> Object:
    return next((one for one in at(machine, "status", "conditions") or () if one.get("type") == type_), {})
