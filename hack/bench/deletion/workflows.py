"""The measured workflows. Each scenario builds one cluster of the given size, and yields the cost of its workflows."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial

from captf_controllers.api import causes
from captf_controllers.api.kinds import (
    CLUSTER,
    MACHINE,
    MACHINE_POOL,
    TERRAFORM_CLUSTER,
    TERRAFORM_MACHINE,
    TERRAFORM_MACHINE_POOL,
)
from captf_controllers.api.kinds import TERRAFORM_MACHINE_POOL_MACHINE as MEMBER
from captf_controllers.localenv import manifests
from captf_runtime import Object
from captf_runtime.objects import JOB, LEASE, NAMESPACE, SECRET, Kind, ObjectKey
from hack.bench.deletion.environment import Cost, Environment
from hack.bench.fleet.simulation import create

ONE_MACHINE = "Delete one machine"
WHOLE_CLUSTER = "Delete a cluster"
ROLLOUT = "Roll a pool out"
BATCHES = "Roll a pool out with `maxSurge: 10%`"
#: The number of machines that are measured in the workflows that handle one machine at a time.
SAMPLE = 5
_POOL = "workers"
_CLUSTER_FINALIZER = "cluster.x-k8s.io/cluster"

Results = Iterator[tuple[str, Cost]]


def cluster(env: Environment, size: int) -> Results:
    """Delete a few machines one by one, and then the Cluster with all others."""
    namespace = "cluster"
    first, *machines = env.add_cluster(namespace, 1 + SAMPLE + size)
    _delete_machines(env, namespace, [first])  # The first Job of a new manager needs a few more requests.
    env.settle()
    with env.measure_manager(SAMPLE) as cost:
        for machine in machines[:SAMPLE]:
            _delete_machines(env, namespace, [machine])
    yield ONE_MACHINE, cost

    with env.measure_manager(size) as cost:
        _patch_cluster(env, namespace, finalizers=[_CLUSTER_FINALIZER])
        _delete(env, CLUSTER, ObjectKey(namespace, manifests.CLUSTER_NAME))
        _delete_machines(env, namespace, machines[SAMPLE:])
        _delete(env, TERRAFORM_CLUSTER, ObjectKey(namespace, manifests.CLUSTER_NAME))
        env.wait("objects of the cluster", lambda: env.count(namespace, TERRAFORM_CLUSTER, JOB))
        _patch_cluster(env, namespace, finalizers=None)
    yield WHOLE_CLUSTER, cost


def rescue(env: Environment, size: int) -> Results:
    """Delete the namespace of a cluster, and destroy its machines from another namespace.

    Until the rescue, the manager retries each machine every 30 seconds, and the namespace controller repeats each
    deletion. The cost of these retries depends on the time, so each step ends after its first attempt.
    """
    source = "terminating"
    target = "rescued"
    env.add_cluster(source, size)
    _patch_cluster(env, source, finalizers=[_CLUSTER_FINALIZER])
    env.restart_manager(reconciles=False)
    env.settle()
    with env.measure_manager(size) as cost:
        _delete(env, NAMESPACE, ObjectKey("", source))
        env.wait("objects that are not terminating", lambda: _not_terminating(env, source), pause=1)
        env.stop_namespace_controller()
        env.restart_manager()
        env.wait("machines that report no wait", lambda: size - _held(env, source), pause=1)
        env.stop_manager()
    yield "Delete a namespace", cost

    create(env.client, NAMESPACE, manifests.namespace(target))
    env.restart_manager(reconciles=False)
    env.settle()
    with env.measure_manager(size) as cost:
        command = env.measure_command(size, "rescue", source, "--to", target, "--yes")
        yield "`captf rescue`", command
        env.settle()
        expected = len(env.fleet.jobs) + size
        env.restart_manager()
        # The manager may start every destroy before it cleans up the first machine. Both count as progress.
        env.wait(
            "rescued objects and destroys to start",
            lambda: (
                env.count(target, TERRAFORM_CLUSTER, TERRAFORM_MACHINE)
                + max(expected - len(env.fleet.jobs), 0)
            ),
        )
        env.wait("Jobs", lambda: env.count(target, JOB))
    yield "Destroy after a rescue", cost


def pool(env: Environment, size: int) -> Results:
    """Replace the first members of a pool with a new version, and then scale the pool to 0."""
    namespace = "pool"
    _add_outdated_pool(env, namespace, size)
    yield ROLLOUT, _roll_out(env, namespace, 1, SAMPLE)

    with env.measure_manager(size) as cost:
        _patch_spec(env, namespace, MACHINE_POOL, replicas=0)
        env.wait(
            "members and Machines",
            lambda: len(_active_members(env, namespace)) + env.count(namespace, MEMBER, MACHINE),
        )
    yield "Scale a pool in", cost


def batches(env: Environment, size: int) -> Results:
    """Replace the first member of a pool, and then two batches of a tenth each."""
    namespace = "batches"
    _add_outdated_pool(env, namespace, size)
    yield BATCHES, _roll_out(env, namespace, "10%", 1 + size // 5)


def _add_outdated_pool(env: Environment, namespace: str, size: int) -> None:
    """Create a pool whose members have an earlier version than its MachinePool, and whose rollout is paused."""
    env.fleet.provision_clusters([namespace])
    create(
        env.client, SECRET, manifests.secret(f"{_POOL}-bootstrap", namespace, {"value": "#cloud-config\n"})
    )
    owner = create(
        env.client, MACHINE_POOL, manifests.machine_pool(_POOL, replicas=size, namespace=namespace)
    )
    desired = manifests.terraform_machine_pool(owner, namespace, machinePoolMachines=True)
    create(env.client, TERRAFORM_MACHINE_POOL, desired)
    env.wait(
        "missing members, Machines and Nodes",
        lambda: 3 * size - env.count(namespace, MEMBER, MACHINE) - _with_node(env, namespace),
        pause=1,
    )
    _patch_spec(env, namespace, TERRAFORM_MACHINE_POOL, rolloutStrategy="OnDelete")
    env.settle()
    _patch_spec(env, namespace, MACHINE_POOL, template={"spec": {"version": "v1.34.3"}})
    env.settle()


def _roll_out(env: Environment, namespace: str, max_surge: int | str, count: int) -> Cost:
    """Continue the rollout of the pool until it has replaced `count` members."""
    change = partial(_patch_spec, env, namespace, TERRAFORM_MACHINE_POOL)
    old = _member_names(env, namespace)
    with env.measure_manager(count) as cost:
        change(rolloutStrategy=None, maxSurge=max_surge)
        env.wait("members to remove", lambda: count - len(old - _active_members(env, namespace)), pause=0.05)
        change(rolloutStrategy="OnDelete")
        env.wait("surplus members", lambda: env.count(namespace, MEMBER) - len(old))
    cost.machines = len(old - _member_names(env, namespace))
    return cost


SCENARIOS: dict[str, Callable[[Environment, int], Results]] = {
    "cluster": cluster,
    "rescue": rescue,
    "pool": pool,
    "batches": batches,
}


def _delete(env: Environment, kind: Kind, key: ObjectKey) -> None:
    env.client.delete(kind, key.name, key.namespace, propagation_policy="Background")


def _delete_machines(env: Environment, namespace: str, machines: Sequence[ObjectKey]) -> None:
    """Delete Machines all at once, and wait until the garbage collector has deleted their Jobs too."""
    objects = env.count(namespace, MACHINE, TERRAFORM_MACHINE) - 2 * len(machines)
    jobs = env.count(namespace, JOB) - len(machines)  # Each machine has the Job of its apply.
    list(env.fleet.pool.map(partial(_delete, env, MACHINE), machines))
    # A wait needs a falling number, and the Jobs rise while the destroys outpace the garbage collector.
    env.wait("machines", lambda: env.count(namespace, MACHINE, TERRAFORM_MACHINE) - objects)
    env.wait("Jobs", lambda: env.count(namespace, JOB) - jobs)


def _patch_cluster(env: Environment, namespace: str, **metadata: object) -> None:
    env.client.patch(CLUSTER, manifests.CLUSTER_NAME, {"metadata": metadata}, namespace)


def _patch_spec(env: Environment, namespace: str, kind: Kind, **spec: object) -> Object:
    return env.client.patch(kind, _POOL, {"spec": spec}, namespace)


def _not_terminating(env: Environment, namespace: str) -> int:
    """Count the objects that the namespace controller has yet to delete, and 1 until it reports what remains."""
    kinds = (TERRAFORM_CLUSTER, TERRAFORM_MACHINE, MACHINE, JOB, SECRET, LEASE)
    left = sum(not one.is_deleting for kind in kinds for one in env.cache.headers(kind, namespace))
    return left + ("conditions" not in env.client.get(NAMESPACE, namespace)["status"])


def _held(env: Environment, namespace: str) -> int:
    """Count the machines that wait for a rescue."""
    machines = env.cache.list(TERRAFORM_MACHINE, namespace)
    return sum(
        any(
            fact.get("cause") == causes.NAMESPACE_TERMINATING
            for fact in one["status"].get("conditionFacts", ())
        )
        for one in machines
    )


def _member_names(env: Environment, namespace: str) -> set[str]:
    return {one.name for one in env.cache.headers(MEMBER, namespace)}


def _active_members(env: Environment, namespace: str) -> set[str]:
    """Return the members whose Machine is not terminating."""
    return {one.name for one in env.cache.headers(MACHINE, namespace) if not one.is_deleting}


def _with_node(env: Environment, namespace: str) -> int:
    return sum("nodeRef" in one.get("status", {}) for one in env.cache.list(MACHINE, namespace))
