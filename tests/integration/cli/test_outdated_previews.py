"""A command that asks for confirmation acts only on what it has shown.

`test_plan_commands.py` and `test_unlock.py` cover their commands, and `backup/test_restore.py` covers `captf restore`.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable
from types import ModuleType

import pytest
from tests.integration.cli.retained_states import OtherMachine, destroy, retain, retained_vm
from tests.support import situations, state_secrets
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import TEAM
from tests.support.lost_owners import OTHER, delete_namespace
from tests.support.steps import do
from tests.support.vm_states import VM, vm_state, write_vm_state

from captf_controllers.api.annotations import ABANDON_INFRASTRUCTURE, DESTROYS_RETAINED, RESTORE_STATE
from captf_controllers.cli import release_commands, rescue, state_destroy, state_edits, state_restore
from captf_runtime.objects import SECRET, name_of

OUTDATED = "changed after the preview, so nothing was done"
DuringQuestion = Callable[[ModuleType, Callable[[], object]], None]


@pytest.fixture
def during_question(monkeypatch: pytest.MonkeyPatch) -> DuringQuestion:
    """Return a function that makes a module's command run an action between its question and the user's yes."""
    return lambda module, action: monkeypatch.setattr(module, "ask", lambda _yes, _question: action())


# captf state destroy


def test_destroy_stops_if_the_state_was_adopted_and_retained_with_another_vm(
    captf: CommandLine, machine_case: Case, during_question: DuringQuestion
) -> None:
    retained_vm(case := machine_case)

    def replace_vm() -> None:
        case.add(adoptRetainedState=True)
        case.settle()
        write_vm_state(case, "9999")
        retain(case)

    during_question(state_destroy, replace_vm)
    result = captf.on(case, "state destroy")
    assert (result.code, OUTDATED in result.text) == (1, True), result.text
    assert not case.harness.find(case.kind, case.name)


def test_destroy_stops_if_another_state_has_imported_the_vm(
    captf: CommandLine, machine_case: Case, during_question: DuringQuestion
) -> None:
    retained_vm(case := machine_case)
    (other := OtherMachine(case.harness, case.kind)).provision()
    during_question(state_destroy, lambda: write_vm_state(other))
    result = captf.on(case, "state destroy")
    assert (result.code, "the resources are in use" in result.text) == (1, True), result.text
    assert not case.harness.find(case.kind, case.name)


def test_manager_holds_the_destroy_of_a_state_that_changed_after_the_command(
    captf: CommandLine, case: Case
) -> None:
    retained_vm(case)
    destroy(captf, case)
    write_vm_state(case, "9999")
    assert (case.jobs(), case.status_and_reason("StateReadable")) == ([], "False/StateLost")
    assert "has changed since captf state destroy" in case.message("StateReadable")
    removal = f"{DESTROYS_RETAINED}-"
    assert removal in [shlex.split(command)[-1] for command in captf.commands(case)]

    case.patch({"metadata": {"annotations": {DESTROYS_RETAINED: None}}})
    case.settle()
    assert case.job("destroy")


def test_state_that_the_failed_destroy_has_written_is_not_held(
    captf: CommandLine, machine_case: Case
) -> None:
    retained_vm(case := machine_case)
    destroy(captf, case)
    case.settle()
    case.end("failed")
    write_vm_state(case)
    case.advance(600)
    case.settle()
    assert len(case.jobs("destroy")) == 2


# captf abandon and captf retain


@pytest.mark.parametrize("verb", ["abandon", "retain"])
def test_release_stops_if_the_state_has_a_resource_that_was_not_shown(
    captf: CommandLine, machine_case: Case, during_question: DuringQuestion, verb: str
) -> None:
    situations.failed_destroy(case := machine_case)
    during_question(release_commands, lambda: write_vm_state(case))
    result = captf.on(case, verb)
    assert (result.code, OUTDATED in result.text) == (1, True), result.text
    assert ABANDON_INFRASTRUCTURE not in case.annotations
    assert "deletionPolicy" not in case.object["spec"]


def test_retain_stops_a_destroy_that_has_started_meanwhile_and_says_so(
    captf: CommandLine, machine_case: Case, during_question: DuringQuestion
) -> None:
    (case := machine_case).provision()

    def start_destroy() -> None:
        case.delete()
        case.settle()
        case.harness.start_pod(case.job("destroy"))

    during_question(release_commands, start_destroy)
    result = captf.on(case, "retain")
    assert (result.code, "A destroy Job has started since the preview" in result.text) == (0, True)
    assert case.object["spec"]["deletionPolicy"] == "Retain"


def test_retain_stops_if_the_machines_would_now_inherit_it(
    captf: CommandLine, cluster_case: Case, during_question: DuringQuestion
) -> None:
    (case := cluster_case).provision(defaults={"deletionPolicy": "Destroy"})
    during_question(release_commands, lambda: case.spec(defaults=None))
    result = captf.on(case, "retain")
    assert (result.code, OUTDATED in result.text, "inherit" in result.text) == (1, True, False)


# Commands that replace a state


@pytest.mark.parametrize(
    ("module", "words"), [(state_restore, ["restore", "--serial=1"]), (state_edits, ["rm", VM])]
)
def test_state_is_not_replaced_after_it_has_changed(
    captf: CommandLine,
    machine_case: Case,
    during_question: DuringQuestion,
    module: ModuleType,
    words: list[str],
) -> None:
    (case := machine_case).provision()
    write_vm_state(case)
    annotations = case.annotations.keys()
    during_question(module, lambda: write_vm_state(case, "9999"))
    result = captf.run("state", words[0], case.kind, case.name, words[1], "--no-wait")
    assert (result.code, OUTDATED in result.text) == (1, True), result.text
    assert case.annotations.keys() == annotations


def test_restore_is_not_requested_during_an_apply_whose_resources_it_would_drop(
    captf: CommandLine, cluster_case: Case, during_question: DuringQuestion
) -> None:
    (case := cluster_case).provision()

    def start_apply() -> None:
        case.spec(variables={"size": 2})
        case.settle()

    during_question(state_restore, start_apply)
    result = captf.on(case, "state restore --no-wait")
    assert (result.code, "an apply is running" in result.text) == (1, True), result.text
    assert RESTORE_STATE not in case.annotations


# captf rescue


def overwrite_state(case: Case) -> None:
    (secret,) = case.states()
    other = state_secrets.secret("other", state_secrets.payload(vm_state(case, serial=2)))
    case.harness.client.patch(SECRET, name_of(secret), {"data": other["data"]}, TEAM)


@pytest.mark.parametrize("change", [do.set_retain_policy, overwrite_state], ids=["policy", "state"])
def test_rescue_moves_nothing_after_a_change(
    captf: CommandLine, machine_case: Case, during_question: DuringQuestion, change: Callable[[Case], None]
) -> None:
    (case := machine_case).provision()
    delete_namespace(case)
    during_question(rescue, lambda: change(case))
    result = captf.run("rescue", TEAM, "--to", OTHER)
    assert (result.code, OUTDATED in result.text) == (1, True), result.text
    assert (case.released, case.harness.find(case.kind, case.name, OTHER)) == (False, None)
