"""Manages the members of a pool with `spec.machinePoolMachines` (Cluster API's MachinePool Machines).

A member is added in this order:

1. The controller creates a TerraformMachinePoolMachine, and Cluster API creates a Machine for it.
2. The next apply has the member in the input `captf_members`, and the module creates its instance.

A member is removed in this order:

1. The controller or a user deletes the Machine. Cluster API drains the Node and deletes the
   TerraformMachinePoolMachine, which has a finalizer.
2. The controller sets `status.drained`. The next apply omits the member, and the module destroys its instance.
3. The controller removes the finalizer, and Cluster API deletes the Node and the Machine.

A failed apply writes no outputs, not even for the instances that it created. A member that cannot be created therefore
gets `status.failure.retryTime`, and the pool applies again at once without it. A member that cannot be destroyed gets
the same field, and the pool applies again at once with it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from datetime import timedelta
from functools import partial

from captf_controllers import delays
from captf_controllers.api import conditions as types
from captf_controllers.api import labels, names, reasons
from captf_controllers.api.kinds import MACHINE, TERRAFORM_MACHINE_POOL_MACHINE
from captf_controllers.api.machinepool import TerraformMachinePoolSpec
from captf_controllers.inputs.build import Inputs, InputsRequest, gather
from captf_controllers.inputs.contract import at, desired_replicas, replicas_problem
from captf_controllers.inputs.gate import Gate
from captf_controllers.jobs.blocker import Blocker
from captf_controllers.observe.crds import read_crd
from captf_controllers.observe.evidence import BLOCKED_DRAIN_MINUTES, DRAIN_BLOCKED, Evidence
from captf_controllers.observe.node_health import is_machine_drained, waiting_for_drain
from captf_controllers.reconcile.environment import Environment
from captf_controllers.reconcile.launch import job_inputs
from captf_controllers.reconcile.launch.staleness import is_decision_stale
from captf_controllers.reconcile.pool import member_facts, next_members
from captf_controllers.reconcile.pool.machines import is_owned
from captf_controllers.reconcile.pool.member_client import MemberClient
from captf_controllers.reconcile.pool.member_facts import PoolFacts
from captf_controllers.reconcile.pool.member_status import due_retries, facts_of
from captf_controllers.reconcile.pool.member_view import MemberView
from captf_controllers.reconcile.results import Children
from captf_controllers.reconcile.scope import Scope
from captf_controllers.state.missing import missing_in
from captf_controllers.state.outputs import OutputsResult
from captf_controllers.state.reader import read_addresses
from captf_controllers.status.events import Events
from captf_controllers.status.observation import Observation
from captf_controllers.status.rejections import safe_message
from captf_runtime.client.errors import AlreadyExists, ApiError, Conflict
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import Object, deletion_timestamp_of, is_deleting, labels_of, name_of
from captf_runtime.resources import narrow

_condition = partial(Observation, types.MEMBERS_READY)
_stalled = partial(Observation, types.STALLED, types.TRUE, reasons.CHANGE_FAILED)


def reconcile_members(scope: Scope) -> Children:
    """Update the pool's TerraformMachinePoolMachines, and add and remove members.

    A failed request is reported and does not end the reconcile, so that the pool still renews its bootstrap data.
    """
    result = Children()
    if scope.deleting or not (pool := _pool_facts(scope.client, scope, scope.outputs.mapped)).has_members:
        return result
    scope.update_status(infrastructure_machine_kind=TERRAFORM_MACHINE_POOL_MACHINE.kind)
    cluster = scope.owners.cluster
    # A foreground deletion deletes the Machines before this object, whose deletion policy may be Retain.
    if not pool.machine_pool or cluster is None or is_deleting(pool.machine_pool) or is_deleting(cluster):
        return result
    if scope.hold is not None or scope.retained_by or scope.push_pending or not scope.state_check.done:
        text = "No member is added or removed until the state can be used; see StateReadable"
        return Children(_condition(types.UNKNOWN, reasons.MEMBERS_UNKNOWN, text))
    try:
        _update_members(scope, pool, result)
    except (AlreadyExists, Conflict):
        result.requeue_after = delays.GATE
    except ApiError as error:
        text = f"A request for the pool's members failed and will be retried: {safe_message(error)}"
        result.condition = _condition(types.FALSE, reasons.MEMBER_UPDATE_FAILED, text)
        result.pending = _stalled(text)
        result.requeue_after = delays.GATE
    return result


def add_members_input(
    client: Verbs,
    env: Environment,
    evidence: Evidence,
    request: InputsRequest,
    outputs: OutputsResult | None,
    listed: dict[str, Object] | None,
) -> InputsRequest:
    """Add the module input `captf_members` to the request, or the reason why the members are unknown.

    Args:
        listed: the members by name, or None if they must be read.
    """
    pool = _pool_facts(client, evidence, outputs)
    if not evidence.deleting:
        request = replace(request, owner_gate=request.owner_gate or member_facts.converted_pool(pool))
    if not pool.has_members:
        return request
    if listed is None:
        listed = _client(client, env, evidence).list_members()
    pool = _with_addresses(client, evidence, pool, listed)
    request = replace(
        request, members=member_facts.unknown_members(pool) or member_facts.members_input(pool, listed)
    )
    if not evidence.deleting and (gate := member_facts.unknown_settings(pool, listed)):
        # The guess is right if it gives the inputs that produced the state. It cannot harm a destroy.
        guess = gather(client, request, env.states).result
        if guess is None or guess.hash != evidence.state_hash:
            return replace(request, members=gate)
    return request


def drain_before_destroy(scope: Scope) -> Blocker | None:
    """Delete the Machines of a pool that is about to be destroyed, and return a blocker until all are drained.

    There is no wait without a Cluster, because Cluster API then no longer reconciles the Machines. There is none in a
    terminating namespace either, where no destroy can start.
    """
    pool = _pool_facts(scope.client, scope, scope.outputs.mapped)
    client = _client(scope.client, scope.env, scope)
    if not pool.has_members or scope.owners.cluster is None or scope.namespace_terminating:
        return None
    if pool.machine_pool:
        pool_label = names.pool_label_value(name_of(pool.machine_pool))
    else:
        members = client.list_members().values()
        pool_label = next((labels_of(one).get(labels.POOL_NAME, "") for one in members), "")
    machines = client.list_machines(pool_label).values() if pool_label else ()
    if not (waiting := [machine for machine in machines if not is_machine_drained(machine)]):
        return None
    if pool.machine_pool:
        waiting = [client.copy_timeouts(machine, pool.machine_spec) for machine in waiting]
    live = [machine for machine in waiting if not is_deleting(machine)]
    if live and not is_decision_stale(scope.client, scope, scope.before):
        for machine in live:
            client.delete_machine(machine, "the pool is being deleted")
    began = min(deletion_timestamp_of(machine) or scope.now for machine in waiting)
    return Blocker(
        reasons.WAITING_FOR_DRAIN,
        next_members.summarize(list(map(waiting_for_drain, waiting))),
        cause=DRAIN_BLOCKED if scope.now - began >= timedelta(minutes=BLOCKED_DRAIN_MINUTES) else "",
    )


def _pool_facts(client: Verbs, evidence: Evidence, outputs: OutputsResult | None) -> PoolFacts:
    has_members = bool(narrow(evidence.spec, TerraformMachinePoolSpec).machine_pool_machines)
    incomplete = has_members and evidence.apply_stays_due
    addresses = _existing_addresses(client, evidence) if incomplete else None
    domains = at(evidence.owners.terraform_cluster or {}, "status", "failureDomains") or ()
    return PoolFacts(
        name=evidence.name,
        has_members=has_members,
        machine_pool=evidence.owners.owner or {},
        cluster_domains=[domain["name"] for domain in domains],
        applied=evidence.ledger.applied,
        attempted=evidence.ledger.durable,
        has_applied_state=bool(evidence.state_hash),
        apply_incomplete=incomplete,
        instances=outputs.pool.members if outputs is not None and outputs.pool is not None else None,
        failed_apply=member_facts.failed_apply(
            evidence.jobs, evidence.ledger.durable, evidence.status.last_run
        ),
        addresses=addresses,
    )


def _with_addresses(
    client: Verbs, evidence: Evidence, pool: PoolFacts, listed: Mapping[str, Object]
) -> PoolFacts:
    """Add the addresses in the state if a member is terminating. They show whether it is partly destroyed."""
    if pool.apply_incomplete or not any(map(is_deleting, listed.values())):
        return pool
    return replace(pool, addresses=_existing_addresses(client, evidence))


def _existing_addresses(client: Verbs, evidence: Evidence) -> tuple[str, ...] | None:
    """Return the addresses in the state without those that the last check missed, or None if they are malformed."""
    addresses = read_addresses(client, evidence.namespace, evidence.owner.suffix)
    if not addresses and evidence.state is not None and evidence.state.managed_resources:
        return None
    return tuple({*addresses} - missing_in(evidence.state).addresses)


def _client(client: Verbs, env: Environment, evidence: Evidence) -> MemberClient:
    events = Events(env.recorder, evidence.obj)
    return MemberClient(client, evidence.owner, evidence.cluster_name, events, env.metrics)


def _unknown_members(
    pool: PoolFacts, listed: Mapping[str, Object], build_inputs: Callable[[], Inputs | None]
) -> Gate | None:
    """Return the reason why no member may be changed or created again, or None."""
    if gate := member_facts.converted_pool(pool) or member_facts.unknown_members(pool):
        return gate
    if gate := member_facts.unknown_settings(pool, listed):
        inputs = build_inputs()  # `add_members_input` verifies the guess.
        return None if inputs is not None and inputs.result is not None else gate
    return None


def _update_members(scope: Scope, pool: PoolFacts, result: Children) -> None:
    """Create lost member objects again, update all of them, and execute the changes of `next_members.decide`."""
    client, owner = _client(scope.client, scope.env, scope), pool.machine_pool
    listed = client.list_members()
    pool = _with_addresses(scope.client, scope, pool, listed)
    if gate := _unknown_members(pool, listed, lambda: job_inputs.current(scope)):
        result.condition = _condition(types.UNKNOWN, gate.reason, gate.message)
        return
    machines = {
        name: client.copy_timeouts(machine, pool.machine_spec) if is_owned(machine, owner) else machine
        for name, machine in client.list_machines(names.pool_label_value(name_of(owner))).items()
    }
    missing = pool.members.keys() - listed
    # Cluster API would delete a new object as long as the member's previous Machine is terminating.
    postponed = {name for name in missing if name in machines and is_deleting(machines[name])}
    objects = listed | {
        name: client.create(owner, name, pool.members[name]) for name in sorted(missing - postponed)
    }
    terminating = any(map(is_deleting, machines.values()))
    crd = read_crd(scope.client, scope.env.api, MACHINE) if terminating else None
    view = partial(MemberView, pool=pool, now=scope.now, machine_crd=crd)
    views, written = {}, objects != listed
    for name, obj in objects.items():
        found = view(obj=obj, machine=machines.get(name))
        stored = client.update(found)
        if found.stage == "draining" and found.would_be_created_again:
            stored = client.skip_drain(obj)
        written |= stored != obj
        if found.applied or not is_deleting(obj):
            views[name] = replace(found, obj=stored)
    # The finalizer of a drained member waits for another apply, even if the latest one changed nothing.
    result.apply_due = any(
        member_facts.is_drained(one.obj) and not member_facts.is_kept(pool, one.obj)
        for name, one in views.items()
        if name in pool.attempted_members
    )
    for one in views.values():
        client.request_remediation(one, scope.config.remediation)
    result.requeue_after = _next_deadline(views.values())

    replicas = desired_replicas(owner)
    if problem := replicas_problem(replicas):
        result.condition = _condition(types.FALSE, reasons.MEMBER_NOT_READY, problem)
        result.pending = _stalled(problem)
        return
    members = [facts_of(one) for one in views.values()]
    members += (
        next_members.Member(name=name, removable=False, waiting_for=waiting_for_drain(machines[name]))
        for name in sorted(postponed)
    )
    if not members and replicas and not _can_add_members(scope.owners.cluster or {}, pool):
        text = "Waiting for the cluster's infrastructure and the bootstrap data; see DependenciesReady"
        result.condition = _condition(types.FALSE, reasons.MEMBER_NOT_READY, text)
        return
    changes = next_members.decide(members, replicas, pool.domains, due_retries(pool, views.values()))
    stale = sum(one.is_stale for one in views.values() if one.instance and one.stage == "active")
    if not pool.apply_incomplete:
        scope.update_status(stale_members=stale or None)
    result.condition = next_members.observe(members, changes, replicas, 0 if pool.apply_incomplete else stale)
    result.pending = next_members.pending_change(members, changes)
    removable = {one.name for one in members if one.removable} & changes.remove.keys()
    # Cluster API can create a Machine from its cache after the member was deleted.
    orphans = [
        machine
        for name, machine in machines.items()
        if name not in objects and not is_deleting(machine) and is_owned(machine, owner)
    ]
    if not (changes.add or changes.retry or removable or orphans):
        result.unchanged = None if written else objects
        return
    if is_decision_stale(scope.client, scope, scope.before):
        result.requeue_after = delays.GATE
        return
    for machine in orphans:
        client.delete_machine(machine, "its member no longer exists")
    for name in sorted(removable):
        _remove(client, views[name], changes.remove[name])
    for name in changes.retry:
        client.retry(views[name].obj)
    for domain in changes.add:
        settings = member_facts.settings(pool.version, domain)
        created = client.create(owner, names.new_member_name(pool.name), settings)
        client.update(view(obj=created, machine=None))


def _next_deadline(views: Collection[MemberView]) -> float:
    """Return the seconds until a member's backoff or `minReadySeconds` ends, or 0 if there is none."""
    return min(
        (
            (time - one.now).total_seconds()
            for one in views
            for time in (one.retry_at, one.available_at)
            if time is not None and time > one.now
        ),
        default=0.0,
    )


def _can_add_members(cluster: Object, pool: PoolFacts) -> bool:
    """Return whether the failure domains and the bootstrap data for the pool's first members exist."""
    return bool(
        at(cluster, "status", "initialization", "infrastructureProvisioned") and pool.bootstrap_secret
    )


def _remove(client: MemberClient, view: MemberView, cause: str) -> None:
    """Start the removal of a member. One that has neither a Machine nor an instance is deleted directly."""
    if view.machine is None:
        client.delete(view.obj)
        return
    client.delete_machine(view.machine, cause)
    if view.would_be_created_again:
        client.skip_drain(view.obj)
