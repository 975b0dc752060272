"""The part of Cluster API that gives each member of a pool a Machine."""

from __future__ import annotations

from tests.chaos.cloud import POOL_REF, HealthCheck, member_ref
from tests.chaos.cloud_environment import MACHINE_FINALIZER, CloudEnvironment
from tests.chaos.rollout_rules import created_sizes
from tests.support.environment import TEAM
from tests.support.pool_machines import MEMBER

from captf_controllers.api import labels
from captf_controllers.api.kinds import GROUP, MACHINE, MACHINE_POOL
from captf_runtime.objects import Object, is_deleting, name_of, uid_of

#: The value of the variable `size` with which a member's server is created, but its Node never joins.
BROKEN_SIZE = -1


def scale(env: CloudEnvironment, replicas: int) -> None:
    spec = {"replicas": replicas, "template": {"spec": {"version": "v1.33.0"}}}
    env.client.patch(MACHINE_POOL, POOL_REF.name, {"spec": spec}, TEAM)


def replicas(env: CloudEnvironment) -> int:
    return int(env.reader.get(MACHINE_POOL, POOL_REF.name, TEAM)["spec"]["replicas"])


def reconcile_machines(env: CloudEnvironment, health_check: HealthCheck) -> None:
    """Create the missing Machines, and copy each member's provider ID. Only a Machine with that ID gets a Node."""
    pool = env.peek(MACHINE_POOL, POOL_REF.name)
    if pool is None or env.is_paused(pool):
        return
    for member in env.stored(MEMBER):
        if is_deleting(member):
            continue
        ref = member_ref(name_of(member))
        machine = env.peek(MACHINE, ref.name) or env.create(MACHINE, _new_machine(pool, ref.name), TEAM)
        env.cloud.health_checks.setdefault(ref, health_check)
        if (provider_id := member["spec"].get("providerID")) != machine["spec"].get("providerID"):
            env.client.patch(MACHINE, ref.name, {"spec": {"providerID": provider_id}}, TEAM)
            if BROKEN_SIZE not in created_sizes(env, ref):
                env.cloud.nodes.add(ref)


def _new_machine(pool: Object, name: str) -> Object:
    owner = {
        "apiVersion": pool["apiVersion"],
        "kind": pool["kind"],
        "name": name_of(pool),
        "uid": uid_of(pool),
    }
    return {
        "metadata": {
            "name": name,
            "labels": {labels.POOL_NAME: name_of(pool), labels.CLUSTER_NAME: POOL_REF.cluster},
            "ownerReferences": [owner],
            "finalizers": [MACHINE_FINALIZER],
        },
        "spec": {
            "clusterName": POOL_REF.cluster,
            "bootstrap": {"dataSecretName": ""},
            "infrastructureRef": {"apiGroup": GROUP, "kind": MEMBER.kind, "name": name},
        },
    }
