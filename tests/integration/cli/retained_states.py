"""Retains the state of an object, and runs `captf state destroy` on it."""

from __future__ import annotations

from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import TEAM
from tests.support.vm_states import write_vm_state

from captf_controllers.api.kinds import OWNER_KINDS


class OtherMachine(Case):
    name = "m2"


def retain(case: Case, *, keep_owner: bool = False) -> None:
    """Delete an object that has applied with the policy Retain, and then its Cluster API owner."""
    case.spec(deletionPolicy="Retain")
    case.delete(keep=False)
    case.settle()
    if not keep_owner:
        case.harness.client.delete(OWNER_KINDS[case.kind], case.name, TEAM, propagation_policy="Background")
    case.harness.step()
    assert not case.harness.find(case.kind, case.name)


def retained_vm(case: Case, *, keep_owner: bool = False) -> None:
    case.provision(variables={"size": 3})
    write_vm_state(case)
    retain(case, keep_owner=keep_owner)


def destroy(captf: CommandLine, case: Case, *flags: str) -> None:
    result = captf.run("state", "destroy", case.kind, case.name, "--yes", *flags)
    assert result.code == 0, result.text


def finish_destroy(case: Case) -> None:
    case.settle()
    case.harness.finish_job(case.job("destroy"))
    case.settle()
    case.harness.step()
    assert not case.harness.find(case.kind, case.name)
    assert (case.states(), case.backups()) == ([], [])
    assert not any(map(case.has_secret, case.inputs_secrets))


def assert_rejected(captf: CommandLine, case: Case, expected: str) -> None:
    states = case.states()
    result = captf.on(case, "state destroy --yes")
    assert (result.code, expected in result.text) == (1, True), result.text
    assert (case.harness.find(case.kind, case.name), case.states()) == (None, states)
