"""Finds the machines that share an instance in the cache, and holds the destroy of each of them."""

from __future__ import annotations

import heapq
from collections.abc import Set
from contextlib import suppress

from captf_controllers import delays
from captf_controllers.advice.messages import NAMES_SHOWN
from captf_controllers.advice.shared_instance import instance_keys, machines_sharing_instance
from captf_controllers.api import causes, reasons
from captf_controllers.api.kinds import TERRAFORM_MACHINE
from captf_controllers.jobs.blocker import Blocker
from captf_controllers.observe.evidence import Evidence
from captf_controllers.reconcile.environment import Environment
from captf_controllers.runner.plan.provider_table import is_vm, may_be_vm
from captf_controllers.state.addresses import type_in_address
from captf_controllers.state.missing import missing_in
from captf_controllers.text import join_first
from captf_runtime.client.errors import NotFound
from captf_runtime.objects import Object, name_of, namespace_of

#: The most machines with the same instance that one reconcile reads. If a module has a constant provider ID, each
#: machine would otherwise read all others.
_MAX_SHARING_MACHINES = 10


def find_sharing_machines(env: Environment, machine: Object, keys: Set[str]) -> list[str]:
    """Return the first names of `machines_sharing_instance`, without a request."""
    names = set(env.same_instance(machine, keys)) - {name_of(machine)}
    candidates = []
    for name in heapq.nsmallest(_MAX_SHARING_MACHINES, names):
        with suppress(NotFound):
            candidates.append(env.cache.get(TERRAFORM_MACHINE, name, namespace_of(machine)))
    return machines_sharing_instance(name_of(machine), keys, candidates)[:NAMES_SHOWN]


def hold_shared_instance(env: Environment, evidence: Evidence, health: str) -> Blocker | None:
    """Return a blocker if a machine's destroy may delete the instance of another machine.

    A destroy deletes the VM that has the ID in the state, even if the last check has missed it. An equal hash therefore
    always holds the destroy. The provider ID of a lost VM does not, because its replacement may have the same one.
    Without a hash, only the provider ID identifies the instance.
    """
    if evidence.destroy_confirmed:
        return None
    vm_hash = evidence.state.vm_hash if evidence.state else ""
    is_lost = health == reasons.INSTANCE_TERMINATED or _is_vm_missing(evidence)
    keys = {vm_hash} if vm_hash and is_lost else instance_keys(evidence.obj, vm_hash)
    if not (others := find_sharing_machines(env, evidence.obj, keys)):
        return None
    listed = join_first(others, NAMES_SHOWN)
    detail = f"the destroy would delete an instance that also belongs to TerraformMachine {listed}"
    return Blocker(causes.SHARED_INSTANCE, detail, delays.STATE)


def _is_vm_missing(evidence: Evidence) -> bool:
    """Return whether a VM is certainly missing. `Entry.is_vm` also covers resources that only may be one."""
    types = [type_in_address(one.address) for one in missing_in(evidence.state).entries if one.is_confirmed]
    return any(is_vm(type_) or may_be_vm(type_) for type_ in types)
