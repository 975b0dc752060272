"""The events of a `Fleet`'s ordinary workflows, and `play`, which runs a random sequence of events."""

from __future__ import annotations

import random
from collections.abc import Callable

from tests.chaos import actions
from tests.chaos.actions import OTHER_ACCOUNT
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import CLUSTER_REF, POOL_REF, ObjectRef, address_of
from tests.chaos.fleet import JOB_SECONDS, NODE_SECONDS, Fleet, Shape
from tests.chaos.questions import answer_questions
from tests.chaos.simulated_runner import Outcome, pod_name
from tests.support.environment import TEAM
from tests.support.ipam import Allocator

from captf_runtime.objects import SECRET

#: The longest backoff after a failed Job, with its jitter.
BACKOFF_SECONDS = 660
Event = Callable[[Fleet, ObjectRef], object]


def check(fleet: Fleet, *refs: ObjectRef) -> None:
    """Run the periodic check of the objects now."""
    for ref in refs:
        actions.request_run(fleet.env, ref.workload, "refresh", str(fleet.env.cloud.next_number()))
    fleet.run(JOB_SECONDS + 5)


def health(fleet: Fleet, ref: ObjectRef) -> str:
    return fleet.env.status_and_reason(*ref, "InfrastructureHealthy")


def use_wrong_key(fleet: Fleet) -> None:
    actions.replace_key(fleet.env, CLUSTER_REF, OTHER_ACCOUNT)


def accounts(fleet: Fleet) -> set[str]:
    return {resource.values.account for resource in fleet.env.cloud.existing.values()}


def roll_out(fleet: Fleet, within: float = 900) -> None:
    """Replace all machines with one new machine. Like a MachineDeployment, create it first."""
    old = [ref for ref in fleet.refs if ref != CLUSTER_REF]
    fleet.wait_until_ready(fleet.add_machine(), within)
    fleet.run(NODE_SECONDS)
    for ref in {*old} & {*fleet.machines}:
        fleet.delete_machine(ref)
    fleet.wait_until_destroyed(*old, within=within)


def delete_cluster(fleet: Fleet, within: float = 900) -> None:
    machines = [ref for ref in fleet.refs if ref != CLUSTER_REF]
    for ref in fleet.machines:
        fleet.delete_machine(ref)
    fleet.wait_until_destroyed(*machines, within=within)
    actions.delete(fleet.env, CLUSTER_REF)
    fleet.wait_until_destroyed(CLUSTER_REF, within=within)


def add_machine_whose_apply_fails(fleet: Fleet) -> ObjectRef:
    ref = fleet.add_machine(joins=False)
    fleet.failing.add(ref)
    fleet.wait_for("the apply has failed", lambda: not fleet.failing, within=60)
    return ref


def scale_up(fleet: Fleet, ref: ObjectRef) -> None:
    if len(fleet.refs) < 6:
        fleet.add_machine()


def scale_down(fleet: Fleet, ref: ObjectRef) -> None:
    fleet.delete_machine(ref, drain_seconds=60)


def rotate_key(fleet: Fleet, ref: ObjectRef) -> None:
    fleet.rotate_key()


def clean_up_disks(fleet: Fleet, ref: ObjectRef) -> None:
    for machine in fleet.machines:
        actions.delete_by_hand(fleet.env, machine, "disk")


def delete_server(fleet: Fleet, ref: ObjectRef) -> None:
    """Delete the server. If CAPTF reports the loss, the platform gives the ID to another customer."""
    cloud = fleet.env.cloud
    servers = cloud.tracked(ref, "server")
    cloud.remove(servers)
    earlier = {uid for uid, run in cloud.runs.items() if run.initialized}

    def is_known_loss() -> bool:  # The health does not show this, because a missing disk affects it too.
        runs = (run for uid, run in cloud.runs.items() if uid not in earlier and run.ref == ref.workload)
        if not any(run.changing and run.failed_at is None for run in runs):
            return False  # No Job has succeeded since, so the state may still list an earlier loss.
        outputs = fleet.env.state_of(ref.workload).document.get("outputs", {})
        address = address_of(cloud.modules[ref.workload].server_type, ref.name if ref.is_member else "")
        return address in outputs.get("captf_missing", {}).get("value", {}).get("addresses", ())

    if fleet.run(180, until=is_known_loss):
        cloud.reused_ids.update(servers)


def reuse_id_at_once(fleet: Fleet, ref: ObjectRef) -> None:
    """Delete the server, and give its ID to another customer before a Job has missed it."""
    cloud = fleet.env.cloud
    servers = cloud.tracked(ref, "server")
    cloud.remove(servers)
    cloud.reused_ids.update(servers)
    cloud.reused_before_a_miss.update(servers)


def lose_host(fleet: Fleet, ref: ObjectRef) -> None:
    actions.delete_by_hand(fleet.env, ref)


def reboot_host(fleet: Fleet, ref: ObjectRef) -> None:
    cloud = fleet.env.cloud
    cloud.offline.update(cloud.tracked(ref))
    fleet.run(120)
    cloud.offline.clear()


def fail_next_job(fleet: Fleet, ref: ObjectRef) -> None:
    fleet.failing.add(ref.workload)


def crash(fleet: Fleet, ref: ObjectRef) -> None:
    fleet.env.checked_reconcile(ref.workload, crash_after=fleet.env.cloud.next_number() % 4 + 1)


def select_other_account(fleet: Fleet, ref: ObjectRef) -> None:
    use_wrong_key(fleet)


#: These events spare the last running server. Without one, a new key looks exactly like a wrong key.
FATAL = scale_down, delete_server, reuse_id_at_once, lose_host


def is_dead_and_stateful(fleet: Fleet, ref: ObjectRef) -> bool:
    """Return whether a machine has lost its VM after its Node has joined, and its health check ignores the Node."""
    cloud = fleet.env.cloud
    is_dead = bool(fleet.env.node_condition(ref)) and not cloud.tracked(ref, "server")
    return is_dead and cloud.health_checks.get(ref) == "stateful"


def play(fleet: Fleet, events: list[Event], seed: int) -> None:
    """Run and print ten random events. Afterwards no Job hangs, the Nodes are reachable, and a user is present."""
    chance = random.Random(f"{fleet.shape.name} {seed}")
    if chance.random() < 0.5:
        fleet.env.cloud.health_checks |= dict.fromkeys(fleet.machines, "default")
    for event in chance.choices(events, k=10):
        fleet.wait_for("a Machine exists", lambda: fleet.machines or fleet.members, 3 * BACKOFF_SECONDS)
        targets = [*fleet.machines, *fleet.members]
        ref = chance.choice(targets)
        seconds = chance.choice([0, 10, 30, 120])
        if event not in FATAL or any(map(fleet.env.cloud.is_running, {*targets} - {ref})):
            print(f"{event.__name__} {ref.name}, then {seconds} s")
            event(fleet, ref)
        fleet.run(seconds)
    fleet.hanging.clear()
    fleet.env.cloud.connection_down = False
    if any(is_dead_and_stateful(fleet, ref) for ref in fleet.machines):
        fleet.env.cloud.waits_for_person.add("a lost VM of a stateful worker")
    fleet.user = answer_questions


def renew_token(fleet: Fleet, ref: ObjectRef) -> None:
    """Change the bootstrap data, which the provider writes to each existing member with a restart."""
    fleet.env.cloud.outdated_user_data.update(fleet.env.cloud.tracked(POOL_REF, "server"))
    data = {"value": f"#cloud-config\n# token {fleet.env.cloud.next_number()}\n"}
    fleet.env.client.patch(SECRET, f"{POOL_REF.name}-bootstrap", {"stringData": data}, TEAM)


def rolling_pool(env: CheckedEnvironment, shape: Shape) -> Fleet:
    fleet = Fleet(env, shape, size=0, members=2)
    resume(fleet, POOL_REF)
    return fleet


def resume(fleet: Fleet, ref: ObjectRef) -> None:
    fleet.env.patch(*POOL_REF, {"spec": {"rolloutStrategy": "RollingUpdate"}})


def apply_with_key(
    env: CheckedEnvironment, ref: ObjectRef, account: str, outcome: Outcome = "succeeded"
) -> str:
    """Replace the key before the pod of the first apply starts. Return the name of that pod."""
    actions.replace_key(env, ref, account)
    env.settle(*ref)
    job = env.running_job(ref.name)
    env.runner.finish(job, outcome, "recorded")
    return pod_name(job)


def add_machine_with_address(fleet: Fleet, ipam: Allocator) -> ObjectRef:
    ref = fleet.add_machine(addressesFromPools=[ipam.pool])
    fleet.wait_for(f"{ref.name} is Ready", lambda: ipam.step() or fleet.is_ready(ref), 300)
    fleet.run(NODE_SECONDS + 1)
    return ref
