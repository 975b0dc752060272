"""A VM with another name may be the machine's own or someone else's. While nothing shows which, no Job guesses."""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable
from pathlib import Path

import pytest
from tests.chaos import actions, backup_file
from tests.chaos.checked_environment import CheckedEnvironment
from tests.chaos.cloud import ObjectRef
from tests.chaos.fleet import CONFIRM_SECONDS, JOB_SECONDS, NODE_SECONDS, PLAIN_VMS, Fleet
from tests.chaos.fleet_events import BACKOFF_SECONDS, check
from tests.chaos.fleet_faults import move_while_off, power_off, power_on
from tests.chaos.hidden_vms import lose_contact
from tests.chaos.host_events import (
    REFRESH_SECONDS,
    joined_machine,
    rename,
    restore_under_another_name,
    servers,
)
from tests.chaos.questions import REUSED_ID, answer_questions
from tests.support.command_line import CommandLine

from captf_controllers.runner.protocol.verification import StopCause

M1 = ObjectRef("TerraformMachine", "m1")
#: Enough time for two checks and a replacement.
REPLACEMENT_SECONDS = NODE_SECONDS + REFRESH_SECONDS + CONFIRM_SECONDS + 60


@pytest.fixture
def fleet(module_env: CheckedEnvironment) -> Fleet:
    return Fleet(module_env, PLAIN_VMS, size=1)


@pytest.fixture
def captf(fleet: Fleet, tmp_path: Path) -> CommandLine:
    return CommandLine(fleet.env, fleet.env.server.kubeconfig(tmp_path / "config"))


def shut_down_before_a_check_succeeds(fleet: Fleet) -> None:
    cloud = fleet.env.cloud
    assert fleet.env.node_status(M1) == "True"
    cloud.api_down = True
    fleet.run(JOB_SECONDS + 5)
    cloud.stopped.update(servers(fleet, M1))
    actions.update_node(fleet.env, M1)
    fleet.run(JOB_SECONDS + 5)
    cloud.api_down = False


def node_was_back(fleet: Fleet) -> None:
    restore_under_another_name(fleet, M1)
    shut_down_before_a_check_succeeds(fleet)


def rename_and_restore(fleet: Fleet) -> None:
    file = backup_file.take(fleet.env)
    assert file is not None
    rename(fleet, M1)
    backup_file.restore(fleet.env, file)


def restored(fleet: Fleet) -> None:
    fleet.env.cloud.stopped.update(servers(fleet, M1))
    rename_and_restore(fleet)


def restored_and_later_stopped(fleet: Fleet) -> None:
    rename_and_restore(fleet)
    fleet.run(300)
    shut_down_before_a_check_succeeds(fleet)


Situation = Callable[[Fleet], None]
situations = pytest.mark.parametrize("situation", [node_was_back, restored, restored_and_later_stopped])


def wait_until_a_check_stops(fleet: Fleet) -> None:
    check(fleet, M1)
    fleet.wait_for("a check stops", lambda: fleet.last_stop(M1) == StopCause.RENAMED, BACKOFF_SECONDS)


@situations
@pytest.mark.parametrize("is_started", [False, True])
def test_stopped_vm_with_another_name_is_kept_until_it_has_its_name_again(
    fleet: Fleet, situation: Situation, is_started: bool
) -> None:
    env = fleet.env
    situation(fleet)
    resources = env.state_of(M1).document["resources"]
    env.restart_manager()
    fleet.run(REPLACEMENT_SECONDS)
    if is_started:
        power_on(fleet, M1)
    wait_until_a_check_stops(fleet)
    assert (fleet.replaced, env.state_of(M1).document["resources"]) == ({}, resources)

    env.cloud.new_names.clear()
    fleet.wait_for("a check finds the VM", lambda: not fleet.last_stop(M1), BACKOFF_SECONDS)
    fleet.delete_machine(M1)
    fleet.wait_until_destroyed(M1, within=JOB_SECONDS + 5)


@pytest.mark.parametrize("check_succeeds", [True, False])
def test_missed_and_renamed_vm_is_destroyed_only_if_a_check_has_stored_its_return(
    fleet: Fleet, check_succeeds: bool
) -> None:
    """After a check that fails before it stores the state, the VM still counts as missed. A note then names it."""
    env = fleet.env
    fleet.stop_remediation(M1)
    lose_contact(fleet, M1, JOB_SECONDS + 5)
    fleet.run(JOB_SECONDS + 10)
    actions.request_run(env, M1, "refresh", "1")
    fleet.wait_for("another check starts", lambda: env.unfinished_jobs(M1), REFRESH_SECONDS)
    (job,) = env.unfinished_jobs(M1)
    env.runner.start(job)
    assert not env.run_of(job).observation.not_found
    env.runner.finish(job, "succeeded" if check_succeeds else "failed")

    (server,) = servers(fleet, M1)
    rename(fleet, M1)
    fleet.delete_machine(M1)
    if check_succeeds:  # Without serials, nothing shows whose VM this is.
        fleet.run(BACKOFF_SECONDS)
        assert env.last_stop(M1) == StopCause.RENAMED
        env.cloud.new_names.clear()
    fleet.wait_until_destroyed(M1)
    assert env.cloud.left_running == (set() if check_succeeds else {server})


@situations
@pytest.mark.parametrize("decision", ["allow-missing", "state rm"])
def test_commands_of_why_spare_the_vm_that_got_the_id(
    fleet: Fleet, captf: CommandLine, situation: Situation, decision: str
) -> None:
    cloud = fleet.env.cloud
    situation(fleet)
    cloud.reused_ids.update(servers(fleet, M1))  # An invariant protects this VM.
    actions.delete_by_hand(fleet.env, M1, "server")
    wait_until_a_check_stops(fleet)
    if decision == "allow-missing":
        fleet.delete_machine(M1)
        fleet.run(JOB_SECONDS + 5)
    assert cloud.tracked(M1, "disk")

    text = captf.run("why", *M1).text
    assert '"m1" is now "another-customer"' in text
    (command,) = re.findall(r"^ *captf (state rm .*)$", text, re.MULTILINE)
    if decision == "allow-missing":
        assert "/allow-missing " in text
        actions.confirm_destroy(fleet.env, M1, allow_missing=True)
    else:
        cloud.requested_restores.add(M1)
        assert "left running untracked" in captf.run(*shlex.split(command), "--yes", "--no-wait").text
        fleet.run(JOB_SECONDS + 5)
        fleet.delete_machine(M1)
    fleet.wait_until_destroyed(M1, within=3 * JOB_SECONDS)


@pytest.mark.parametrize("situation", [node_was_back, restored])
def test_destroy_without_a_refresh_stops_for_another_name(fleet: Fleet, situation: Situation) -> None:
    cloud = fleet.env.cloud
    situation(fleet)
    cloud.failing_lookups.add(M1)
    fleet.delete_machine(M1)
    fleet.run(3 * JOB_SECONDS + 60)
    assert fleet.env.last_stop(M1) == StopCause.RENAMED
    assert cloud.tracked(M1, "disk")


@pytest.mark.parametrize("earlier", [None, *situations.args[1]])
def test_reused_id_needs_a_person_only_if_the_node_was_alive_after_the_miss(
    fleet: Fleet, earlier: Situation | None
) -> None:
    cloud = fleet.env.cloud
    if earlier:
        earlier(fleet)
        wait_until_a_check_stops(fleet)
    deleted = servers(fleet, M1)
    actions.delete_by_hand(fleet.env, M1, "server")
    fleet.wait_for("a check misses the VM", lambda: cloud.lookups.is_confirmed(*deleted), BACKOFF_SECONDS)
    check(fleet, M1)
    cloud.reused_ids.update(deleted)
    cloud.health_checks[M1] = "default"
    fleet.user = answer_questions
    fleet.wait_until_destroyed(M1, within=REPLACEMENT_SECONDS)
    assert cloud.waits_for_person == ({REUSED_ID} if earlier in (node_was_back, restored) else set())
    assert M1 in fleet.replaced


def test_reused_id_of_a_member_whose_node_had_returned_is_spared(
    module_env: CheckedEnvironment,
) -> None:
    fleet = Fleet(module_env, PLAIN_VMS, size=0, members=2)
    cloud = module_env.cloud
    ref, other = fleet.members
    deleted = servers(fleet, ref)
    power_off(fleet, other)
    move_while_off(fleet, ref)
    cloud.remove(deleted)
    actions.update_node(module_env, ref)
    fleet.run(JOB_SECONDS + 5)

    def is_check_running() -> bool:
        return any(module_env.run_of(job).op == "refresh" for job in module_env.unfinished_jobs())

    fleet.wait_for("a check starts", is_check_running, BACKOFF_SECONDS)
    power_on(fleet, other)
    actions.update_node(module_env, other)
    fleet.run(JOB_SECONDS + 5)
    cloud.reused_ids.update(deleted)
    fleet.user = answer_questions
    fleet.wait_until_pool_is_complete(within=2 * BACKOFF_SECONDS)
    assert cloud.waits_for_person == {REUSED_ID}


@pytest.mark.parametrize("parts", [(), ("record",)], ids=["only a VM", "a resource of another provider"])
def test_miss_in_another_account_does_not_make_a_renamed_vm_someone_elses(
    fleet: Fleet, parts: tuple[str, ...]
) -> None:
    env = fleet.env
    ref = joined_machine(fleet, fleet.shape.machine._replace(parts=parts))
    own = servers(fleet, ref)
    actions.replace_key(env, ref, actions.OTHER_ACCOUNT)
    power_off(fleet, ref)
    check(fleet, ref)
    assert env.last_stop(ref) == StopCause.CREDENTIALS
    rename(fleet, ref)
    actions.replace_key(env, ref, actions.HOME_ACCOUNT)
    fleet.delete_machine(ref)
    fleet.run(2 * BACKOFF_SECONDS)
    assert servers(fleet, ref) == own
    assert env.last_stop(ref) == StopCause.RENAMED
    env.cloud.new_names.clear()
    fleet.wait_until_destroyed(ref, within=2 * BACKOFF_SECONDS)
