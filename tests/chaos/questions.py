"""A user who responds to the questions that docs/missing-resources.md allows CAPTF to ask, and to no other.

Each response counts in `Cloud.waits_for_person`. After any other question, a sequence ends in a timeout.
"""

from __future__ import annotations

from tests.chaos import actions
from tests.chaos.cloud import CLUSTER_REF, ObjectRef
from tests.chaos.fleet import Fleet
from tests.chaos.invariants import conditions_of
from tests.chaos.lookups import OUTLIVED

from captf_controllers.api.kinds import MACHINE, TERRAFORM_PLAN
from captf_runtime.objects import is_deleting, parse_time

RENAMED_VM = "a renamed VM without its MAC address"
REUSED_ID = "a dead VM whose ID was reused too early"
LATE_NODE_CHANGE = "a dead VM whose Node changed ten minutes after the miss"
UNTESTED_KEY = "a new key that no object can test"


def answer_questions(fleet: Fleet) -> None:
    """Respond to each open question, unless the key selects another account or region."""
    cloud = fleet.env.cloud
    if not actions.has_home_key(fleet.env):
        return
    for name in sorted(cloud.lookups.missing):
        resource = cloud.resource(name)
        if resource.type != "server" or name not in (fleet.env.state_of(resource.ref).ids or ()):
            continue
        if name not in cloud.existing:
            _confirm_deletion(fleet, resource.machine, name)
        elif _was_seen_renamed(fleet, name) and cloud.new_names.pop(name, None):
            cloud.waits_for_person.add(RENAMED_VM)
    _approve_first_apply(fleet)


def _was_seen_renamed(fleet: Fleet, server: str) -> bool:
    return any(miss.is_renamed for miss in fleet.env.cloud.lookups.misses.get(server, ()))


def _confirm_deletion(fleet: Fleet, ref: ObjectRef, server: str) -> None:
    """Set `allow-missing` for a dead VM. Its pool replaces no such member, so the user also deletes that Machine."""
    env = fleet.env
    obj = env.object_of(ref)
    if obj is None or not (ref.is_member or is_deleting(obj)) or env.node_status(ref) == "True":
        return
    if cause := _why_dead_vm_is_in_doubt(fleet, ref, server):
        env.cloud.waits_for_person.add(cause)
        if ref in fleet.members:
            fleet.delete_machine(ref)
        actions.confirm_destroy(env, ref, allow_missing=True)


def _why_dead_vm_is_in_doubt(fleet: Fleet, ref: ObjectRef, server: str) -> str:
    cloud = fleet.env.cloud
    if (first_miss := cloud.lookups.first_miss(server)) is None:
        return ""
    changed = conditions_of(fleet.env.peek(MACHINE, ref.name) or {}).get("NodeHealthy", {})
    changed_at = parse_time(changed["lastTransitionTime"]) if changed else first_miss
    if server in cloud.reused_ids:
        was_missed = server not in cloud.reused_before_a_miss and cloud.lookups.is_confirmed(server)
        if not was_missed or changed_at > first_miss:
            return REUSED_ID
    return LATE_NODE_CHANGE if changed_at - first_miss >= OUTLIVED else ""


def _approve_first_apply(fleet: Fleet) -> None:
    env = fleet.env
    pending = (
        plan for plan in env.stored(TERRAFORM_PLAN) if plan.get("status", {}).get("phase") == "Pending"
    )
    if any(not plan["spec"].get("approved") for plan in pending) and not any(
        can_test_key(fleet, ref) for ref in fleet.refs
    ):
        env.cloud.waits_for_person.add(UNTESTED_KEY)
        actions.approve_plans(env, CLUSTER_REF)


def can_test_key(fleet: Fleet, ref: ObjectRef) -> bool:
    """Return whether a refresh of the object would run now, and would find all of its resources."""
    cloud, ids = fleet.env.cloud, fleet.env.state_of(ref).ids
    if not ids or ref in cloud.failing_lookups or is_deleting(fleet.env.get(*ref)):
        return False
    return all(name in cloud.existing and name not in cloud.lookups.missing for name in ids)
