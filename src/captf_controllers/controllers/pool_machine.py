"""Maps events between a pool and its members, and releases the members that no pool manages any longer.

The pool's own reconcile does everything else (see `reconcile.members`). It cannot release them, because a pool can be
deleted by force, and because the Machines of a retained pool are deleted only after the pool.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from captf_controllers.api import finalizers, labels
from captf_controllers.api.annotations import MANAGED_BY
from captf_controllers.api.kinds import MACHINE_POOL, TERRAFORM_MACHINE_POOL, TERRAFORM_MACHINE_POOL_MACHINE
from captf_controllers.api.names import is_valid_object_name, label_value
from captf_controllers.api.references import infrastructure_reference, pool_member_of
from captf_controllers.capi.owners import owner_reference
from captf_controllers.json_paths import optional_text_at
from captf_runtime.cache import Cache, Event
from captf_runtime.client import NotFound, Reader
from captf_runtime.client.patches import remove_finalizer
from captf_runtime.client.verbs import Verbs
from captf_runtime.controller import Request
from captf_runtime.objects import Object, annotations_of, has_finalizer, is_deleting, name_of, namespace_of


def is_pool_machine(event: Event) -> bool:
    """Accept the events of Machines that belong to a MachinePool, without decoding other Machines."""
    return labels.POOL_NAME in event.obj.header.labels


def pool_of_machine(cache: Cache, machine: Object) -> Iterator[Request]:
    """Yield the TerraformMachinePool of a member's Machine."""
    if pool_member_of(machine) and (reference := owner_reference(machine, MACHINE_POOL)):
        with suppress(NotFound):
            pool = cache.get(MACHINE_POOL, reference.name, namespace_of(machine))
            if name := infrastructure_reference(pool, MACHINE_POOL).get("name"):
                yield Request(namespace_of(machine), str(name))


def pool_of_member(member: Object) -> Iterator[Request]:
    """Yield the TerraformMachinePool of a TerraformMachinePoolMachine."""
    if name := optional_text_at(member, "spec", "poolName"):
        yield Request(namespace_of(member), name)


def members_of_pool(cache: Cache, pool: Object) -> Iterator[Request]:
    """Yield the TerraformMachinePoolMachines of a TerraformMachinePool."""
    for member in cache.headers(TERRAFORM_MACHINE_POOL_MACHINE, namespace_of(pool)):
        if member.labels.get(labels.OWNER_NAME) == label_value(name_of(pool)):
            yield Request(member.namespace, member.name)


def release_member(client: Verbs, cache: Reader, member: Object) -> bool:
    """Remove the finalizer of a terminating member unless its pool still manages it. Return whether it is removed.

    This never destroys an instance. The cache can show that the pool manages the member, but only the API server can
    show that it does not. A pool lists all of its instances, so a request for each member would be quadratic.

    Raises:
        Conflict: the member was modified after it was read.
    """
    if not has_finalizer(member, finalizers.POOL_MACHINE):
        return True
    if not is_deleting(member) or _is_managed(cache, member) or _is_managed(client, member):
        return False
    with suppress(NotFound):
        remove_finalizer(client, TERRAFORM_MACHINE_POOL_MACHINE, member, finalizers.POOL_MACHINE)
    return True


def _is_managed(reader: Reader, member: Object) -> bool:
    name = optional_text_at(member, "spec", "poolName") or ""
    if not is_valid_object_name(name):
        return False
    try:
        pool = reader.get(TERRAFORM_MACHINE_POOL, name, namespace_of(member))
    except NotFound:
        return False
    released = is_deleting(pool) and not has_finalizer(pool, finalizers.MACHINE_POOL)
    return (
        bool(pool["spec"].get("machinePoolMachines"))
        and not released
        and MANAGED_BY not in annotations_of(pool)
    )
