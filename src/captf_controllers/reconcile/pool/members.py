"""Manages the members of a pool with `spec.machinePoolMachines` (Cluster API's MachinePool Machines).

A member is added in this order:

1. The controller creates a TerraformMachinePoolMachine, and Cluster API creates a Machine for it.
2. The next apply has the member in the input `captf_members`, and the module creates its instance.

A member is removed in this order:

1. The controller or a user deletes the Machine. Cluster API drains the Node and deletes the
   TerraformMachinePoolMachine, which has a finalizer.
2. The controller sets `status.drained`. The next apply omits the member, and the module destroys its instance.
3. The controller removes the finalizer, and Cluster API deletes the Node and the Machine.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from captf_controllers.api import conditions as types
from captf_controllers.api import finalizers, labels, names, reasons
from captf_controllers.api.kinds import API_VERSION, MACHINE, TERRAFORM_MACHINE_POOL_MACHINE
from captf_controllers.inputs.contract import at, desired_replicas, strings_at, text_at
from captf_controllers.observe.crds import read_crd
from captf_controllers.observe.evidence import Blocker
from captf_controllers.reconcile.launch import start
from captf_controllers.reconcile.pool import member_facts, next_members
from captf_controllers.reconcile.pool.member_status import (
    MemberView,
    desired_status,
    facts_of,
    is_machine_drained,
    is_owned,
    waiting_for_drain,
)
from captf_controllers.reconcile.scope import Scope
from captf_controllers.status.observation import Observation
from captf_controllers.status.rejections import safe_message
from captf_runtime.client.errors import AlreadyExists, ApiError, Conflict, NotFound
from captf_runtime.client.patches import patch_object, remove_finalizer
from captf_runtime.objects import (
    Object,
    finalizers_of,
    generation_of,
    is_deleting,
    labels_of,
    name_of,
    owner_references,
    uid_of,
)

KIND = TERRAFORM_MACHINE_POOL_MACHINE
_condition = partial(Observation, types.MEMBERS_READY)


def reconcile_members(scope: Scope) -> None:
    """Update the pool's TerraformMachinePoolMachines, and add and remove members.

    A failed request is reported and does not end the reconcile, so that the pool still renews its bootstrap data.
    """
    if scope.deleting or not member_facts.has_members(scope):
        return
    scope.update_status(infrastructure_machine_kind=KIND.kind)
    pool, cluster = scope.owners.owner, scope.owners.cluster
    # A foreground deletion deletes the Machines before this object, whose deletion policy may be Retain.
    if pool is None or cluster is None or is_deleting(pool) or is_deleting(cluster):
        return
    if scope.hold is not None or scope.retained_by or scope.push_pending or not scope.state_check.done:
        text = "No member is added or removed until the state can be used; see StateReadable"
        scope.members.condition = _condition(types.UNKNOWN, reasons.MEMBERS_UNKNOWN, text)
        return
    try:
        _reconcile(scope, pool)
    except (AlreadyExists, Conflict):
        scope.members.retry = True
    except ApiError as error:
        text = f"A request for the pool's members failed and will be retried: {safe_message(error)}"
        scope.members.condition = _condition(types.FALSE, reasons.MEMBER_UPDATE_FAILED, text)
        scope.members.retry = True


def _reconcile(scope: Scope, pool: Object) -> None:
    """Create lost member objects again, update all of them, and execute the changes of `next_members.decide`."""
    listed = member_facts.list_members(scope)
    if gate := member_facts.converted_pool(scope) or member_facts.unknown_members(scope):
        scope.members.condition = _condition(types.UNKNOWN, gate.reason, gate.message)
        return
    machines = member_facts.list_machines(scope, names.pool_label_value(name_of(pool)))
    applied = member_facts.applied_members(scope)
    missing = applied.keys() - listed
    # Cluster API would delete a new object as long as the member's previous Machine is terminating.
    postponed = {name for name in missing if name in machines and is_deleting(machines[name])}
    objects = listed | {
        name: _create(scope, pool, name, applied[name]) for name in sorted(missing - postponed)
    }
    terminating = any(map(is_deleting, machines.values()))
    view = partial(
        MemberView,
        pool=pool,
        instances=member_facts.reported_instances(scope),
        machine_crd=read_crd(scope.client, scope.env.api, MACHINE) if terminating else None,
    )
    views, written = {}, objects != listed
    for name, obj in objects.items():
        found = view(obj=obj, machine=machines.get(name), applied=name in applied)
        stored = _update(scope, found)
        if found.stage == "draining":
            stored = _drop_if_terminated(scope, found) or stored
        written |= stored != obj
        if found.applied or not is_deleting(obj):
            views[name] = replace(found, obj=stored)
    if drained := {name for name, one in views.items() if member_facts.is_drained(one.obj)}:
        attempted = member_facts.recorded_members(scope.records.durable) or ()
        scope.members.apply_due = not drained.isdisjoint(attempted)

    version, replicas = member_facts.desired_version(scope), desired_replicas(pool)
    members = [facts_of(one, version) for one in views.values()]
    members += (
        next_members.Member(name=name, removable=False, waiting_for=waiting_for_drain(machines[name]))
        for name in sorted(postponed)
    )
    if not members and replicas and not _can_add_members(scope, pool):
        text = "Waiting for the cluster's infrastructure and the bootstrap data; see DependenciesReady"
        scope.members.condition = _condition(types.FALSE, reasons.MEMBER_NOT_READY, text)
        return
    changes = next_members.decide(members, replicas, _failure_domains(scope, pool))
    scope.members.condition = next_members.observe(members, changes, replicas)
    removable = {one.name for one in members if one.removable} & changes.remove.keys()
    # Cluster API can create a Machine from its cache after the member was deleted.
    orphans = [
        machine
        for name, machine in machines.items()
        if name not in objects and not is_deleting(machine) and is_owned(machine, pool)
    ]
    if not (changes.add or removable or orphans):
        scope.members.unchanged = None if written else objects
        return
    if start.is_decision_stale(scope):
        scope.members.retry = True
        return
    for machine in orphans:
        _delete_machine(scope, machine, "its member no longer exists")
    for name in sorted(removable):
        _remove(scope, views[name], changes.remove[name])
    for domain in changes.add:
        name = names.new_member_name(scope.name)
        created = _create(scope, pool, name, member_facts.settings(version, domain))
        _update(scope, view(obj=created, machine=None, applied=False))


def _can_add_members(scope: Scope, pool: Object) -> bool:
    """Return whether the failure domains and the bootstrap data for the pool's first members exist."""
    provisioned = at(scope.owners.cluster or {}, "status", "initialization", "infrastructureProvisioned")
    return bool(provisioned and text_at(pool, "spec", "template", "spec", "bootstrap", "dataSecretName"))


def _failure_domains(scope: Scope, pool: Object) -> Sequence[str]:
    """Return the failure domains that the MachinePool requests, or else all of the cluster's."""
    reported = at(scope.owners.terraform_cluster or {}, "status", "failureDomains") or ()
    return strings_at(pool, "spec", "failureDomains") or [domain["name"] for domain in reported]


def _create(scope: Scope, pool: Object, name: str, settings: Mapping[str, Any]) -> Object:
    spec = {
        "poolName": scope.name,
        "version": settings["kubernetes_version"],
        "failureDomain": settings["failure_domain"],
    }
    metadata = {
        "name": name,
        "namespace": scope.namespace,
        "labels": {
            **names.owner_labels(scope.kind.kind, scope.name),
            labels.CLUSTER_NAME: scope.cluster_name,
            labels.POOL_NAME: names.pool_label_value(name_of(pool)),
        },
        "ownerReferences": [scope.owner.reference().to_dict()],
        "finalizers": [finalizers.POOL_MACHINE],
    }
    obj = {"apiVersion": API_VERSION, "kind": KIND.kind, "metadata": metadata}
    return scope.client.create(KIND, obj | {"spec": {k: v for k, v in spec.items() if v}}, scope.namespace)


def _update(scope: Scope, view: MemberView) -> Object:
    """Write a member's provider ID, owner and status, or remove its finalizer. Return the stored object."""
    obj = view.obj
    if view.can_be_released:
        return remove_finalizer(scope.client, KIND, obj, finalizers.POOL_MACHINE)
    metadata, spec = dict(obj["metadata"]), dict(obj["spec"])
    if view.instance is not None:
        spec["providerID"] = view.instance.provider_id
    if not is_deleting(obj):  # A restore can drop the finalizer and leaves an outdated owner UID.
        metadata["finalizers"] = list(dict.fromkeys([*finalizers_of(obj), finalizers.POOL_MACHINE]))
        references = owner_references(obj)
        if not any(one.uid == scope.uid for one in references):
            kept = [one for one in references if not scope.owner.is_named_by(one)]
            metadata["ownerReferences"] = [one.to_dict() for one in (*kept, scope.owner.reference())]
    # A change of the spec increments the generation. Recording that now saves one status write.
    status = desired_status(view, scope.now) | {
        "observedGeneration": generation_of(obj) + (spec != obj["spec"])
    }
    after = {**obj, "metadata": metadata, "spec": spec, "status": status}
    return patch_object(scope.client, KIND, obj, after, optimistic_lock=metadata != obj["metadata"])


def _remove(scope: Scope, view: MemberView, cause: str) -> None:
    """Start the removal of a member. One that has neither a Machine nor an instance is deleted directly."""
    if view.machine is not None:
        _delete_machine(scope, view.machine, cause)
        _drop_if_terminated(scope, view)
    else:
        with suppress(NotFound):
            scope.client.delete(
                KIND, view.name, scope.namespace, propagation_policy="Background", uid=uid_of(view.obj)
            )


def _drop_if_terminated(scope: Scope, view: MemberView) -> Object | None:
    """Remove a member from the module's input without waiting for its drain, if its instance no longer exists.

    Its Machine must be terminating. The apply that creates the replacement would otherwise create this instance again.
    After an incomplete apply, the outputs may omit an instance that exists. Return the stored object if it changed.
    """
    if not view.is_terminated or not view.applied or scope.apply_stays_due:
        return None
    scope.client.delete(
        KIND, view.name, scope.namespace, propagation_policy="Background", uid=uid_of(view.obj)
    )
    return scope.client.patch(
        KIND, view.name, {"status": {"drained": True}}, scope.namespace, subresource="status"
    )


def _delete_machine(scope: Scope, machine: Object, cause: str) -> None:
    with suppress(NotFound):
        scope.client.delete(
            MACHINE, name_of(machine), scope.namespace, propagation_policy="Background", uid=uid_of(machine)
        )
        scope.emit("Normal", reasons.EVENT_MACHINE_DELETED, f"Deleted Machine {name_of(machine)}: {cause}")


def drain_before_destroy(scope: Scope) -> Blocker | None:
    """Delete the Machines of a pool that is about to be destroyed, and return a blocker until all are drained.

    There is no wait without a Cluster, because Cluster API then no longer reconciles the Machines. There is none in a
    terminating namespace either, where no destroy can start.
    """
    if not member_facts.has_members(scope) or scope.owners.cluster is None or scope.namespace_terminating:
        return None
    if scope.owners.owner is not None:
        pool_label = names.pool_label_value(name_of(scope.owners.owner))
    else:
        members = member_facts.list_members(scope).values()
        pool_label = next((labels_of(one).get(labels.POOL_NAME, "") for one in members), "")
    machines = member_facts.list_machines(scope, pool_label).values() if pool_label else ()
    if not (waiting := [machine for machine in machines if not is_machine_drained(machine)]):
        return None
    live = [machine for machine in waiting if not is_deleting(machine)]
    if live and not start.is_decision_stale(scope):
        for machine in live:
            _delete_machine(scope, machine, "the pool is being deleted")
    return Blocker(reasons.WAITING_FOR_DRAIN, next_members.summarize(list(map(waiting_for_drain, waiting))))
