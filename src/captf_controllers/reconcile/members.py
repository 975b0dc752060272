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
from datetime import datetime, timedelta
from functools import partial

from captf_controllers import delays
from captf_controllers.api import causes, labels, names, reasons
from captf_controllers.api import conditions as types
from captf_controllers.api.kinds import TERRAFORM_MACHINE_POOL_MACHINE
from captf_controllers.api.machinepool import TerraformMachinePoolSpec
from captf_controllers.cache.reads import CacheReader
from captf_controllers.cache.revalidation import WriteNeededError
from captf_controllers.capi.node_health import is_machine_drained, silent_node, waiting_for_drain
from captf_controllers.contract.inputs import desired_replicas, replicas_problem
from captf_controllers.contract.outputs import OutputsResult
from captf_controllers.inputs.build import Inputs, InputsRequest, gather
from captf_controllers.jobs.blocker import Blocker
from captf_controllers.json_paths import at
from captf_controllers.ledger import transitions
from captf_controllers.ledger.data_disks import MembersWithDisks
from captf_controllers.observe.evidence import BLOCKED_DRAIN_MINUTES, Evidence, retained_by
from captf_controllers.pool import member_facts, scaling_and_rollout
from captf_controllers.pool.machines import deletion_timeouts, is_owned
from captf_controllers.pool.member_client import MemberClient
from captf_controllers.pool.member_facts import PoolFacts
from captf_controllers.pool.member_status import (
    describe_unanswered,
    due_retries,
    facts_of,
    with_outdated_members,
)
from captf_controllers.pool.member_view import MODULE_CONFIGURATION, MemberView
from captf_controllers.pool.module_hashes import module_hash
from captf_controllers.pool.unanswered import hold_members, unanswered_in_record
from captf_controllers.reconcile.environment import Environment
from captf_controllers.reconcile.launch import job_inputs
from captf_controllers.reconcile.launch.staleness import is_decision_stale
from captf_controllers.reconcile.member_updates import Listing, Members, update_members
from captf_controllers.reconcile.results import Children
from captf_controllers.reconcile.scope import Scope
from captf_controllers.state.missing import missing_in
from captf_controllers.state.reader import read_addresses
from captf_controllers.status.events import Events
from captf_controllers.status.gate import Gate
from captf_controllers.status.observation import Observation
from captf_controllers.status.rejections import safe_message
from captf_runtime.client.errors import AlreadyExists, ApiError, Conflict
from captf_runtime.client.verbs import Verbs
from captf_runtime.objects import (
    Object,
    deletion_timestamp_of,
    is_deleting,
    labels_of,
    name_of,
)
from captf_runtime.resources import narrow

_condition = partial(Observation, types.MEMBERS_READY)
_stalled = partial(Observation, types.STALLED, types.TRUE, reasons.CHANGE_FAILED)


def reconcile_members(scope: Scope) -> Children:
    """Update the pool's TerraformMachinePoolMachines, and add and remove members.

    A failed request is reported and does not end the reconcile, so that the pool still renews its bootstrap data.
    """
    result = Children()
    if (
        scope.deleting
        or not (pool := _pool_facts(scope.client, scope.env, scope, scope.outputs.mapped)).has_members
    ):
        return result
    scope.update_status(infrastructure_machine_kind=TERRAFORM_MACHINE_POOL_MACHINE.kind)
    cluster = scope.owners.cluster
    # A foreground deletion deletes the Machines before this object, whose deletion policy may be Retain.
    if not pool.machine_pool or cluster is None or is_deleting(pool.machine_pool) or is_deleting(cluster):
        return result
    if scope.state_hold is not None or scope.retained_by or scope.push_pending or not scope.state_check.done:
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
        listed: the members by name, which may be from the cache, or None if they must be read.
    """
    pool = _pool_facts(client, env, evidence, outputs)
    if not evidence.deleting:
        request = replace(request, owner_gate=request.owner_gate or member_facts.converted_pool(pool))
    if not pool.has_members:
        return request
    # A lagging cache may delay an apply, but only the API server's members may add or remove an instance.
    if (
        listed is None
        or pool.apply_incomplete
        or member_facts.members_input(pool, listed) != pool.applied_members
    ):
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


def record_unanswered_creations(scope: Scope) -> None:
    """Move the holds in the progress record to the members' objects. A member without one holds the whole pool.

    This phase depends neither on the Job nor on the status. It also runs during a pause and during a deletion.
    """
    durable = scope.ledger.durable
    if durable is None or not (held := unanswered_in_record(scope.ledger)) or retained_by([durable.secret]):
        return
    ledger = transitions.unanswered_members_held(scope.ledger)
    if without_object := hold_members(scope.client, scope.owner, held, durable.job):
        ledger = transitions.pool_held_for_members(ledger, without_object, scope.now)
    scope.record(ledger)


def hold_for_unanswered_creation(scope: Scope) -> Blocker | None:
    """Return a blocker if a member may have a VM that the pool's destroy would miss."""
    if not narrow(scope.spec, TerraformMachinePoolSpec).machine_pool_machines:
        return None
    for member in _client(scope.client, scope.env, scope).list_members().values():
        if job := member_facts.unanswered_job_of(member):
            return Blocker(causes.UNANSWERED_CREATION, describe_unanswered(member, job), delays.STATE)
    return None


def retain_unanswered_creations(scope: Scope) -> None:
    """Copy the holds of the members that may have an untracked VM to the Secrets that Retain keeps."""
    if not narrow(scope.spec, TerraformMachinePoolSpec).machine_pool_machines:
        return
    listed = _client(scope.client, scope.env, scope).list_members()
    annotated = (name for name, member in listed.items() if member_facts.unanswered_job_of(member))
    if held := sorted({*annotated, *unanswered_in_record(scope.ledger)}):
        ledger = transitions.unanswered_members_held(scope.ledger)
        scope.record(transitions.pool_held_for_members(ledger, held, scope.now))


def drain_before_destroy(scope: Scope) -> Blocker | None:
    """Delete the Machines of a pool that is about to be destroyed, and return a blocker until all are drained.

    There is no wait without a Cluster, because Cluster API then no longer reconciles the Machines. There is none in a
    terminating namespace either, where no destroy can start.
    """
    pool = _pool_facts(scope.client, scope.env, scope, scope.outputs.mapped)
    client = _client(scope.client, scope.env, scope)
    if not pool.has_members or scope.owners.cluster is None or scope.namespace_terminating:
        return None
    waiting = _undrained_machines(client, pool, scope.env.cache)
    # The cache may make the destroy wait, but only the API server may show that all Machines are drained.
    if not waiting or not all(_is_drain_requested(machine, pool) for machine in waiting):
        waiting = _undrained_machines(client, pool, None)
    if not waiting:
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
        scaling_and_rollout.summarize(list(map(waiting_for_drain, waiting))),
        cause=causes.DRAIN_BLOCKED if scope.now - began >= timedelta(minutes=BLOCKED_DRAIN_MINUTES) else "",
    )


def _undrained_machines(client: MemberClient, pool: PoolFacts, cache: CacheReader | None) -> list[Object]:
    if pool.machine_pool:
        pool_label = names.pool_label_value(name_of(pool.machine_pool))
    else:
        members = client.list_members(cache).values()
        pool_label = next((labels_of(one).get(labels.POOL_NAME, "") for one in members), "")
    machines = client.list_machines(pool_label, cache).values() if pool_label else ()
    return [machine for machine in machines if not is_machine_drained(machine)]


def _is_drain_requested(machine: Object, pool: PoolFacts) -> bool:
    """Return whether the Machine is terminating and has the deletion timeouts of the MachinePool, if that exists."""
    return is_deleting(machine) and not (pool.machine_pool and deletion_timeouts(machine, pool.machine_spec))


def _pool_facts(
    client: Verbs, env: Environment, evidence: Evidence, outputs: OutputsResult | None
) -> PoolFacts:
    spec = narrow(evidence.spec, TerraformMachinePoolSpec)
    has_members = bool(spec.machine_pool_machines)
    incomplete = has_members and (evidence.apply_stays_due or evidence.outputs_may_be_outdated)
    addresses = _existing_addresses(client, evidence) if incomplete else None
    domains = at(evidence.owners.terraform_cluster or {}, "status", "failureDomains") or ()
    missing = env.situation_of(evidence)
    in_use = member_facts.members_in_use(missing.machines, evidence.ledger.applied)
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
        missing=missing.listed.addresses,
        missing_vms={entry.machine for entry in missing.listed.entries if entry.is_vm},
        unreleased={name: verdict for name, verdict in missing.unreleased_members.items() if name in in_use},
        lost={entry.machine for entry in missing.lost if entry.is_vm},
        published_ids=None if spec.provider_id_list is None else frozenset(spec.provider_id_list),
        uses_fallback_image=evidence.ledger.uses_fallback_image,
        rollout_strategy=spec.rollout_strategy,
        with_disks=MembersWithDisks.of(evidence.ledger) if has_members else MembersWithDisks(),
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
    """Reconcile the members from the cache, and again from the API server if that would add or remove one."""
    client = _client(scope.client, scope.env, scope)
    label = names.pool_label_value(name_of(pool.machine_pool))
    cache = scope.env.cache
    try:
        cached = Listing(client.list_members(cache), client.list_machines(label, cache), is_live=False)
        _reconcile_listing(scope, client, pool, cached, result)
    except WriteNeededError:
        live = Listing(client.list_members(), client.list_machines(label), is_live=True)
        _reconcile_listing(scope, client, pool, live, result)


def _reconcile_listing(
    scope: Scope, client: MemberClient, pool: PoolFacts, listing: Listing, result: Children
) -> None:
    """Update the existing members, then add and remove members as `scaling_and_rollout.decide` says.

    Raises:
        WriteNeededError: the listing is cached, and the next step depends on all members.
    """
    pool = _with_addresses(scope.client, scope, pool, listing.objects)
    if gate := _unknown_members(pool, listing.objects, lambda: job_inputs.current(scope)):
        result.condition = _condition(types.UNKNOWN, gate.reason, gate.message)
        return

    members = update_members(scope, client, pool, listing)
    views = members.views.values()
    result.apply_due = _drained_member_awaits_apply(pool, members)
    result.requeue_after = _next_deadline(views)
    result.silent_since = _latest_silence(views)

    changes = _decide_and_report(scope, pool, members, result)
    if changes is None:
        return
    orphans = _orphaned_machines(pool, members)
    if not (changes.add or changes.retry or changes.remove or orphans):
        result.unchanged = members.objects
    elif not listing.is_live:
        raise WriteNeededError
    elif is_decision_stale(scope.client, scope, scope.before):
        result.requeue_after = delays.GATE
    else:
        for machine in orphans:
            client.delete_machine(machine, "its member no longer exists")
        _execute(client, pool, members, changes, scope.now)


def _drained_member_awaits_apply(pool: PoolFacts, members: Members) -> bool:
    """Return whether a drained member's finalizer waits for another apply, even if the latest one changed nothing."""
    return any(
        member_facts.is_drained(view.obj) and member_facts.is_omitted(pool, view.obj)
        for name, view in members.views.items()
        if name in pool.attempted_members
    )


def _decide_and_report(
    scope: Scope, pool: PoolFacts, members: Members, result: Children
) -> scaling_and_rollout.Changes | None:
    """Set the conditions about the members. Return the changes to execute, or None if the pool cannot be scaled."""
    replicas = desired_replicas(pool.machine_pool)
    if problem := replicas_problem(replicas):
        result.condition = _condition(types.FALSE, reasons.MEMBER_NOT_READY, problem)
        result.pending = _stalled(problem)
        return None

    views = members.views.values()
    facts = [facts_of(view) for view in views]
    for name in members.postponed:
        waiting_for = waiting_for_drain(members.machines[name])
        facts.append(scaling_and_rollout.Member(name=name, removable=False, waiting_for=waiting_for))
    if not facts and replicas and not _can_add_members(scope.owners.cluster or {}, pool):
        text = "Waiting for the cluster's infrastructure and the bootstrap data; see DependenciesReady"
        result.condition = _condition(types.FALSE, reasons.MEMBER_NOT_READY, text)
        return None

    due = due_retries(pool, views)
    max_surge = scaling_and_rollout.surge_limit(
        narrow(scope.spec, TerraformMachinePoolSpec).max_surge, replicas
    )
    decide = partial(scaling_and_rollout.decide, facts, replicas, pool.domains, due, max_surge=max_surge)
    changes = decide()
    is_rolling = any(one.outdated == MODULE_CONFIGURATION for one in facts)
    is_paused = is_rolling and bool(changes.add or changes.remove) and _has_unapplied_edit(scope, pool)
    if is_paused:
        changes = decide(paused=True)
    outdated = [view for view in views if view.stage == "active" and view.changed_setting]
    scope.update_status(stale_members=len(outdated) or None)
    condition = scaling_and_rollout.observe(facts, changes, replicas)
    result.condition = with_outdated_members(condition, outdated, is_paused=is_paused)
    result.pending = scaling_and_rollout.pending_change(facts, changes)

    # A member with an instance is removed only when it has a Machine, through which its Node is drained.
    removable = {member.name for member in facts if member.removable}
    return replace(
        changes, remove={name: cause for name, cause in changes.remove.items() if name in removable}
    )


def _has_unapplied_edit(scope: Scope, pool: PoolFacts) -> bool:
    """Return whether the spec may have another image or other variables than the last successful apply.

    Such an edit may undo the one that is being rolled out, so the rollout waits for its apply.
    """
    inputs = job_inputs.current(scope)
    if inputs is None or inputs.result is None:
        return True
    return module_hash(pool.name, scope.spec.source.image, inputs.result.files) != pool.applied_hash


def _orphaned_machines(pool: PoolFacts, members: Members) -> list[Object]:
    """Return the Machines without a member. Cluster API can create one from its cache after the member's deletion."""
    return [
        machine
        for name, machine in members.machines.items()
        if name not in members.objects and not is_deleting(machine) and is_owned(machine, pool.machine_pool)
    ]


def _execute(
    client: MemberClient,
    pool: PoolFacts,
    members: Members,
    changes: scaling_and_rollout.Changes,
    now: datetime,
) -> None:
    """Remove, retry and add members."""
    for name, cause in sorted(changes.remove.items()):
        _remove(client, members.views[name], cause)
    for name in changes.retry:
        client.retry(members.views[name].obj)
    for domain in changes.add:
        settings = member_facts.settings(pool.version, domain)
        created = client.create(pool.machine_pool, names.new_member_name(pool.name), settings)
        client.update(MemberView(obj=created, machine=None, pool=pool, now=now))


def _latest_silence(views: Collection[MemberView]) -> datetime | None:
    """Return when the last Node went silent whose instance is not known to be terminated, or None."""
    nodes = (silent_node(view.machine or {}) for view in views if not view.is_terminated)
    return max((node.since for node in nodes if node), default=None)


def _next_deadline(views: Collection[MemberView]) -> float:
    """Return the seconds until a member's backoff or another of its waits ends, or else 0."""
    return min(
        (
            (time - one.now).total_seconds()
            for one in views
            for time in (one.retry_at, one.available_at, one.needs_person_at)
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
