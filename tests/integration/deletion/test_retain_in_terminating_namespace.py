"""Retain never loses a state with its namespace, and `captf rescue --retain` never destroys."""

from __future__ import annotations

from contextlib import suppress
from itertools import count

import pytest
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import KINDS, TEAM, Crash
from tests.support.lost_owners import OTHER, delete_namespace
from tests.support.owned_objects import protected_secrets
from tests.support.steps import Scenario, delays, do, given, inject, reconcile, run_steps, scenarios

from captf_controllers.cli.rescue import Rescue
from captf_runtime.objects import NAMESPACE


@scenarios(
    Scenario(given.provisioned, do.set_retain_policy),
    Scenario(given.provisioned, inject.corrupt_state, do.set_retain_policy),
    Scenario(given.provisioned, inject.lost_state, do.set_retain_policy),
    Scenario(given.provisioned, do.mark_externally_managed),
)
def test_retain_waits_for_a_rescue(case: Case, captf: CommandLine, scenario: Scenario) -> None:
    harness = case.harness
    run_steps(case, scenario)
    secrets = len(protected_secrets(case))
    delete_namespace(case)
    harness.step()
    assert (case.released, len(protected_secrets(case))) == (False, secrets)
    command = f"captf rescue {TEAM} --to {TEAM}-rescue --retain"
    assert "captf rescue --retain" in case.message("Deleting")
    assert captf.why(case)["findings"][0]["code"] == "AwaitingRescue"
    assert captf.commands(case)[0].endswith(command)
    state = [secret["data"] for secret in case.states()]
    rescued = captf.run("rescue", TEAM, "--to", OTHER, "--retain", "--yes")
    assert rescued.code == 0
    assert f"To see its progress, run captf top -n {OTHER}." in rescued.text
    harness.settle(case.kind, case.name, OTHER)
    harness.step()
    assert not harness.exists(NAMESPACE, TEAM, "")
    assert harness.find(case.kind, case.name, OTHER) is None
    assert [secret["data"] for secret in harness.state_secrets(case.kind, case.name, OTHER)] == state


@scenarios(
    Scenario(given.provisioned),
    Scenario(given.provisioned, inject.corrupt_state),
    Scenario(given.provisioned, do.disallow_namespace),
    Scenario(given.running_destroy, do.fail_job),
)
def test_no_suggested_step_retains_in_a_terminating_namespace(
    case: Case, captf: CommandLine, scenario: Scenario
) -> None:
    run_steps(case, scenario)
    delete_namespace(case)
    messages = " ".join(condition.get("message", "") for condition in case.status["conditions"])
    for text in (messages, " ".join(captf.commands(case))):
        assert "--retain" in text
        assert '"deletionPolicy":"Retain"' not in text


@scenarios(
    Scenario(given.new_object, do.set_retain_policy),
    Scenario(given.provisioned, inject.lost_all_secrets, do.set_retain_policy),
)
def test_retain_does_not_wait_when_there_is_nothing_to_keep(case: Case, scenario: Scenario) -> None:
    run_steps(case, scenario, do.delete_namespace, do.delete, reconcile.retains)
    (note,) = case.event_messages("InfrastructureRetained")
    assert "adopt" not in note


def test_event_reports_that_retained_inputs_are_deleted_with_the_namespace(case: Case) -> None:
    run_steps(case, given.running_apply, do.fail_job_in_init)
    run_steps(case, do.set_retain_policy, do.delete_namespace, do.delete, reconcile.retains)
    (note,) = case.event_messages("InfrastructureRetained")
    assert note.endswith("the namespace is terminating, so these Secrets will be deleted")
    assert "adopt" not in note


def test_an_abandon_needs_the_policy_destroy_as_captf_why_says(case: Case, captf: CommandLine) -> None:
    run_steps(
        case,
        given.provisioned,
        do.set_retain_policy,
        do.abandon,
        do.delete_namespace,
        do.delete,
        reconcile.requeues(delays.POLL),
    )
    assert '"deletionPolicy":"Destroy"' in captf.commands(case)[-1]
    case.spec(deletionPolicy="Destroy")
    run_steps(case, reconcile.abandons)


@pytest.mark.parametrize("earlier_attempt_without_retain", [False, True])
def test_an_interrupted_rescue_with_retain_leaves_no_copy_that_destroys(
    machine_case: Case, earlier_attempt_without_retain: bool
) -> None:
    harness = machine_case.harness
    machine_case.provision()
    delete_namespace(machine_case)

    def interrupt(*, retain: bool, after_writes: int) -> bool:
        def crash(write: int) -> None:
            if write == after_writes:
                raise Crash

        harness.write_watch.watch(crash)
        with suppress(Crash):
            Rescue(harness.manager_client, TEAM, OTHER, retain=retain).run(yes=True)
            return False
        return True

    if earlier_attempt_without_retain:
        interrupt(retain=False, after_writes=1)
    before = harness.checkpoint()
    for writes in count(1):
        harness.rewind(before)
        interrupted = interrupt(retain=True, after_writes=writes)
        copies = [obj for kind in KINDS.values() for obj in harness.client.list(kind, OTHER)]
        assert {copy["spec"].get("deletionPolicy") for copy in copies} == {"Retain"}, writes
        if not interrupted:
            break
