"""What CAPTF does about a missing resource, for each state of the Node and of the credentials."""

from __future__ import annotations

import pytest
from tests.chaos import actions
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import ObjectRef
from tests.chaos.fleet import CONFIRM_SECONDS, JOB_SECONDS, NODE_SECONDS, PLAIN_VMS, Fleet
from tests.chaos.fleet_events import BACKOFF_SECONDS, check, health, use_wrong_key
from tests.chaos.host_events import OUTLIVE_SECONDS, REFRESH_SECONDS, rename, servers, stop

#: What is missing, the Node, the credentials, the result after a check, and what the user does.
#: An object without a Node follows the rows for a Node that is down.
ROWS = [
    (
        "The instance",
        "Is down",
        "Unchanged",
        "It reports `InstanceDegraded`. The destroy finishes.",
        "Nothing",
    ),
    ("The instance", "Is down", "New", "The same, once another object has tested them.", "Nothing"),
    (
        "The instance",
        "Is down",
        "Of another account",
        "Jobs change nothing and are retried.",
        "Correct the Secret.",
    ),
    (
        "The instance",
        "Is Ready",
        "Any",
        "Jobs change nothing and are retried. The machine stays Ready.",
        "Nothing",
    ),
    (
        "The instance",
        "Has stayed Ready for ten minutes",
        "Any",
        "Checks fail. The destroy waits, also while the Node is down.",
        "Move the VM back, or delete it and override.",
    ),
    (
        "A disk or record",
        "Is Ready",
        "Unchanged",
        "The machine stays Ready. The destroy finishes.",
        "Nothing",
    ),
    (
        "A disk or record",
        "Is down",
        "Unchanged",
        "It reports `InstanceDegraded`. The destroy finishes.",
        "Nothing",
    ),
    (
        "A renamed instance",
        "Is down",
        "Unchanged",
        "It stays missing. The destroy spares that VM.",
        "Nothing",
    ),
    ("A renamed instance", "Is Ready again", "Unchanged", "Checks fail.", "Restore its name."),
    (
        "The instance",
        "Is down just after a pause",
        "Any",
        "The destroy waits a minute for Cluster API to update the Machine. The destroy finishes.",
        "Nothing",
    ),
]


def arrange(fleet: Fleet, ref: ObjectRef, missing: str, node: str, credentials: str) -> None:
    cloud, ids = fleet.env.cloud, servers(fleet, ref)
    fleet.stop_remediation(ref)
    if credentials == "Of another account":
        use_wrong_key(fleet)
    elif credentials == "New":
        fleet.rotate_key()
    else:
        assert credentials in ("Unchanged", "Any")
    match missing, node:
        case "The instance", "Is down" | "Is down just after a pause":
            actions.delete_by_hand(fleet.env, ref, "server")
        case "The instance", "Is Ready" | "Has stayed Ready for ten minutes":
            cloud.migrated.update(ids)
        case "A disk or record", "Is Ready" | "Is down":
            actions.delete_by_hand(fleet.env, ref, "disk")
            cloud.stopped.update(ids if node == "Is down" else ())
        case "A renamed instance", "Is down" | "Is Ready again":
            cloud.offline.update(ids)
        case _:
            raise AssertionError("the test does not know this situation")
    fleet.run(NODE_SECONDS + 1)
    check(fleet, ref)
    fleet.run(
        OUTLIVE_SECONDS if node == "Has stayed Ready for ten minutes" else REFRESH_SECONDS + CONFIRM_SECONDS
    )
    if (missing, node) == ("A renamed instance", "Is down"):
        cloud.remove(ids)
        cloud.reused_ids.update(ids)
    elif missing == "A renamed instance":
        cloud.offline.clear()
        rename(fleet, ref)
        fleet.run(NODE_SECONDS + REFRESH_SECONDS)
    elif node == "Is down just after a pause":
        actions.pause_cluster(fleet.env, ref, True)
        fleet.run(5)
        actions.pause_cluster(fleet.env, ref, False)


def assert_result(fleet: Fleet, ref: ObjectRef, sentence: str) -> None:
    env = fleet.env
    resources, state = env.cloud.tracked(ref), env.state_of(ref)
    match sentence:
        case "It reports `InstanceDegraded`":
            assert health(fleet, ref) == f"False/{sentence.split('`')[1]}"
        case "The same, once another object has tested them":
            assert any(run.op == "refresh" and run.ref != ref for run in env.cloud.runs.values())
            assert_result(fleet, ref, "It reports `InstanceDegraded`")
            assert_result(fleet, ref, "The destroy finishes")
        case "The machine stays Ready":
            assert fleet.is_ready(ref)
        case "Jobs change nothing and are retried" | "Checks fail":
            known = len(env.cloud.runs)
            fleet.wait_for("a retry", lambda: len(env.cloud.runs) > known, BACKOFF_SECONDS)
            fleet.run(JOB_SECONDS + 5)
            assert env.status_and_reason(*ref, "DriftJobSucceeded") == "False/DriftJobFailed"
            assert env.state_of(ref) == state
        case "The destroy finishes" | "The destroy spares that VM":  # An invariant covers other people's VMs.
            fleet.delete_machine(ref)
            fleet.wait_until_destroyed(ref, within=300)
        case "The destroy waits, also while the Node is down":
            stop(fleet, ref)
            fleet.delete_machine(ref)
            fleet.run(120)
            assert env.cloud.tracked(ref) == resources
        case "It stays missing":
            check(fleet, ref)
            assert (fleet.is_ready(ref), env.state_of(ref).ids) == (False, state.ids)
        case "The destroy waits a minute for Cluster API to update the Machine":
            fleet.delete_machine(ref)
            fleet.run(55)
            assert env.cloud.tracked(ref) == resources
        case _:
            raise AssertionError(f"the test does not know the result {sentence!r}")


@pytest.mark.parametrize("row", ROWS, ids=lambda row: ", ".join(row[:3]))
def test_row(module_env: CheckedEnvironment, row: tuple[str, ...]) -> None:
    missing, node, credentials, result, remedy = row
    fleet = Fleet(module_env, PLAIN_VMS)
    ref = fleet.machines[0]
    arrange(fleet, ref, missing, node, credentials)
    for sentence in result.removesuffix(".").split(". "):
        assert_result(fleet, ref, sentence)
    if remedy == "Correct the Secret.":
        fleet.rotate_key()
        fleet.delete_machine(ref)
        fleet.wait_until_destroyed(ref, within=300)
    elif remedy == "Move the VM back, or delete it and override.":
        actions.delete_by_hand(fleet.env, ref, "server")
        actions.confirm_destroy(fleet.env, ref, allow_missing=True)
        fleet.wait_until_destroyed(ref, within=300)
    elif remedy == "Restore its name.":
        fleet.env.cloud.new_names.clear()
        fleet.wait_for("a check finds the VM", lambda: fleet.is_ready(ref), BACKOFF_SECONDS + JOB_SECONDS)
        assert_result(fleet, ref, "The destroy finishes")
    else:
        assert remedy == "Nothing"
