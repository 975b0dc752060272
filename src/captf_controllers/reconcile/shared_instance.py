"""Finds the machines that share an instance in the cache, and holds the destroy of each of them."""

from __future__ import annotations

import heapq
from contextlib import suppress

from captf_controllers import delays
from captf_controllers.advice.messages import NAMES_SHOWN
from captf_controllers.advice.shared_instance import machines_sharing_instance
from captf_controllers.api import causes, reasons
from captf_controllers.api.kinds import TERRAFORM_MACHINE
from captf_controllers.jobs.blocker import Blocker
from captf_controllers.observe.evidence import Evidence
from captf_controllers.reconcile.environment import Environment
from captf_controllers.runner.plan.provider_table import is_vm, may_be_vm
from captf_controllers.state.addresses import type_in_address
from captf_controllers.state.missing import missing_in
from captf_controllers.state.vm_hash import WITH_SERIALS
from captf_controllers.text import join_first
from captf_runtime.client.errors import NotFound
from captf_runtime.objects import name_of, namespace_of

#: The most machines with the same instance that one reconcile reads. If a module has a constant provider ID, each
#: machine would otherwise read all others.
_MAX_SHARING_MACHINES = 10


def find_sharing_machines(env: Environment, evidence: Evidence, *, by_provider_id: bool = True) -> list[str]:
    """Return the first names of `machines_sharing_instance`, without a request."""
    # The stored status lacks the hash after a failed apply, and in the first reconcile after a move.
    machine = evidence.obj | {"status": {"instanceHash": _vm_hash(evidence)}}
    if not by_provider_id:
        machine["spec"] = {}
    candidates = []
    for name in heapq.nsmallest(_MAX_SHARING_MACHINES, set(env.same_instance(machine)) - {name_of(machine)}):
        with suppress(NotFound):
            candidates.append(env.cache.get(TERRAFORM_MACHINE, name, namespace_of(machine)))
    return machines_sharing_instance(machine, candidates)[:NAMES_SHOWN]


def hold_shared_instance(env: Environment, evidence: Evidence, health: str) -> Blocker | None:
    """Return a blocker if a machine's destroy would delete the instance of another machine.

    A machine that has lost its own instance may share only a reused ID, and the runner spares the other VM in that
    case. Only equal serials then show that the instance was not lost, and that the destroy would find it.
    """
    is_lost = health == reasons.INSTANCE_TERMINATED or _may_miss_instance(evidence)
    if evidence.destroy_confirmed or (is_lost and not _vm_hash(evidence).startswith(WITH_SERIALS)):
        return None
    if not (others := find_sharing_machines(env, evidence, by_provider_id=not is_lost)):
        return None
    listed = join_first(others, NAMES_SHOWN)
    detail = f"the destroy would delete an instance that also belongs to TerraformMachine {listed}"
    return Blocker(causes.SHARED_INSTANCE, detail, delays.STATE)


def _may_miss_instance(evidence: Evidence) -> bool:
    """Return whether the state lists a VM as missing. If it has no VM of a usual type, any resource counts."""
    types = [type_in_address(address) for address in missing_in(evidence.state).addresses]
    return any(is_vm(type_) or may_be_vm(type_) or not _vm_hash(evidence) for type_ in types)


def _vm_hash(evidence: Evidence) -> str:
    return evidence.state.vm_hash if evidence.state else ""
