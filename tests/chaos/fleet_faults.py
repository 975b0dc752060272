"""The faults of VMs, hosts, credentials and the registry that can overlap in a `Fleet`, and their repair."""

from __future__ import annotations

from tests.chaos import actions, backup_file, machine_pool
from tests.chaos.cloud import ObjectRef
from tests.chaos.fleet import CONFIRM_SECONDS, JOB_SECONDS, NODE_SECONDS, Fleet
from tests.chaos.fleet_events import (
    Event,
    check,
    crash,
    delete_server,
    fail_next_job,
    reboot_host,
    rotate_key,
    scale_down,
)
from tests.chaos.host_events import REFRESH_SECONDS, rename, restore_under_another_name

#: The time after which a Job that cannot pull its digest has been replaced with one that runs the tag.
FALLBACK_SECONDS = 190


def power_off(fleet: Fleet, ref: ObjectRef) -> None:
    """Shut the server down. Its kubelet reports that at once."""
    actions.set_power(fleet.env, ref, False)
    actions.update_node(fleet.env, ref)


def power_on(fleet: Fleet, ref: ObjectRef) -> None:
    actions.set_power(fleet.env, ref, True)


def move_while_off(fleet: Fleet, ref: ObjectRef) -> None:
    """Start the server on another host after a check has missed it. It moves back after ten minutes."""
    power_off(fleet, ref)
    actions.respond_not_found(fleet.env, ref, 600, "server")
    check(fleet, ref)
    power_on(fleet, ref)
    fleet.run(NODE_SECONDS)


def deny_twice(fleet: Fleet, ref: ObjectRef) -> None:
    """Let the host deny a stopped server for one check, and for a later one. The check between them fails."""
    env = fleet.env
    power_off(fleet, ref)
    actions.respond_not_found(env, ref, 60, "server")
    check(fleet, ref)
    fleet.run(CONFIRM_SECONDS, until=lambda: env.unfinished_jobs(ref.workload))
    for job in env.unfinished_jobs(ref.workload):
        if env.runner.start(job):
            env.runner.finish(job, "failed")
    actions.respond_not_found(env, ref, 120, "server")
    check(fleet, ref)


def is_applying(fleet: Fleet) -> bool:
    return any(fleet.env.run_of(job).op == "apply" for job in fleet.env.unfinished_jobs())


def restore_management_cluster(fleet: Fleet, ref: ObjectRef) -> None:
    """Restore a current backup. One that was taken during an apply needs a person: see `test_outdated_backups.py`."""
    env = fleet.env
    if fleet.run(JOB_SECONDS, until=lambda: not is_applying(fleet)):
        file = backup_file.take(env)
        assert file is not None
        backup_file.restore(env, file)


def push_tag_again(fleet: Fleet, ref: ObjectRef) -> None:
    fleet.env.cloud.outdated_modules.update(fleet.refs)


def interrupt_registry(fleet: Fleet, ref: ObjectRef) -> None:
    """Let every pull fail from just before a check."""
    fleet.registry_down = True
    check(fleet, ref)
    fleet.run(FALLBACK_SECONDS)
    fleet.registry_down = False


def delete_digest(fleet: Fleet, ref: ObjectRef) -> None:
    fleet.without_digest.add(ref.workload)


def resize_pool(fleet: Fleet, ref: ObjectRef) -> None:
    machine_pool.scale(fleet.env, 3 if machine_pool.replicas(fleet.env) == 2 else 2)


def end_faults(fleet: Fleet) -> None:
    """Give the faults the time to cause a replacement, and then start every server and repair the registry."""
    fleet.run(REFRESH_SECONDS + CONFIRM_SECONDS)
    fleet.env.cloud.migrated.clear()
    fleet.env.cloud.stopped.clear()
    fleet.env.cloud.denied.clear()
    fleet.without_digest.clear()
    fleet.run(NODE_SECONDS)


#: An event occurs several times if it is harmless unless it meets two others.
FAULTS: list[Event] = [
    *[rename, power_off, restore_management_cluster] * 3,
    *[push_tag_again, move_while_off] * 2,
    check,
    crash,
    delete_digest,
    delete_server,
    deny_twice,
    fail_next_job,
    interrupt_registry,
    power_on,
    reboot_host,
    restore_under_another_name,
    rotate_key,
    scale_down,
]


def check_with_another_module(fleet: Fleet, ref: ObjectRef) -> None:
    push_tag_again(fleet, ref)
    delete_digest(fleet, ref)
    check(fleet, ref)
    fleet.run(FALLBACK_SECONDS)
    fleet.without_digest.clear()
    fleet.run(JOB_SECONDS + 5)
    assert any(run.has_other_module for run in fleet.env.cloud.runs.values())
