"""Turns the state of a member into its status and into the facts for `scaling_and_rollout`. All functions are pure."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from captf_controllers.api import annotations as keys
from captf_controllers.api import conditions as types
from captf_controllers.api import reasons
from captf_controllers.api.commands import kubectl
from captf_controllers.api.definitions import to_object
from captf_controllers.api.pool_machine import TerraformMachinePoolMachineStatus
from captf_controllers.api.workspace import Initialization
from captf_controllers.capi.node_health import node_name, waiting_for_drain
from captf_controllers.contract.outputs import Health, health_observation
from captf_controllers.jobs.fallback import FALLBACK_NOTE
from captf_controllers.missing.explanation import explain_verdict
from captf_controllers.missing.release import Verdict
from captf_controllers.pool.member_facts import PoolFacts, has_instance, is_omitted
from captf_controllers.pool.member_view import MemberView
from captf_controllers.pool.scaling_and_rollout import Member
from captf_controllers.status.conditions import sentence
from captf_controllers.status.observation import Observation
from captf_controllers.text import join_first
from captf_runtime.objects import (
    Object,
    annotations_of,
    creation_timestamp_of,
    deletion_timestamp_of,
    name_of,
    namespace_of,
    uid_of,
)
from captf_runtime.resources.conditions import Conditions, clamp

_MAX_QUOTED_BYTES = 400


def due_retries(pool: PoolFacts, views: Collection[MemberView]) -> set[str]:
    """Return the members whose backoff has ended and that the next apply may try to create or destroy again.

    A retry can fail the apply, so it waits until the changes of the other members are applied. A creation also waits
    while the applies fail without it, unless they fail to destroy a member. Only the creations or the destroys of one
    failure domain are retried at a time, because an error in the plan of one member stops the changes of all.
    """
    latest = pool.attempted_members if pool.attempted is not None else pool.members
    if latest.keys() != {one.name for one in views if not is_omitted(pool, one.obj)}:
        return set()
    may_create = not pool.apply_incomplete or pool.members.keys() != latest.keys()
    due = [
        (one.retry_at, one.name, (one.stage, one.spec.failure_domain))
        for one in views
        if one.retry_at and one.retry_at <= one.now and (may_create or one.stage == "drained")
    ]
    first = min(due)[-1] if due else None
    return {name for _, name, group in due if group == first}


def facts_of(view: MemberView) -> Member:
    """Return the facts from which `scaling_and_rollout.decide` chooses."""
    machine, failure, available_at = view.machine or {}, view.failure, view.available_at
    deleted = deletion_timestamp_of(machine)
    verdict = view.pool.unreleased.get(view.name)
    is_protected = view.may_have_data and (available_at is None or view.is_in_doubt)
    # A rollout would erase the disks of a VM that may still run, and could not delete that VM.
    delays_rollout = is_protected and view.name in view.pool.missing_vms
    return Member(
        name=view.name,
        stage=view.stage,
        failure_domain=view.spec.failure_domain,
        created=(creation_timestamp_of(view.obj) or view.now).timestamp(),
        deleted=deleted.timestamp() if deleted else 0.0,
        failures=failure.count if failure else 0,
        undeletable=view.stage == "drained" and bool(failure or view.name in view.pool.failed_removals),
        has_instance=has_instance(view.pool, view.name),
        ready=available_at is not None,
        in_doubt=view.is_in_doubt,
        warming_up=available_at is not None and available_at > view.now,
        unhealthy=view.is_unhealthy,
        needs_person=view.needs_person_at is not None and view.needs_person_at <= view.now,
        protected=is_protected,
        is_lost=view.is_lost,
        awaits_release=verdict is not None and verdict.needs_person,
        may_have_untracked_vm=view.unanswered_job is not None,
        marked=keys.DELETE_MACHINE in annotations_of(machine),
        outdated="" if delays_rollout else view.outdated,
        removable=view.has_live_machine or not view.applied,
        waiting_for=_waiting_for(view),
    )


def with_outdated_members(
    condition: Observation, outdated: Sequence[MemberView], *, is_paused: bool
) -> Observation:
    """Add the progress of a rollout to `MembersReady`, or the outdated members that no rollout replaces."""
    if not outdated:
        return condition
    if rolling := [view for view in outdated if view.outdated]:
        progress = f"Rolling out a new {rolling[0].outdated}: {_count(rolling)} left to replace"
        if is_paused:
            progress += ". The rollout waits until the pool's current spec is applied; see InputsApplied"
        # The message of a True condition would count the extra member, as in "3 of 2 members are ready".
        details = "" if condition.status == types.TRUE else f". {condition.message}"
        return condition._replace(message=progress + details)
    if condition.status != types.TRUE:
        return condition
    listed = join_first(sorted(view.name for view in outdated), 3)
    advice = (
        f"The {outdated[0].changed_setting} has changed since the creation of {_count(outdated)}: {listed}. To replace "
        "them, set spec.rolloutStrategy: RollingUpdate, or delete one Machine at a time. Both erase the members' disks"
    )
    return condition._replace(message=f"{condition.message}. {advice}")


def _count(members: Collection[MemberView]) -> str:
    return "1 member" if len(members) == 1 else f"{len(members)} members"


def _waiting_for(view: MemberView) -> str:
    name = view.name
    if job := view.unanswered_job:
        return describe_unanswered(view.obj, job)
    if hold := view.hold:
        target = "terraformmachinepoolmachine", namespace_of(view.obj), name
        destroy = kubectl("annotate", *target, f"{keys.DESTROY_INFRASTRUCTURE}={uid_of(view.obj)}")
        keep = kubectl("patch", *target, """--type merge -p '{"metadata":{"finalizers":null}}'""")
        return (
            f"The deletion of member {name} is held: {hold.message}. To destroy and replace its instance, run: "
            f"{destroy}. To keep the instance, run {keep} and then restart its kubelet, because Cluster API deletes "
            "the Node"
        )
    if view.stage == "drained":
        return _waiting_for_destroy(view)
    if view.machine is not None and view.stage == "draining":
        return waiting_for_drain(view.machine)
    if failure := view.failure:
        error = clamp(failure.message, _MAX_QUOTED_BYTES)
        return f"The instance of member {name} could not be created and will be retried. {error}"
    if not view.has_live_machine:
        return f"Waiting for Cluster API to create Machine {name}, which needs a reachable workload cluster"
    if view.needs_person_at is not None:
        return _describe_outage(view)
    if view.is_in_doubt:
        return _describe_doubt(view)
    if view.is_terminated:
        return f"The instance of member {name} is terminated. Waiting for the deletion of its Machine"
    if view.available_at is not None:
        return f"Waiting until the Node of Machine {name} has been Ready for minReadySeconds"
    if view.instance is None:
        return f'Waiting for the output instances of the module to list an instance with member = "{name}"'
    if view.awaits_node and not node_name(view.machine or {}):
        return (
            f"The instance of member {name} is older than its Machine and has no Node, so no health check replaces it. "
            "Restart its kubelet, which registers the Node again, or delete the Machine, which erases its disks"
        )
    return f"Waiting for the Node of Machine {name} to become Ready"


def describe_unanswered(member: Object, job: str) -> str:
    """Describe the hold of a member whose creation got no response in a Job, with the command that ends it."""
    target = "terraformmachinepoolmachine", namespace_of(member), name_of(member)
    confirm = kubectl("annotate", *target, f"--overwrite {keys.CONFIRM_NO_RESOURCES}={job}")
    return (
        f"The request to create member {name_of(member)} got no response, so its VM may exist untracked. Delete that "
        f"VM on your platform, and then run {confirm} to end the hold"
    )


def _describe_unreleased(view: MemberView, verdict: Verdict) -> str:
    row = explain_verdict("its missing resource", verdict).text
    waits = f"Member {view.name} is drained, but a Job cannot find all of its resources. {sentence(row)}"
    if not verdict.needs_person:
        return waits
    target = "terraformmachinepoolmachine", namespace_of(view.obj), view.name
    value = f"{uid_of(view.obj)}{keys.ALLOW_MISSING}"
    confirm = kubectl("annotate", *target, f"--overwrite {keys.DESTROY_INFRASTRUCTURE}={value}")
    return (
        f"{waits}. If its VM has moved to another host, move it back or delete it there. Once it is deleted, run "
        f"{confirm} to erase the member's disks"
    )


def _describe_outage(view: MemberView) -> str:
    down = f"The Node of Machine {view.name} is down, and the Machine is not replaced automatically"
    verdict = view.pool.unreleased.get(view.name)
    if verdict is None or not verdict.needs_person:
        return f"{down}. Restart its VM, or delete the Machine, which erases its disks"
    row = explain_verdict("its missing resource", verdict).text
    return (
        f"{down}. A Job cannot find all of its resources. {sentence(row)}. If its VM has moved to another host, move "
        "it back. If you delete the Machine during this doubt, the removal asks you before it erases the disks"
    )


def _describe_doubt(view: MemberView) -> str:
    if view.pool.has_only_fallback_outputs(view.name):
        return f"The pool's module reports no running instance of member {view.name}. {FALLBACK_NOTE}"
    missed = f"The last check did not find the instance of member {view.name}"
    if verdict := view.pool.unreleased.get(view.name):
        missed += f". {sentence(explain_verdict('its missing resource', verdict).text)}"
        if verdict.needs_person:
            return f"{missed}. Move or rename the VM back, or delete the Machine"
    if view.may_have_data:
        return missed
    return f"{missed}. The member is replaced if its Node is down and a later check agrees"


def _waiting_for_destroy(view: MemberView) -> str:
    name = view.name
    if verdict := view.pool.unreleased.get(name):
        return _describe_unreleased(view, verdict)
    if failure := view.failure:
        error = clamp(failure.message, _MAX_QUOTED_BYTES)
        return f"The instance of member {name} could not be destroyed and will be retried. {error}"
    if name in view.pool.failed_removals:
        return (
            f"A resource of member {name} could not be destroyed, which can block the other members. Fix the error, "
            f"or give up the resource with captf state rm. {clamp(view.pool.errors[name], _MAX_QUOTED_BYTES)}"
        )
    return f"Waiting for an apply to destroy the instance of member {name}; see the pool's InputsApplied"


def desired_status(view: MemberView) -> Object:
    """Return the status of a TerraformMachinePoolMachine."""
    before, instance = view.status, view.instance
    # While a resource is missing, the checks may store no outputs, so that an instance would stay pending.
    has_started = instance is not None and (instance.state != "pending" or bool(view.pool.missing))
    provisioned = before.initialization is not None or has_started
    if instance is None and view.spec.provider_id and view.pool.may_miss_resources(view.name):
        provisioned = True  # A move or a restore has dropped the status after a check missed the instance.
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
            drained_resources=view.drained_resources,
        )
    )


def ready_condition(view: MemberView) -> Observation | None:
    """Return the member's `Ready` condition, or None to keep it while the module's outputs are unusable."""
    if view.stage in ("held", "drained"):
        reason = reasons.MEMBER_DELETION_HELD if view.stage == "held" else reasons.MEMBER_DESTROYING
        return Observation(types.READY, types.FALSE, reason, _waiting_for(view))
    if view.is_in_doubt:
        return health_observation(Health("unknown", False, _describe_doubt(view)))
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
