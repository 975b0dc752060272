"""Situations in which a Job does not find a VM of a `Fleet`, although the VM exists, and how they end."""

from __future__ import annotations

from pathlib import Path

from tests.chaos import actions
from tests.chaos.cloud import ObjectRef
from tests.chaos.fleet import CONFIRM_SECONDS, JOB_SECONDS, NODE_SECONDS, SECOND_LOOK_SECONDS, Fleet
from tests.chaos.fleet_events import BACKOFF_SECONDS, Event, check
from tests.chaos.fleet_faults import power_off, power_on
from tests.chaos.host_events import REFRESH_SECONDS, migrate, servers
from tests.support.command_line import CommandLine

from captf_runtime.objects import uid_of

OUTAGE_SECONDS = NODE_SECONDS + BACKOFF_SECONDS + 2 * CONFIRM_SECONDS


def lose_contact(fleet: Fleet, ref: ObjectRef, not_found_seconds: float) -> None:
    """Cut off the Node. From the start of the refresh that this causes, the host denies that the server exists."""
    actions.cut_off_node(fleet.env, ref, True)
    fleet.wait_for("a refresh starts", lambda: fleet.env.unfinished_jobs(ref), NODE_SECONDS + REFRESH_SECONDS)
    actions.respond_not_found(fleet.env, ref, not_found_seconds, "server")


def migrate_offline(fleet: Fleet, ref: ObjectRef) -> str:
    """Stop the machine's server, move it to where no Job finds it, and return its ID."""
    (server,) = servers(fleet, ref)
    power_off(fleet, ref)
    fleet.env.cloud.migrated.add(server)
    return server


def leave_running(fleet: Fleet, ref: ObjectRef) -> str:
    server = migrate_offline(fleet, ref)
    fleet.delete_machine(ref)
    fleet.wait_until_destroyed(ref, within=JOB_SECONDS + SECOND_LOOK_SECONDS)
    return server


def hide_running_member(fleet: Fleet, ref: ObjectRef) -> None:
    """Let a check miss all resources of a member, whose Node then returns. They are found after ten minutes."""
    power_off(fleet, ref)
    actions.respond_not_found(fleet.env, ref, 600)
    check(fleet, ref)
    power_on(fleet, ref)
    fleet.run(NODE_SECONDS + 5)


def lose_node_of_moved_member(fleet: Fleet, event: Event = check) -> ObjectRef:
    ref = fleet.members[0]
    migrate(fleet, ref)
    fleet.run(5)
    event(fleet, ref)
    actions.cut_off_node(fleet.env, ref, True)
    fleet.run(OUTAGE_SECONDS)
    return ref


def end_move(fleet: Fleet, member: ObjectRef, end: str, confirmed: ObjectRef) -> None:
    if end == "moves back":
        fleet.env.cloud.migrated.clear()
    else:
        actions.delete_by_hand(fleet.env, member, "server")
        actions.confirm_destroy(fleet.env, confirmed, allow_missing=True)


def destroy_retained(fleet: Fleet, ref: ObjectRef, folder: Path) -> None:
    env = fleet.env
    captf = CommandLine(env, env.server.kubeconfig(folder / "config"))
    result = captf.run("state", "destroy", *ref, "--yes", "--skip-nodes")
    assert result.code == 0, result.text
    env.cloud.requested_deletions.add(uid_of(env.get(*ref)))
