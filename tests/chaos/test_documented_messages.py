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
from tests.chaos.fleet import JOB_SECONDS, NODE_SECONDS, PLAIN_VMS, Fleet
from tests.chaos.fleet_events import BACKOFF_SECONDS, check, health, use_wrong_key
from tests.chaos.host_events import OUTLIVE_SECONDS, REFRESH_SECONDS, migrate, rename, servers, stop
from tests.support.command_line import CommandLine
from tests.support.environment import TEAM
from tests.support.health_checks import add_health_check
from tests.support.paths import REPOSITORY
from tests.support.samples import Samples, assert_sample, sample_names

from captf_controllers.advice.classification import classify, machine_name, with_machine
from captf_controllers.api.kinds import MACHINE, TERRAFORM_MACHINE
from captf_controllers.api.labels import CLUSTER_NAME, CONTROL_PLANE
from captf_controllers.missing.release import AFTER_PAUSE
from captf_runtime.objects import format_time, uid_of

MISSING_RESOURCES = REPOSITORY / "docs" / "missing-resources.md"
M1 = ObjectRef("TerraformMachine", "m1")

Scenario = Callable[[CommandLine, Fleet], Samples]


def why(captf: CommandLine, ref: ObjectRef = M1) -> str:
    return captf.run("why", *ref).text


def message(captf: CommandLine, ref: ObjectRef = M1) -> str:
    """Return the title and the message of the first finding of `captf why`."""
    return "\n".join(why(captf, ref).split("\n\n")[1].splitlines()[:2])


def state(fleet: Fleet) -> str:
    """Return the state of the machine in `captf top` and the alerts."""
    obj, machine = fleet.env.get(*M1), fleet.env.client.get(MACHINE, M1.name, TEAM)
    own = classify(obj)
    return (with_machine(own, machine, fleet.env.clock.now()) if machine_name(obj) else own).state


def not_found_events(fleet: Fleet) -> list[str]:
    return [event["note"] for event in fleet.env.events.of("ResourcesNotFound", M1.name)]


def deleted_vm(captf: CommandLine, fleet: Fleet) -> Samples:
    actions.delete_by_hand(fleet.env, M1, "server")
    fleet.stop_remediation(M1)
    fleet.run(NODE_SECONDS + REFRESH_SECONDS)
    assert health(fleet, M1) == "False/InstanceDegraded"
    assert state(fleet) == "attention", "nothing replaces the machine"
    silent = {"type": "Ready", "status": "Unknown", "timeoutSeconds": 300}
    add_health_check(fleet.env, {"checks": {"unhealthyNodeConditions": [silent]}})
    actions.set_machine_condition(fleet.env, M1, "HealthCheckSucceeded", "True", "HealthCheckSucceeded")
    fleet.run(1)
    yield "deleted", message(captf)
    assert state(fleet) == "waiting"
    assert "captf refresh" not in why(captf)
    fleet.delete_machine(M1)
    fleet.wait_until_destroyed(M1, within=BACKOFF_SECONDS)
    yield "notes", captf.run("state", "not-found").text


def vm_is_moved_back(captf: CommandLine, fleet: Fleet) -> Samples:
    fleet.env.cloud.migrated.update(servers(fleet, M1))
    check(fleet, M1)
    assert "If the Node is still Ready at" in message(captf)
    assert state(fleet) == "waiting"
    assert "module.role.server.main" in captf.run("delete", "machine", M1.name, "--dry-run").text
    fleet.run(OUTLIVE_SECONDS)
    check(fleet, M1)
    yield "moved", message(captf)
    assert state(fleet) == "attention"
    assert "MISSING SINCE" in captf.run("state", "list", *M1, "-o", "wide").text
    fleet.env.cloud.migrated.clear()
    check(fleet, M1)
    assert "no problems found" in why(captf)


def wrong_account(captf: CommandLine, fleet: Fleet) -> Samples:
    use_wrong_key(fleet)
    fleet.delete_machine(M1)
    fleet.run(JOB_SECONDS + 5)
    assert state(fleet) == "waiting"
    assert "allow-missing" not in why(captf)
    fleet.run(BACKOFF_SECONDS)
    yield "changed", message(captf)
    assert state(fleet) == "attention"
    assert re.search("(?s)allow-missing.*captf retain.*captf abandon", why(captf))
    fleet.rotate_key()
    fleet.wait_until_destroyed(M1, within=60 + JOB_SECONDS + 5)


SCENARIOS: dict[Path, tuple[Scenario, ...]] = {
    MISSING_RESOURCES: (deleted_vm, vm_is_moved_back, wrong_account),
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
    assert re.search(r"disk\.main counts as deleted from .* You need to do nothing\.", message(captf))
    assert "kubectl" not in why(captf), "a wait offers no override"
    assert "Recovery options" not in fleet.env.condition(*M1, "ApplyJobSucceeded")["message"]
    assert state(fleet) == "waiting"
    fleet.wait_until_destroyed(M1, within=BACKOFF_SECONDS)


def test_destroy_of_a_missing_vm_waits_for_a_test_after_a_rotation(captf: CommandLine) -> None:
    fleet = Fleet(captf.harness, PLAIN_VMS)
    fleet.rotate_key()
    actions.delete_by_hand(fleet.env, M1, "server")
    fleet.delete_machine(M1)
    fleet.run(JOB_SECONDS + 5)
    assert "with credentials that no Job has tested" in message(captf)
    fleet.wait_until_destroyed(M1, within=BACKOFF_SECONDS)


def test_first_apply_waits_for_a_test_after_a_rotation(captf: CommandLine) -> None:
    fleet = Fleet(captf.harness, PLAIN_VMS)
    fleet.rotate_key()
    new = fleet.add_machine()
    fleet.run(5)
    assert "waiting for other objects to test the new credentials" in message(captf, new)
    fleet.wait_until_ready(new)


def test_plan_of_a_first_apply_explains_what_its_approval_tests(captf: CommandLine) -> None:
    fleet = Fleet(captf.harness, PLAIN_VMS)
    use_wrong_key(fleet)
    new = fleet.add_machine()
    fleet.run(300)
    assert "the apply offers its plan from" in message(captf, new)
    assert classify(fleet.env.get(*new)).state == "waiting"
    fleet.run(300 + JOB_SECONDS + 5)
    assert classify(fleet.env.get(*new)).state == "attention"
    assert "count as tested for the whole cluster" in captf.run("plan", "show", *new).text


def test_destroy_of_a_retained_state_announces_its_question(captf: CommandLine) -> None:
    fleet = Fleet(captf.harness, PLAIN_VMS)
    migrate(fleet, M1)
    fleet.env.client.patch(TERRAFORM_MACHINE, M1.name, {"spec": {"deletionPolicy": "Retain"}}, TEAM)
    fleet.delete_machine(M1)
    fleet.wait_for("the machine is retained", lambda: fleet.env.object_of(M1) is None, BACKOFF_SECONDS)
    preview = captf.run("state", "destroy", *M1, "--yes", "--skip-nodes").text
    assert "Unless the destroy finds it, it asks you" in preview
    fleet.env.cloud.requested_deletions.add(uid_of(fleet.env.get(*M1)))
    fleet.run(JOB_SECONDS + 5)
    assert "No Machine reports on the Node of module.role.server.main" in message(captf)
    assert "/allow-missing" in why(captf)


def test_first_apply_with_wrong_credentials_suggests_their_correction_before_an_approval(
    captf: CommandLine,
) -> None:
    fleet = Fleet(captf.harness, PLAIN_VMS, 1)
    use_wrong_key(fleet)
    new = fleet.add_machine()
    fleet.run(BACKOFF_SECONDS)
    assert message(captf, new).startswith("the apply would create resources with untested credentials")
    assert re.search(r"(?s)1\. [^\n]*correct the credentials.*3\. Approve the plan", why(captf, new))
    fleet.rotate_key()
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


def test_missing_disk_of_a_ready_node_is_no_problem(captf: CommandLine) -> None:
    fleet = Fleet(captf.harness, PLAIN_VMS)
    actions.delete_by_hand(fleet.env, M1, "disk")
    check(fleet, M1)
    assert "no problems found" in why(captf)
    assert "did not find module.role.disk.main" in not_found_events(fleet)[-1]
    stop(fleet, M1)
    assert health(fleet, M1) == "False/InstanceDegraded"
    assert "module.role.disk.main was not found, and its Node has been down" in message(captf)
    fleet.env.cloud.stopped.clear()
    fleet.wait_until_ready(M1, within=NODE_SECONDS + REFRESH_SECONDS)


def test_renamed_vm_needs_a_person_until_it_has_its_name_again(captf: CommandLine) -> None:
    fleet = Fleet(captf.harness, PLAIN_VMS)
    rename(fleet, M1)
    check(fleet, M1)
    fleet.run(OUTLIVE_SECONDS)
    assert message(captf).startswith("a resource has another name")
    assert "has its stored name again" in why(captf)
    assert state(fleet) == "attention"


def test_question_needs_a_person_while_the_destroy_is_retried(captf: CommandLine) -> None:
    fleet = Fleet(captf.harness, PLAIN_VMS)
    migrate(fleet, M1)
    fleet.delete_machine(M1)
    fleet.run(JOB_SECONDS + 5)
    fleet.wait_for("the destroy is retried", fleet.env.unfinished_jobs, BACKOFF_SECONDS)
    assert state(fleet) == "attention"


def test_wait_after_a_pause_names_its_end(captf: CommandLine) -> None:
    fleet = Fleet(captf.harness, PLAIN_VMS)
    fleet.stop_remediation(M1)
    fleet.env.cloud.offline.update(servers(fleet, M1))
    fleet.run(NODE_SECONDS + REFRESH_SECONDS)
    actions.pause_cluster(fleet.env, M1, True)
    fleet.run(BACKOFF_SECONDS)
    actions.pause_cluster(fleet.env, M1, False)
    end = format_time(fleet.env.clock.now() + AFTER_PAUSE)
    fleet.delete_machine(M1)
    fleet.run(JOB_SECONDS + 5)
    assert f"counts as deleted from {end}" in message(captf)


def test_moved_vm_is_deleted_in_the_order_that_why_prints(captf: CommandLine) -> None:
    fleet = Fleet(captf.harness, PLAIN_VMS)
    migrate(fleet, M1)
    check(fleet, M1)
    assert "kubectl delete machines.cluster.x-k8s.io -n team-a m1" in why(captf)
    assert "/allow-missing" not in why(captf), "the Node must be drained first"
    assert "until it offers allow-missing. The drain has then ended" in why(captf)
    fleet.delete_machine(M1)
    fleet.run(2 * JOB_SECONDS + 5)
    assert re.match("(?s)a missing VM may run on another host.*ten minutes", message(captf))
    assert re.search(r"including any disks, after you have deleted the VM .*\n.*/allow-missing ", why(captf))
    actions.delete_by_hand(fleet.env, M1, "server")
    actions.confirm_destroy(fleet.env, M1, allow_missing=True)
    fleet.wait_until_destroyed(M1, within=JOB_SECONDS + 5)
    assert "module.role.server.main" in not_found_events(fleet)[-1]


def test_captf_delete_follows_the_wait_for_a_missing_vm_and_reports_it(captf: CommandLine) -> None:
    fleet = Fleet(captf.harness, PLAIN_VMS)
    actions.delete_by_hand(fleet.env, M1, "server")
    fleet.delete_machine(M1)
    result = captf.run("delete", "machine", M1.name, between=lambda _: fleet.run(10))
    assert result.code == 0, result.text
    assert "tfm/m1 waiting: " in result.text
    assert "m1: its Jobs did not find these\n    module.role.server.main" in result.text
