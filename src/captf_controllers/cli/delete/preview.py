"""Predicts a deletion with the controller's own decision function. All functions are pure."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable
from datetime import datetime
from typing import Final, Literal

import msgspec

from captf_controllers.advice.classification import classify
from captf_controllers.api import annotations as keys
from captf_controllers.api import names
from captf_controllers.api.kinds import CLUSTER, OWNER_KINDS, TERRAFORM_CLUSTER
from captf_controllers.api.workspace import DeletionPolicy
from captf_controllers.capi.health_checks import has_data_disks
from captf_controllers.capi.vms_class import is_topology_owned
from captf_controllers.cli.delete.selection import Selection
from captf_controllers.cli.delete.stored import Stored
from captf_controllers.cli.delete.workload import Workload
from captf_controllers.contract.inputs import MEMBERS_INPUT
from captf_controllers.deletion.decision import Cleanup, Step, decide
from captf_controllers.deletion.facts import checked_state, gather_facts
from captf_controllers.deletion.waits import HELD_PREFIX, Wait
from captf_controllers.json_paths import at, mapping_at
from captf_controllers.ledger.data_disks import MembersWithDisks
from captf_controllers.observe.config import resolve_config
from captf_controllers.observe.evidence import Evidence
from captf_controllers.state.descriptions import Resources
from captf_controllers.state.missing import missing_in
from captf_controllers.text import join_limited
from captf_runtime.objects import Object, is_deleting, owner_references

#: With "none", the object has no resources of its own.
Action = Literal["destroy", "retain", "abandon", "none"]

_ACTIONS: Final[dict[str, Action]] = {
    "retained": "retain",
    "abandoned": "abandon",
    "no-state": "none",
    "released": "none",
}


class Resource(msgspec.Struct, frozen=True, rename="camel"):
    """A resource in a state. See `state.descriptions` for the fields, which contain no sensitive value."""

    address: str
    name: str
    id: str
    left_by: str = ""


class Effect(msgspec.Struct, frozen=True, rename="camel"):
    """The effect of the deletion on one TerraformCluster, TerraformMachine or TerraformMachinePool.

    Attributes:
        member: the only member of the pool that is deleted, or "".
        complete: False if the state is unreadable, or may not list every resource.
        data_disks: the machine, pool or members that have data disks.
        hold: why the deletion will wait for a person, or "".
        warning: the possible loss of etcd, or else a running Job or a problem that may delay the deletion.
    """

    kind: str
    name: str
    uid: str
    member: str
    policy: DeletionPolicy
    action: Action
    resources: tuple[Resource, ...]
    complete: bool
    data_disks: tuple[str, ...]
    hold: str = ""
    warning: str = ""


class Preview(msgspec.Struct, frozen=True, rename="camel"):
    """The predicted effects of the deletion of a Cluster, Machine or MachinePool.

    The API server decides `denied` in a dry run, with the permissions of the user.

    Attributes:
        replaced_by: the object that creates a replacement, or "". None for a Cluster or a terminating object.
        denied: why the API server denies the deletion, or "".
        holds: why the whole deletion will wait for a person.
        workload: None unless the object is a Cluster.
    """

    kind: str
    namespace: str
    name: str
    uid: str
    deleting_since: datetime | None
    objects: tuple[Effect, ...]
    replaced_by: str | None
    denied: str
    holds: tuple[str, ...]
    workload: Workload | None


def predict(selection: Selection, stored: Stored) -> Effect:
    """Return what the deletion of the selected object does to one of its Terraform objects."""
    evidence, member = stored.evidence, selection.member
    # A deletion of a member is an apply of its pool, which ignores the policy.
    policy = "Destroy" if member else _policy(evidence)
    step = _first_step(evidence, policy)
    action = _ACTIONS.get(step.mode, "destroy") if isinstance(step, Cleanup) else "destroy"
    job = evidence.status.active_job
    operation = job.operation if job else ""
    if action == "none" and operation in ("apply", "restore", "destroy"):
        action = "destroy"  # The Job has not written the state yet, or has already emptied it.
    resources = {} if action == "none" else stored.resources or {}
    if member:
        resources = {
            address: one
            for address, one in resources.items()
            if member in names.member_names_in(evidence.name, address)
        }
    hold = _hold(selection, evidence, step)
    return Effect(
        kind=evidence.kind.kind,
        name=evidence.name,
        uid=evidence.uid,
        member=member,
        policy=policy,
        action=action,
        resources=listed(resources),
        complete=evidence.state_hold is None and operation not in ("apply", "restore"),
        data_disks=() if action == "none" else _with_data_disks(evidence, member),
        hold=hold,
        warning="" if hold else _warning(evidence, member),
    )


def listed(resources: Resources) -> tuple[Resource, ...]:
    """Return the resources of a state in the format of the output."""
    return tuple(Resource(address, one.name, one.id, one.left_by) for address, one in resources.items())


def is_same_deletion(shown: Iterable[Effect], current: Iterable[Effect]) -> bool:
    """Return whether two predictions destroy and keep the same things."""

    def consequences(effects: Iterable[Effect]) -> set[object]:
        return {(one.uid, one.action, one.resources, one.data_disks) for one in effects}

    return consequences(shown) == consequences(current)


def replacement_of(owner: Object) -> str:
    """Return the object that replaces a deleted Machine or MachinePool, such as `MachineSet workers-x7k2p`, or ""."""
    if owner["kind"] == "MachinePool":
        return f"the topology of Cluster {owner['spec']['clusterName']}" if is_topology_owned(owner) else ""
    # A Cluster owns the Machines that nothing else owns, and does not replace them.
    return next((f"{one.kind} {one.name}" for one in owner_references(owner) if one.kind != CLUSTER.kind), "")


def is_left_out(obj: Object) -> bool:
    """Return whether the deletion of its Cluster does not reach a machine or pool, because nothing owns that."""
    return obj["kind"] != TERRAFORM_CLUSTER.kind and not is_deleting(obj) and not owner_references(obj)


def _policy(evidence: Evidence) -> DeletionPolicy:
    if evidence.external:
        return "Retain"
    owners = evidence.owners
    config = resolve_config(
        evidence.spec,
        evidence.status,
        owners.terraform_cluster,
        drift_default=0.0,
        possible_clusters=owners.possible_clusters,
    )
    return config.deletion_policy


def _first_step(evidence: Evidence, policy: DeletionPolicy) -> Step:
    """Return the controller's decision after the waits that end by themselves."""
    facts = dataclasses.replace(gather_facts(evidence, policy, failed_limit=0), destroy_backoff=0.0)
    return decide(facts, checked_state(evidence, evidence.state_hold))


def _hold(selection: Selection, evidence: Evidence, step: Step) -> str:
    if isinstance(step, Wait):
        return step.detail.removeprefix(HELD_PREFIX)
    if evidence.annotation(keys.PAUSED) is not None and not evidence.external:
        return f"it has the annotation {keys.PAUSED}."
    if evidence.namespace_terminating and not isinstance(step, Cleanup):
        return "no destroy can start in a terminating namespace. See captf rescue."
    if selection.is_cluster and is_left_out(evidence.obj):
        return f"no {OWNER_KINDS[evidence.kind.kind].kind} owns it, so you must delete it with kubectl."
    return ""


def _warning(evidence: Evidence, member: str) -> str:
    job = evidence.status.active_job
    if job is not None and job.operation == "apply":
        return f"Job {job.name} finishes first, and may create more resources."
    status = classify(evidence.obj, evidence.status)
    if status.needs_person:
        return f"it needs attention: {status.summary}"
    if missing := [one.address for one in missing_in(evidence.state).entries if member in ("", one.machine)]:
        return f"a Job cannot find {join_limited(missing, 120)}, so the destroy may wait some minutes, or ask you."
    return ""


def _with_data_disks(evidence: Evidence, member: str) -> tuple[str, ...]:
    ledger = evidence.ledger
    with_disks = MembersWithDisks.of(ledger)
    if with_disks.has_all or with_disks.suffixes:
        applies = filter(None, (ledger.applied, ledger.durable))
        members = {name for inputs in applies for name in mapping_at(inputs.tfvars(), MEMBERS_INPUT)}
        if members:
            return tuple(sorted(name for name in members if name in with_disks and member in ("", name)))
    # The spec still shows the disks if the inputs are lost.
    has_disks = with_disks.has_all or has_data_disks(at(evidence.obj, "spec", "variables"))
    return (member or evidence.name,) if has_disks else ()
