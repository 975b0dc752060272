"""Migrates, stops, renames and restores a `Fleet`'s VMs without Terraform, as an administrator does."""

from __future__ import annotations

from tests.chaos import actions
from tests.chaos.cloud import Module, ObjectRef
from tests.chaos.fleet import JOB_SECONDS, NODE_SECONDS, Fleet
from tests.chaos.fleet_events import check

#: The time for which a Node must stay Ready to outlive a loss.
OUTLIVE_SECONDS = 600
#: The time within which a change of the Node leads to a finished refresh, even right after another check.
REFRESH_SECONDS = 120 + JOB_SECONDS + 5


def servers(fleet: Fleet, ref: ObjectRef) -> list[str]:
    return fleet.env.cloud.tracked(ref, "server")


def migrate(fleet: Fleet, ref: ObjectRef) -> None:
    """Move the server to another host, and let its Node outlive the loss."""
    fleet.env.cloud.migrated.update(servers(fleet, ref))
    check(fleet, ref)
    fleet.run(OUTLIVE_SECONDS)


def stop(fleet: Fleet, ref: ObjectRef) -> None:
    fleet.env.cloud.stopped.update(servers(fleet, ref))
    fleet.run(NODE_SECONDS + REFRESH_SECONDS)


def rename(fleet: Fleet, ref: ObjectRef) -> None:
    actions.rename_server(fleet.env, ref)


def restore_under_another_name(fleet: Fleet, ref: ObjectRef) -> None:
    """The server is missed while its Node is down. It returns with its ID, and its Node is Ready before a check."""
    cloud = fleet.env.cloud
    cloud.offline.update(servers(fleet, ref))
    fleet.run(NODE_SECONDS + REFRESH_SECONDS)
    cloud.offline.clear()
    rename(fleet, ref)
    actions.update_node(fleet.env, ref)


def joined_machine(fleet: Fleet, module: Module) -> ObjectRef:
    ref = fleet.add_machine(module=module)
    fleet.wait_until_ready(ref)
    fleet.run(NODE_SECONDS + 1)
    return ref
