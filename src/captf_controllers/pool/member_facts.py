"""Determines which members a pool has, and builds its module input `captf_members`. All functions are pure.

The module destroys the instance of every member that is missing from this input. A missing
TerraformMachinePoolMachine therefore never removes a member: a move, a restore or an uninstall can lose that object.
A member that may have an instance leaves the input only after its object has `status.drained`. A member whose instance
could not be created is left out until its retry, so that the applies for the other members succeed. For the same
reason, a member whose instance could not be destroyed is put back until its retry.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from captf_controllers.api import annotations as keys
from captf_controllers.api import conditions as types
from captf_controllers.api import names, reasons, storage_keys
from captf_controllers.api.canonical import Json
from captf_controllers.api.kinds import TERRAFORM_MACHINE_POOL
from captf_controllers.api.machinepool import PoolInstance, RolloutStrategy
from captf_controllers.api.workspace import LastRun
from captf_controllers.contract.inputs import MEMBERS_INPUT
from captf_controllers.jobs.history import History
from captf_controllers.json_paths import at, integer_at, optional_text_at, strings_at
from captf_controllers.ledger.data_disks import MembersWithDisks
from captf_controllers.ledger.stored_inputs import RunInputs
from captf_controllers.migrations.job_results import failed_addresses
from captf_controllers.missing.release import Verdict
from captf_controllers.pool import module_hashes
from captf_controllers.status.gate import Gate
from captf_controllers.text import join_first
from captf_runtime.objects import Object, annotations_of, is_deleting, name_of

#: The value of `captf_members`: the Kubernetes version and the failure domain of each member, by name.
MemberSettings = dict[str, Mapping[str, Any]]


@dataclass(frozen=True, slots=True)
class FailedApply:
    """The latest apply, if it failed. `resources` has the address and the line for users of each error."""

    job: str
    summary: str = ""
    resources: Sequence[tuple[str, str]] = ()


@dataclass(frozen=True, kw_only=True)
class PoolFacts:
    """The facts about a TerraformMachinePool that determine its members.

    Attributes:
        has_members: the value of `spec.machinePoolMachines`.
        machine_pool: the MachinePool, or an empty object if it does not exist.
        cluster_domains: the failure domains of the cluster.
        applied: the inputs of the last successful apply.
        attempted: the inputs of the latest started apply.
        has_applied_state: whether the state records a successful apply.
        apply_incomplete: whether an apply has failed or was interrupted since then. The outputs may then be outdated.
        instances: the instances in the module's outputs by member name, or None if the outputs are unusable.
        addresses: the addresses of the resources in the state. They are read only after an incomplete apply, and
            while a member is terminating.
        missing: the addresses of the missing resources.
        missing_vms: the members whose VM is missing.
        unreleased: the members that may be in use and whose missing resources are not released, with the verdict.
        lost: the members whose VM is lost. See `missing.release.is_lost`.
        published_ids: the pool's `spec.providerIDList`, or None if it is not set.
        uses_fallback_image: see `Ledger.uses_fallback_image`.
        with_disks: the members that may have data disks.
    """

    name: str
    has_members: bool
    machine_pool: Object
    cluster_domains: Sequence[str]
    applied: RunInputs | None
    attempted: RunInputs | None
    has_applied_state: bool
    apply_incomplete: bool
    instances: Mapping[str, PoolInstance] | None
    failed_apply: FailedApply | None
    addresses: Sequence[str] | None
    missing: Collection[str] = ()
    missing_vms: Collection[str] = ()
    unreleased: Mapping[str, Verdict] = field(default_factory=dict)
    lost: Collection[str] = ()
    published_ids: frozenset[str] | None = None
    uses_fallback_image: bool = False
    rollout_strategy: RolloutStrategy | None = None
    with_disks: MembersWithDisks = field(default_factory=MembersWithDisks)

    @property
    def machine_spec(self) -> Object:
        """The spec in the MachinePool's template."""
        return at(self.machine_pool, "spec", "template", "spec") or {}

    @property
    def version(self) -> str | None:
        return optional_text_at(self.machine_spec, "version")

    @property
    def bootstrap_secret(self) -> str | None:
        """The name of the bootstrap data Secret. A new `bootstrap.configRef` changes it, and a new token does not."""
        return optional_text_at(self.machine_spec, "bootstrap", "dataSecretName")

    @property
    def min_ready_seconds(self) -> int:
        return integer_at(self.machine_spec, "minReadySeconds") or 0

    @cached_property
    def requested_domains(self) -> tuple[str, ...]:
        """The sorted `spec.failureDomains` of the MachinePool."""
        return tuple(sorted(set(strings_at(self.machine_pool, "spec", "failureDomains"))))

    @property
    def domains(self) -> Sequence[str]:
        """The failure domains for new members."""
        return self.requested_domains or self.cluster_domains

    @cached_property
    def attempted_members(self) -> MemberSettings:
        """The members in the latest started apply."""
        return recorded_members(self.attempted) or {}

    @cached_property
    def applied_members(self) -> MemberSettings:
        """The members in the last successful apply."""
        return recorded_members(self.applied) or {}

    @cached_property
    def members(self) -> MemberSettings:
        """The members that may have an instance, according to the state and the stored inputs.

        Names that this pool cannot have generated are ignored. Otherwise a module that reports wrong names would get
        more members with every apply.
        """
        found: MemberSettings = {
            name: settings(instance.kubernetes_version or self.version, instance.failure_domain)
            for name, instance in (self.instances or {}).items()
        }
        found |= self.applied_members
        if self.attempted is not None:  # An apply that failed may still have removed some members.
            found = {name: value for name, value in found.items() if not self.was_removed(name)}
        found |= self.attempted_members
        return {name: value for name, value in found.items() if names.is_member_name(self.name, name)}

    def was_removed(self, member: str) -> bool:
        """Return whether an incomplete apply has removed the member. Resources that a check missed may still exist."""
        return self.has_no_resources(member) and member not in self._members_with_missing

    def has_resources(self, member: str) -> bool:
        """Return whether the state after an incomplete apply has a resource of the member.

        If a failed apply created it and the next apply omitted it, neither the stored inputs nor the outputs name it.
        """
        return self.apply_incomplete and (member in self.resources or member in self._members_with_missing)

    def has_no_resources(self, member: str) -> bool:
        """Return whether the state after an incomplete apply proves that the member has no resource."""
        return self._members_in_state is not None and member not in self._members_in_state

    def may_miss_resources(self, member: str) -> bool:
        """Return whether a missing resource has the member's name in its address, or has no member's name."""
        return member in self._members_with_missing or "" in self._members_with_missing

    def has_only_fallback_outputs(self, member: str) -> bool:
        """Return whether the outputs may come from other code, and the state shows no loss of the member."""
        has_loss = member in self._members_with_missing or self.has_no_resources(member)
        return self.uses_fallback_image and not has_loss

    @cached_property
    def _members_with_missing(self) -> frozenset[str]:
        return frozenset(
            name for one in self.missing for name in names.member_names_in(self.name, one) or [""]
        )

    @cached_property
    def resources(self) -> Counter[str]:
        """The number of each member's resources in `addresses`."""
        return Counter(
            name for one in self.addresses or () for name in set(names.member_names_in(self.name, one))
        )

    @cached_property
    def _members_in_state(self) -> frozenset[str] | None:
        """The members whose names are in the addresses of the state, or None if the module uses other keys."""
        if self.addresses is None or not self.apply_incomplete:
            return None
        found = frozenset(self.resources)
        return found if found or (self.knows_instances and not self.instances) else None

    @property
    def knows_instances(self) -> bool:
        """Whether a member that `instances` does not list had no instance when the outputs were written."""
        return self.instances is not None or not self.has_applied_state

    @cached_property
    def errors(self) -> dict[str, str]:
        """The errors of the failed apply that concern a member's resource, by member name."""
        errors = self.failed_apply.resources if self.failed_apply else ()
        return {name: line for address, line in errors for name in names.member_names_in(self.name, address)}

    @cached_property
    def failed_removals(self) -> set[str]:
        """The members with a resource that the failed apply could not destroy."""
        return self.errors.keys() - self.attempted_members

    @cached_property
    def applied_hash(self) -> str | None:
        """The module hash of the last successful apply, or None if it is unknown."""
        return self._module_hash(self.applied)

    @cached_property
    def attempted_hash(self) -> str | None:
        """The module hash of the latest started apply, or None if it is unknown."""
        return self._module_hash(self.attempted)

    def _module_hash(self, record: RunInputs | None) -> str | None:
        return module_hashes.module_hash(self.name, record.image, record.files) if record else None

    @cached_property
    def attempt_hash(self) -> str | None:
        """A hash of the image and all variables of the latest apply, or None if they are unknown."""
        record = self.attempted if self.apply_incomplete else self.applied
        return module_hashes.attempt_hash(self.name, record) if record else None


def failed_apply(jobs: History, attempted: RunInputs | None, last_run: LastRun | None) -> FailedApply | None:
    """Return the latest apply if it failed. Its errors are known until the next Job has finished."""
    apply = jobs.newest("apply")
    if apply is None or not apply.counts_as_failure or attempted is None or attempted.job != apply.name:
        return None
    if apply.resources_missing or apply.wrong_runner:
        return None  # The Job has stopped before it tried to create or destroy any member.
    error = last_run.error if last_run is not None and last_run.job == apply.name else None
    if error is None:
        return FailedApply(apply.name)
    resources = tuple(zip(failed_addresses(error), error.resources or (), strict=False))
    return FailedApply(apply.name, error.summary or "", resources)


def recorded_members(record: RunInputs | None) -> MemberSettings | None:
    """Return the input `captf_members` of stored inputs, or None if the apply did not have it."""
    # The search avoids parsing the inputs of every pool without members.
    if record is None or MEMBERS_INPUT.encode() not in record.files.tfvars:
        return None
    recorded: Any = at(record.tfvars() or {}, MEMBERS_INPUT)
    if not isinstance(recorded, Mapping):
        return None
    return {
        name: settings(
            optional_text_at(value, "kubernetes_version"), optional_text_at(value, "failure_domain")
        )
        for name, value in recorded.items()
    }


def members_in_use(machines: Mapping[str, Object], applied: RunInputs | None) -> set[str]:
    """Return the members with a Machine whose VM may run pods. `applied` are the inputs of the last successful apply.

    After an adoption, a member whose VM is missing has a new Machine, but no provider ID.
    """
    created = (recorded_members(applied) or {}) if machines else {}
    return {
        name for name, machine in machines.items() if name in created or at(machine, "spec", "providerID")
    }


def settings(version: str | None, failure_domain: str | None) -> dict[str, str | None]:
    """Return one value of `captf_members`."""
    return {"failure_domain": failure_domain, "kubernetes_version": version}


def is_drained(member: Object) -> bool:
    """Return whether the controller has recorded that a terminating member's instance may be destroyed."""
    return is_deleting(member) and at(member, "status", "drained") is True


def is_deferred(member: Object) -> bool:
    """Return whether the member's instance could not be created or destroyed, and the next attempt has not begun."""
    return at(member, "status", "failure", "retryTime") is not None


def unanswered_job_of(member: Object) -> str | None:
    """Return the Job that may have left an untracked VM of the member, until a user confirms that none exists."""
    present = annotations_of(member)
    job = present.get(storage_keys.UNANSWERED_JOB)
    return None if job == present.get(keys.CONFIRM_NO_RESOURCES) else job


def is_intact(pool: PoolFacts, member: Object) -> bool:
    """Return whether a drained member still has all of its resources, so that an apply with it creates none."""
    name = name_of(member)
    complete = pool.resources[name] == integer_at(member, "status", "drainedResources")
    # An apply that fails to destroy a member can write outputs without it.
    return complete and (pool.apply_incomplete or has_instance(pool, name))


def is_kept(pool: PoolFacts, member: Object) -> bool:
    """Return whether a drained member is back in the module's input until the next attempt to destroy it.

    Terraform orders changes by resource block, not by key. One server that cannot be destroyed would therefore stop the
    destroy of every port, and the creation of every server.
    """
    return is_drained(member) and is_deferred(member) and is_intact(pool, member)


def is_omitted(pool: PoolFacts, member: Object) -> bool:
    """Return whether the next apply must omit the member. Even a drained one stays until its resources are released."""
    if is_drained(member):
        return not is_kept(pool, member) and name_of(member) not in pool.unreleased
    is_waiting = is_deferred(member) or unanswered_job_of(member) is not None
    return is_waiting and not has_instance(pool, name_of(member))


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
    """Return a reason to wait if the state has instances, but neither it nor stored inputs name all of their members.

    The member objects are no evidence, because a restore may have brought back only some of them.
    """
    if pool.applied or pool.attempted or pool.knows_instances:
        return None
    message = (
        "The pool's members are unknown: its durable and applied inputs are missing, and the output instances "
        "does not name a member for every instance. An apply could destroy instances, so none starts. Restore "
        f"Secret {names.applied_inputs_secret(TERRAFORM_MACHINE_POOL.kind, pool.name)} from a backup"
    )
    return Gate(types.FALSE, reasons.MEMBERS_UNKNOWN, message)


def unknown_settings(pool: PoolFacts, members: Mapping[str, Object]) -> Gate | None:
    """Return a reason to wait if `PoolFacts.members` has only a guess of a member's version or failure domain.

    That is the case if neither the member's object, nor stored inputs, nor the module's outputs have both values.
    """
    instances = {name: one for name, one in (pool.instances or {}).items() if name not in members}
    if not instances:
        return None
    recorded = pool.attempted_members.keys() | pool.applied_members
    guessed = sorted(
        name
        for name, one in instances.items()
        if name in pool.members
        and name not in recorded
        and not (one.kubernetes_version and (one.failure_domain or not pool.domains))
    )
    if not guessed:
        return None
    message = (
        f"The version and failure domain of member {join_first(guessed, 1)} are unknown. An apply could replace "
        f"instances, so none starts. Restore Secret "
        f"{names.applied_inputs_secret(TERRAFORM_MACHINE_POOL.kind, pool.name)}, or restore or create the "
        "TerraformMachinePoolMachines"
    )
    return Gate(types.FALSE, reasons.MEMBERS_UNKNOWN, message)


def members_input(pool: PoolFacts, members: Mapping[str, Object]) -> dict[str, Json]:
    """Return the value of the module input `captf_members`. `members` are the TerraformMachinePoolMachines."""
    found = dict(pool.members)
    for name, member in members.items():
        if is_omitted(pool, member):
            found.pop(name, None)
        elif name in found or not is_deleting(member):
            found[name] = settings(
                optional_text_at(member, "spec", "version"), optional_text_at(member, "spec", "failureDomain")
            )
    return dict(sorted(found.items()))


def has_instance(pool: PoolFacts, member: str) -> bool:
    """Return whether the module reports an instance of the member that is not terminated."""
    instance = (pool.instances or {}).get(member)
    return instance is not None and instance.state != "terminated" and not pool.has_no_resources(member)
