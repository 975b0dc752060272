"""Updates the object and the Machine of each existing member of a pool.

Most reconciles of a pool follow a change of one Machine, so they start from the cache. No write depends on it: a member
that needs one is read again from the API server, with its Machine.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from captf_controllers.api.kinds import MACHINE
from captf_controllers.cache.revalidation import WriteNeededError
from captf_controllers.capi.node_health import node_name
from captf_controllers.deletion.crds import read_crd
from captf_controllers.observe.side_effects import Crd
from captf_controllers.pool.machines import is_owned
from captf_controllers.pool.member_client import MemberClient
from captf_controllers.pool.member_facts import PoolFacts
from captf_controllers.pool.member_view import MemberView
from captf_controllers.pool.remediation_requests import clear_outdated_request
from captf_controllers.reconcile.scope import Scope
from captf_runtime.objects import Object, is_deleting, name_of


@dataclass(frozen=True, slots=True)
class Listing:
    """A pool's TerraformMachinePoolMachines and Machines by member name, from the cache unless `is_live`."""

    objects: dict[str, Object]
    machines: dict[str, Object]
    is_live: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Members:
    """A pool's members after the controller has updated them. The keys are member names.

    Attributes:
        objects: the TerraformMachinePoolMachines, including those that were created again.
        views: the members, without the terminating ones that have no instance.
        postponed: the members whose lost object is not created again until their Machine is gone.
    """

    objects: dict[str, Object]
    machines: dict[str, Object]
    views: dict[str, MemberView]
    postponed: list[str]


def update_members(scope: Scope, client: MemberClient, pool: PoolFacts, listing: Listing) -> Members:
    """Create lost member objects again, and update each member and its Machine.

    Raises:
        WriteNeededError: the listing is cached, and a member or a Machine without an object needs a write.
    """
    writer = client if listing.is_live else replace(client, client=scope.client.cached)
    objects = dict(listing.objects)
    machines = dict(listing.machines)
    postponed = []
    for name in sorted(pool.members.keys() - objects):
        machine = machines.get(name, {})
        if machine and is_deleting(machine):
            # Cluster API would delete a new object as long as the member's previous Machine is terminating.
            postponed.append(name)
        else:
            awaits_node = not node_name(machine)
            objects[name] = writer.create(
                pool.machine_pool, name, pool.members[name], awaits_node=awaits_node
            )
    for name in machines.keys() - objects:
        machines[name] = _with_timeouts(writer, pool, machines[name])

    crd = _machine_crd(scope) if any(map(is_deleting, machines.values())) else None
    views = {}
    for name, obj in objects.items():
        view = MemberView(obj=obj, machine=machines.get(name), pool=pool, now=scope.now, machine_crd=crd)
        try:
            views[name] = _update_member(scope, writer, view)
        except WriteNeededError:
            if current := _read_again(scope, client, view):
                views[name] = _update_member(scope, client, current)
    return Members(
        objects={name: view.obj for name, view in views.items()},
        machines=machines,
        views={name: view for name, view in views.items() if view.applied or not view.can_be_released},
        postponed=postponed,
    )


def _update_member(scope: Scope, client: MemberClient, view: MemberView) -> MemberView:
    """Write the member's object and its Machine, and return the view of the stored objects."""
    if view.machine is not None:
        machine = _with_timeouts(client, view.pool, view.machine)
        view = replace(view, machine=clear_outdated_request(client.client, machine))
    stored = client.update(view)
    if view.stage == "draining" and view.would_be_created_again:
        stored = client.skip_drain(view.obj)
    view = replace(view, obj=stored)
    if view.applied or not is_deleting(stored):
        client.annotate_machine(view, scope.config.remediation)
    return view


def _read_again(scope: Scope, client: MemberClient, view: MemberView) -> MemberView | None:
    """Return the view of the member as the API server has it now, or None if its object no longer exists."""
    obj = client.read_member(view.name)
    if obj is None:
        return None
    # Cluster API names a Machine after its member.
    machine = client.read_machine(name_of(view.machine or obj), view.name)
    crd = _machine_crd(scope) if machine is not None and is_deleting(machine) else None
    return replace(view, obj=obj, machine=machine, machine_crd=crd)


def _machine_crd(scope: Scope) -> Crd | None:
    return read_crd(scope.client, scope.env.api, MACHINE)


def _with_timeouts(client: MemberClient, pool: PoolFacts, machine: Object) -> Object:
    """Give the Machine the deletion timeouts of the MachinePool, if that owns it."""
    return (
        client.copy_timeouts(machine, pool.machine_spec) if is_owned(machine, pool.machine_pool) else machine
    )
