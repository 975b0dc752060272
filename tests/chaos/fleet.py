"""A cluster with several machines or a pool, in which time passes as it does in production.

`Fleet.run` plays Cluster API, the kubelets, the garbage collector and the Job controller. Cluster API replaces each
Machine that fails its health check. The fleet reconciles an object only when its requeue delay has passed or a watch
would enqueue it, so a test can limit how long a workflow takes. Only `Fleet.user` approves a plan or sets an
annotation for a user.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from functools import partial
from typing import NamedTuple

from tests.chaos import actions, cluster_api, machine_pool
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import CLUSTER_REF, POOL_REF, HealthCheck, Module, ObjectRef
from tests.chaos.cloud_environment import MACHINE_FINALIZER, infrastructure_of, ref_of
from tests.chaos.invariants import conditions_of
from tests.chaos.simulated_module import TYPE_WITH_MAC
from tests.chaos.simulated_runner import pod_name
from tests.support import pull_errors
from tests.support.environment import IDENTITY, OPERATOR, TEAM

from captf_controllers.api import labels, names
from captf_controllers.api.kinds import MACHINE, OWNER_KINDS, TERRAFORM_MACHINE_POOL_MACHINE, TERRAFORM_PLAN
from captf_controllers.jobs.views import view_job
from captf_controllers.runner.protocol.verification import StopCause
from captf_runtime.objects import (
    JOB,
    POD,
    SECRET,
    Object,
    is_deleting,
    labels_of,
    name_of,
    resource_version_of,
    uid_of,
)

JOB_SECONDS = 20
#: The time after which Cluster API reports that a kubelet has started or stopped.
NODE_SECONDS = 40
#: The time from the end of the first check that misses a server until the second check has ended.
CONFIRM_SECONDS = 180 + JOB_SECONDS
#: The time in which a destroy misses a resource for the first time, waits for its release, and runs again.
SECOND_LOOK_SECONDS = 180 + JOB_SECONDS + 5
#: The time after which Cluster API deletes a Machine that has failed its health check.
REMEDIATION_SECONDS = 2
#: The settings of the shipped templates.
REMEDIATION = {"annotateMachine": True, "unhealthyThreshold": 100, "healthCheckIntervalSeconds": 86400}
#: The interval of a pool's refreshes. The default of one minute would double the cost of a sequence.
MEMBERSHIP_SECONDS = 150
_MAX_ROUNDS = 20


class Shape(NamedTuple):
    """The modules of a cluster and of its machines."""

    name: str
    cluster: Module
    machine: Module
    pool_health_check: HealthCheck = "stateful"


#: The cluster has resources of the machines' provider, and a machine reports the health of its server.
WITH_NETWORK = Shape("network", Module(parts=("role",)), Module(("server", "disk")), "default")
#: The cluster creates nothing, and a machine has a VM, a cloud-init disk and the generated outputs.
PLAIN_VMS = Shape("plain VMs", Module(types=()), Module(("server", "disk"), reads_health=False))
SHAPES = WITH_NETWORK, PLAIN_VMS
#: Like `PLAIN_VMS`, but each server has a MAC address. It differs only if a server is renamed or an ID is reused.
WITH_MACS = Shape("MAC addresses", PLAIN_VMS.cluster, PLAIN_VMS.machine._replace(server_type=TYPE_WITH_MAC))
#: Like `WITH_NETWORK`, but the disk is a data disk.
WITH_DATA = Shape("data disks", WITH_NETWORK.cluster, WITH_NETWORK.machine._replace(has_data=True), "default")


def _spec_for(module: Module) -> Object:
    return {"variables": {"region": "north", "data_disks_gib": [100]}} if module.has_data else {}


class Fleet:
    """Starts with a Ready cluster, `size` machines, and a pool with `members` Machines. Their Nodes are Ready."""

    def __init__(self, env: CheckedEnvironment, shape: Shape, size: int = 2, members: int = 0) -> None:
        self.env, self.shape = env, shape
        #: The objects whose Jobs start, but do not end before their deadline.
        self.hanging: set[ObjectRef] = set()
        #: The objects whose next Job fails after it has made its changes.
        self.failing: set[ObjectRef] = set()
        #: The objects whose pinned digest the registry has deleted. Their tag can still be pulled.
        self.without_digest: set[ObjectRef] = set()
        #: Whether every pull of an image fails.
        self.registry_down = False
        #: The objects whose finished Jobs a TTL deletes before the manager reads them.
        self.short_ttl: set[ObjectRef] = set()
        #: The seconds after which an operator replaces each key, or 0 if keys do not expire.
        self.key_lifetime = 0
        #: The seconds after which Cluster API reports a change of a Node.
        self.node_seconds = NODE_SECONDS
        #: The machines that Cluster API has deleted by itself, each with its replacement.
        self.replaced: dict[ObjectRef, ObjectRef] = {}
        #: A user who watches the cluster, and acts whenever the controllers wait.
        self.user: Callable[[Fleet], None] | None = None
        self._timers: dict[object, float] = {}
        self._draining: dict[ObjectRef, int] = {}
        self._requeues: dict[ObjectRef, float] = {}
        self._seen: dict[ObjectRef, object] = {}
        env.start_from(
            f"{size} machines, {members} members, {shape.name}", lambda: self._provision(size, members)
        )
        self._requeues, self._seen = {}, {}

    def _provision(self, size: int, members: int) -> None:
        self.env.cloud.modules = {CLUSTER_REF: self.shape.cluster}
        self.env.provisioned(*CLUSTER_REF, defaults={"remediation": REMEDIATION})
        for _ in range(size):
            self.wait_until_ready(self.add_machine())
        if members:
            self.env.cloud.modules[POOL_REF] = self.shape.machine
            self.env.add(
                *POOL_REF,
                machinePoolMachines=True,
                membershipRefreshIntervalSeconds=MEMBERSHIP_SECONDS,
                **_spec_for(self.shape.machine),
            )
            machine_pool.scale(self.env, members)
            self.wait_until_pool_is_complete()
        self.run(NODE_SECONDS + 1)

    @property
    def refs(self) -> list[ObjectRef]:
        """The objects that exist, oldest first."""
        return [ref for ref in self.env.cloud.modules if self.env.object_of(ref) is not None]

    @property
    def machines(self) -> list[ObjectRef]:
        """The machines whose deletion was not requested, oldest first."""
        owners = {name_of(machine) for machine in self.env.stored(MACHINE) if not is_deleting(machine)}
        return [ref for ref in self.refs if ref.name in owners]

    @property
    def members(self) -> list[ObjectRef]:
        """The pool members with a Machine that is not terminating, sorted by name."""
        live = (
            infrastructure_of(machine) for machine in self.env.stored(MACHINE) if not is_deleting(machine)
        )
        return sorted(ref for ref in live if ref.is_member)

    def is_ready(self, ref: ObjectRef) -> bool:
        return self.env.status_and_reason(*ref, "Ready").startswith("True")

    def last_stop(self, ref: ObjectRef) -> StopCause | None:
        return self.env.last_stop(ref)

    # Cluster API

    def add_machine(
        self,
        *,
        joins: bool = True,
        module: Module | None = None,
        health_check: HealthCheck = "stateful",
        **spec: object,
    ) -> ObjectRef:
        cloud = self.env.cloud
        ref = ObjectRef("TerraformMachine", f"m{len(cloud.modules)}")
        cloud.modules[ref] = module or self.shape.machine
        cloud.health_checks[ref] = health_check
        if joins:
            cloud.nodes.add(ref)
        self.env.add(*ref, **_spec_for(cloud.modules[ref]), **spec)
        self.env.client.patch(MACHINE, ref.name, {"metadata": {"finalizers": [MACHINE_FINALIZER]}}, TEAM)
        return ref

    def delete_machine(self, ref: ObjectRef, drain_seconds: int = 0) -> None:
        """Delete a Machine. Its TerraformMachine is deleted after the drain."""
        actions.start_drain(self.env, ref)
        self._draining[ref] = drain_seconds

    def stop_remediation(self, ref: ObjectRef) -> None:
        """Let Cluster API keep a Machine that fails its check, as it does while too many Machines are unhealthy."""
        del self.env.cloud.health_checks[ref]

    def _remediate(self, ref: ObjectRef) -> None:
        cloud = self.env.cloud
        if actions.check_health(self.env, ref) and not ref.is_member:
            self.replaced[ref] = self.add_machine(
                module=cloud.modules[ref], health_check=cloud.health_checks[ref]
            )

    # Waiting

    def wait_until_ready(self, ref: ObjectRef, within: float = 300) -> None:
        self.wait_for(f"{ref.name} is Ready", lambda: self.is_ready(ref), within)

    def wait_until_pool_is_complete(self, within: float = 300) -> None:
        """Wait until the pool has exactly one running server and one Ready Node for each replica."""
        env = self.env

        def is_complete() -> bool:
            working = [ref for ref in env.ready_machines() & {*self.members} if env.cloud.is_running(ref)]
            return len(working) == len(env.cloud.tracked(POOL_REF, "server")) == machine_pool.replicas(env)

        self.wait_for("the pool is complete", is_complete, within)

    def wait_until_destroyed(self, *refs: ObjectRef, within: float = 900) -> None:
        """Wait until the objects are deleted, and check that none of their resources remains."""
        names = ", ".join(ref.name for ref in refs)
        self.wait_for(f"the deletion of {names} ends", lambda: not any(map(self.env.object_of, refs)), within)
        left = [name for name, resource in self.env.cloud.existing.items() if resource.ref in refs]
        assert not left, f"the destroy has left {left}"

    def wait_for(self, description: str, condition: Callable[[], object], within: float) -> None:
        if not self.run(within, until=condition):
            problems = "\n".join(self._problems())
            raise AssertionError(f"still waiting after {within} s until {description}:\n{problems}")

    def _problems(self) -> Iterator[str]:
        for ref in self.refs:
            for type_, item in conditions_of(self.env.get(*ref)).items():
                if type_.endswith(("JobSucceeded", "Healthy", "MembersReady")) and item["status"] != "True":
                    yield f"{ref.name}: {type_}={item['status']}/{item['reason']}: {item.get('message')}"

    def run(self, seconds: float, until: Callable[[], object] = lambda: False) -> bool:
        """Let time pass. Stop early and return True as soon as `until` holds."""
        clock = self.env.clock
        end = clock.monotonic() + seconds
        while True:
            self._settle()
            if self.user:
                self.user(self)
                self._settle()
            if until():
                return True
            if clock.monotonic() >= end:
                return False
            next_event = min([end, *self._timers.values(), *self._requeues.values()])
            actions.advance_time(self.env, CLUSTER_REF, max(next_event - clock.monotonic(), 1))

    def _settle(self) -> None:
        """Run everything that is due now, and everything that this causes."""
        for _ in range(_MAX_ROUNDS):
            version = self.env.server.objects.version
            machine_pool.reconcile_machines(self.env, self.shape.pool_health_check)
            self._fire_timers()
            self.env.collect_garbage()
            for ref in self.env.cloud.modules:
                self._reconcile_if_enqueued(ref)
            if version == self.env.server.objects.version:
                return
        raise AssertionError(f"the objects still change after {_MAX_ROUNDS} rounds of reconciles")

    # The other controllers and the operator

    def _fire_timers(self) -> None:
        now, started = self.env.clock.monotonic(), self._timers
        self._timers = {}
        for key, seconds, action in list(self._pending_actions()):
            due = started.get(key, now + seconds)
            if due <= now:
                action()
            else:
                self._timers[key] = due

    def _pending_actions(self) -> Iterator[tuple[object, float, Callable[[], object]]]:
        """Yield a key, a delay and a function for each event that follows from the current situation."""
        env = self.env
        if self.key_lifetime:
            yield "key", self.key_lifetime, self.rotate_key
        for job in env.unfinished_jobs():
            if env.run_of(job).values is None and not self._can_pull(job):
                self._fail_to_pull(job)
            elif env.runner.start_pod(job) and ref_of(job) not in self.hanging:
                yield uid_of(job), JOB_SECONDS, partial(self._finish, job)
        for machine in env.stored(MACHINE):
            ref = infrastructure_of(machine)
            if change := actions.node_change(env, ref):
                yield (ref, change), self.node_seconds, partial(actions.update_node, env, ref)
            if failure := cluster_api.next_failure(env, ref):
                seconds = max((failure.time - env.clock.now()).total_seconds(), 0) + REMEDIATION_SECONDS
                yield (ref, failure.cause), seconds, partial(self._remediate, ref)
            if cluster_api.has_recovered(env, ref):
                yield (ref, "recovery"), REMEDIATION_SECONDS, partial(self._remediate, ref)
            if env.is_draining(ref):
                yield (ref, "drain"), self._draining.get(ref, 0), partial(actions.end_drain, env, ref)

    def _can_pull(self, job: Object) -> bool:
        return not self.registry_down and not (
            ref_of(job) in self.without_digest and "@" in view_job(job).image
        )

    def _fail_to_pull(self, job: Object) -> None:
        """Keep the Job's pod waiting for its image, and end the Job once it is stopped."""
        env = self.env
        if view_job(job).stop is not None:
            env.remove(POD, pod_name(job))
            env.end_job(job, succeeded=False, deadline=True)
        elif env.peek(POD, pod_name(job)) is None:
            pod = env.start_pod(job, phase="Pending")
            (source,) = pod["status"]["containerStatuses"]
            response = pull_errors.RATE_LIMITED if self.registry_down else pull_errors.NOT_FOUND
            state = {"waiting": pull_errors.waiting("ErrImagePull", view_job(job).image, response)}
            waiting = {"containerStatuses": [source | {"state": state}]}
            env.client.patch(POD, name_of(pod), {"status": waiting}, TEAM, subresource="status")
            env.client.patch(JOB, name_of(job), {"status": {"ready": 0}}, TEAM, subresource="status")

    def _finish(self, job: Object) -> None:
        self.env.runner.finish(job, "failed" if ref_of(job) in self.failing else "succeeded", "recorded")
        self.failing.discard(ref_of(job))
        if ref_of(job) in self.short_ttl:
            actions.delete_finished_jobs(self.env, ref_of(job))

    def rotate_key(self) -> None:
        actions.replace_key(self.env, CLUSTER_REF, actions.HOME_ACCOUNT)

    # The manager

    def _reconcile_if_enqueued(self, ref: ObjectRef) -> None:
        if self.env.object_of(ref) is None:
            self._requeues.pop(ref, None)
            return
        now, watched = self.env.clock.monotonic(), self._watched_by(ref)
        if watched == self._seen.get(ref) and now < self._requeues.get(ref, math.inf):
            return
        self._seen[ref] = watched
        self._requeues.pop(ref, None)
        reconcile = self.env.checked_reconcile(ref)
        if delay := 1 if reconcile.error else reconcile.requeue:
            self._requeues[ref] = now + delay

    def _watched_by(self, ref: ObjectRef) -> object:
        """Return the versions of the objects whose events enqueue this one in `controllers/setup.py`."""
        env, obj = self.env, self.env.object_of(ref) or {}
        uid = uid_of(obj)
        watched: list[Object | None] = [
            obj,
            env.peek(OWNER_KINDS[ref.kind], ref.name),
            env.peek(OWNER_KINDS[CLUSTER_REF.kind], CLUSTER_REF.name),
            env.peek(SECRET, f"{IDENTITY}-credentials", OPERATOR),
            *(job for job in env.stored(JOB) if ref_of(job) == ref),
            *(plan for plan in env.stored(TERRAFORM_PLAN) if plan["spec"]["targetRef"]["name"] == ref.name),
            *(
                secret
                for secret in env.stored(SECRET)
                for owner in secret["metadata"].get("ownerReferences", ())
                if owner["uid"] == uid and labels.MIRRORED not in labels_of(secret)
            ),
        ]
        if ref == POOL_REF:
            watched += env.stored(TERRAFORM_MACHINE_POOL_MACHINE)
            watched += (machine for machine in env.stored(MACHINE) if infrastructure_of(machine).is_member)
        if obj.get("status", {}).get("failures"):
            watched.append(env.peek(SECRET, names.accepted_access_secret(CLUSTER_REF.name)))
        members = (len(self.refs), len(env.stored(MACHINE))) if ref == CLUSTER_REF else 0
        return members, [resource_version_of(one) for one in watched if one]
