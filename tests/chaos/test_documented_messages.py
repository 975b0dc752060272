"""The page on missing resources quotes the real messages. Its steps and those of a rotation have the stated results.

Run this file with `UPDATE_GOLDEN=1` to regenerate the samples.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from tests.chaos import actions
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import ObjectRef
from tests.chaos.fleet import JOB_SECONDS, NODE_SECONDS, PLAIN_VMS, SECOND_LOOK_SECONDS, Fleet
from tests.chaos.fleet_events import BACKOFF_SECONDS, check, health, use_wrong_key
from tests.chaos.host_events import OUTLIVE_SECONDS, REFRESH_SECONDS, migrate, rename, servers, stop
from tests.support.command_line import CommandLine
from tests.support.environment import TEAM
from tests.support.paths import REPOSITORY
from tests.support.samples import Samples, assert_sample, sample_names

from captf_controllers.advice.classification import classify
from captf_controllers.api.kinds import MACHINE
from captf_controllers.api.labels import CLUSTER_NAME, CONTROL_PLANE

MISSING_RESOURCES = REPOSITORY / "docs" / "missing-resources.md"
M1 = ObjectRef("TerraformMachine", "m1")

Scenario = Callable[[CommandLine, Fleet], Samples]


def why(captf: CommandLine, ref: ObjectRef = M1) -> str:
    return captf.run("why", *ref).text


def message(captf: CommandLine, ref: ObjectRef = M1) -> str:
    """Return the title and the message of the first finding of `captf why`."""
    return "\n".join(why(captf, ref).split("\n\n")[1].splitlines()[:2])


def not_found_events(fleet: Fleet) -> list[str]:
    return [event["note"] for event in fleet.env.events.of("ResourcesNotFound", M1.name)]


def deleted_vm(captf: CommandLine, fleet: Fleet) -> Samples:
    actions.delete_by_hand(fleet.env, M1, "server")
    fleet.stop_remediation(M1)
    fleet.run(NODE_SECONDS + REFRESH_SECONDS)
    assert health(fleet, M1) == "False/InstanceDegraded"
    yield "deleted", message(captf)
    fleet.delete_machine(M1)
    fleet.wait_until_destroyed(M1, within=JOB_SECONDS + 5)
    yield "notes", captf.run("state", "not-found").text


def destroy_is_first_to_miss_the_vm(captf: CommandLine, fleet: Fleet) -> Samples:
    fleet.delete_machine(M1, drain_seconds=NODE_SECONDS + 5)
    fleet.run(1)
    actions.delete_by_hand(fleet.env, M1, "server")
    fleet.run(NODE_SECONDS + JOB_SECONDS + 10)
    yield "first-miss", message(captf)
    fleet.wait_until_destroyed(M1, within=SECOND_LOOK_SECONDS)


def vm_is_moved_back(captf: CommandLine, fleet: Fleet) -> Samples:
    fleet.env.cloud.migrated.update(servers(fleet, M1))
    check(fleet, M1)
    yield "node-ready", message(captf)
    fleet.run(OUTLIVE_SECONDS)
    check(fleet, M1)
    yield "moved", message(captf)
    assert not_found_events(fleet) == []
    fleet.env.cloud.migrated.clear()
    check(fleet, M1)
    assert "no problems found" in why(captf)


def missing_disk(captf: CommandLine, fleet: Fleet) -> Samples:
    actions.delete_by_hand(fleet.env, M1, "disk")
    check(fleet, M1)
    assert "no problems found" in why(captf)
    yield "disk-event", not_found_events(fleet)[-1]
    stop(fleet, M1)
    assert health(fleet, M1) == "False/InstanceDegraded"
    assert "The last check did not find 1 of the machine's resources" in message(captf)
    fleet.env.cloud.stopped.clear()
    fleet.wait_until_ready(M1, within=NODE_SECONDS + REFRESH_SECONDS)


def wrong_account(captf: CommandLine, fleet: Fleet) -> Samples:
    use_wrong_key(fleet)
    fleet.delete_machine(M1)
    fleet.run(JOB_SECONDS + 5)
    yield "changed", message(captf)
    fleet.rotate_key()
    fleet.wait_until_destroyed(M1, within=60 + JOB_SECONDS + 5)


def renamed_vm(captf: CommandLine, fleet: Fleet) -> Samples:
    fleet.env.cloud.migrated.update(servers(fleet, M1))
    check(fleet, M1)
    fleet.env.cloud.migrated.clear()
    rename(fleet, M1)
    check(fleet, M1)
    yield "renamed", message(captf)
    fleet.run(OUTLIVE_SECONDS)
    check(fleet, M1)
    assert "no problems found" in why(captf)


SCENARIOS: dict[Path, tuple[Scenario, ...]] = {
    MISSING_RESOURCES: (
        deleted_vm,
        destroy_is_first_to_miss_the_vm,
        vm_is_moved_back,
        missing_disk,
        wrong_account,
        renamed_vm,
    ),
}


@pytest.mark.parametrize(
    ("page", "scenario"),
    [pytest.param(page, one, id=one.__name__) for page, scenarios in SCENARIOS.items() for one in scenarios],
)
def test_samples_are_current(page: Path, scenario: Scenario, tmp_path: Path) -> None:
    # In its own environment, a scenario has the same UIDs and names of Jobs whichever tests ran before.
    with CheckedEnvironment() as env:
        captf = CommandLine(env, env.server.kubeconfig(tmp_path / "config"))
        for name, text in scenario(captf, Fleet(env, PLAIN_VMS)):
            assert_sample(page, name, text)


@pytest.mark.parametrize("page", SCENARIOS, ids=lambda page: page.name)
def test_every_sample_has_a_scenario(page: Path) -> None:
    source = "".join(map(inspect.getsource, SCENARIOS[page]))
    assert sorted(sample_names(page)) == sorted(re.findall(r'yield "([a-z-]+)"', source))


@pytest.fixture
def captf(tmp_path: Path) -> Iterator[CommandLine]:
    with CheckedEnvironment() as env:
        yield CommandLine(env, env.server.kubeconfig(tmp_path / "config"))


def test_destroy_that_is_first_to_miss_a_disk_is_retried(captf: CommandLine) -> None:
    fleet = Fleet(captf.harness, PLAIN_VMS)
    actions.delete_by_hand(fleet.env, M1, "disk")
    fleet.delete_machine(M1)
    fleet.run(JOB_SECONDS + 5)
    assert "cannot find module.role.disk.main for the first time" in message(captf)
    fleet.wait_until_destroyed(M1, within=BACKOFF_SECONDS)


def test_destroy_of_a_missing_vm_waits_for_a_witness_after_a_rotation(captf: CommandLine) -> None:
    fleet = Fleet(captf.harness, PLAIN_VMS)
    fleet.rotate_key()
    actions.delete_by_hand(fleet.env, M1, "server")
    fleet.delete_machine(M1)
    fleet.run(JOB_SECONDS + 5)
    assert "after a change of credentials" in message(captf)
    fleet.wait_until_destroyed(M1, within=BACKOFF_SECONDS)


def test_first_apply_waits_for_a_witness_after_a_rotation(captf: CommandLine) -> None:
    fleet = Fleet(captf.harness, PLAIN_VMS)
    fleet.rotate_key()
    new = fleet.add_machine()
    fleet.run(5)
    assert "waiting for other objects to test the new credentials" in message(captf, new)
    fleet.wait_until_ready(new)


def test_only_control_plane_machine_that_has_moved_must_be_moved_back(captf: CommandLine) -> None:
    fleet = Fleet(captf.harness, PLAIN_VMS, 1)
    labels = {CONTROL_PLANE: "", CLUSTER_NAME: "prod"}
    fleet.env.client.patch(MACHINE, M1.name, {"metadata": {"labels": labels}}, TEAM)
    migrate(fleet, M1)
    check(fleet, M1)
    text = why(captf)
    assert "moved the VM back" in text
    assert "do not delete Machine m1" in text
    assert "kubectl delete" not in text


def test_wait_after_a_pause_explains_itself(captf: CommandLine) -> None:
    fleet = Fleet(captf.harness, PLAIN_VMS)
    fleet.env.cloud.offline.update(servers(fleet, M1))
    fleet.run(NODE_SECONDS + REFRESH_SECONDS)
    actions.pause_cluster(fleet.env, M1, True)
    fleet.run(5)
    actions.pause_cluster(fleet.env, M1, False)
    check(fleet, M1)
    assert "A pause has just ended. Waiting up to one minute" in why(captf)


def test_wait_after_a_pause_explains_itself_after_a_failed_destroy(captf: CommandLine) -> None:
    fleet = Fleet(captf.harness, PLAIN_VMS)
    fleet.env.cloud.offline.update(servers(fleet, M1))
    fleet.run(NODE_SECONDS + REFRESH_SECONDS)
    fleet.env.cloud.api_down = True
    fleet.delete_machine(M1)
    fleet.run(JOB_SECONDS + 5)
    assert fleet.env.condition(*M1, "ApplyJobSucceeded")["reason"] == "DestroyFailed"
    actions.pause_cluster(fleet.env, M1, True)
    fleet.run(BACKOFF_SECONDS)
    actions.pause_cluster(fleet.env, M1, False)
    fleet.run(1)
    title = "next Job is waiting for the Node's condition after a pause"
    assert title in fleet.env.condition(*M1, "Deleting")["message"]
    assert title in why(captf)
    assert title in classify(fleet.env.get(*M1)).summary
    assert "abandon" in why(captf), "the failed destroy still allows it"


def test_moved_vm_is_deleted_in_the_order_that_why_prints(captf: CommandLine) -> None:
    fleet = Fleet(captf.harness, PLAIN_VMS)
    migrate(fleet, M1)
    check(fleet, M1)
    assert "kubectl delete machines.cluster.x-k8s.io -n team-a m1" in why(captf)
    assert "/allow-missing" not in why(captf), "the Node must be drained first"
    assert 'until it reports "the last destroy failed". The drain has then ended' in why(captf)
    fleet.delete_machine(M1)
    fleet.run(2 * JOB_SECONDS + 5)
    assert re.match("(?s)the last destroy failed.*moved to another host", message(captf))
    assert re.search(r"including any disks, after you have deleted the VM .*\n.*/allow-missing ", why(captf))
    actions.delete_by_hand(fleet.env, M1, "server")
    actions.confirm_destroy(fleet.env, M1, allow_missing=True)
    fleet.wait_until_destroyed(M1, within=JOB_SECONDS + 5)
    assert "module.role.server.main" in not_found_events(fleet)[-1]
