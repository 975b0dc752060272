"""``captf state retained`` shows the infrastructure that deleted objects have left running."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.integration.cli.retained_states import OtherMachine
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import TEAM, Harness
from tests.support.kubectl import Shell
from tests.support.vm_states import USER_DATA, VM, VOLUME, write_vm_state

from captf_controllers.api.names import label_value
from captf_controllers.api.storage_keys import RETAINED_AT
from captf_runtime.objects import SECRET, annotations_of, format_time, name_of
from captf_runtime.testing.faults import Match, forbidden


def retain(case: Case, *, lose_state: bool = False) -> str:
    """Delete a provisioned object with the policy Retain, and return its UID."""
    case.provision()
    write_vm_state(case)
    uid = case.uid
    if lose_state:
        case.remove_secrets(case.states())
    case.spec(deletionPolicy="Retain")
    case.delete(keep=False)
    case.reconcile()
    return uid


@pytest.mark.parametrize("lose_state", [False, True])
def test_retained_state_is_listed_with_its_resources(
    captf: CommandLine, case: Case, lose_state: bool
) -> None:
    uid = retain(case, lose_state=lose_state)
    assert captf.run("state", "retained", "-A", "-o", "json").json == [
        {
            "namespace": TEAM,
            "kind": case.kind,
            "name": case.name,
            "uid": uid,
            "orphaned": False,
            "cluster": case.cluster,
            "retainedAt": format_time(case.harness.clock.now()),
            "complete": not lose_state,
            "resources": [
                {"address": VM, "name": case.name, "id": "4711"},
                {"address": VOLUME, "name": f"{case.name}-data", "id": "815"},
            ],
        }
    ]
    assert USER_DATA not in captf.run("state", "retained").text


def test_steps_for_the_adoption_end_the_listing(captf: CommandLine, case: Case) -> None:
    retain(case)
    assert "set spec.adoptRetainedState: true" in captf.run("state", "retained").text
    case.harness.add(case.kind, case.name, cluster=case.cluster, adoptRetainedState=True)
    case.settle()
    assert case.status_and_reason("StateReadable") == "True/StateRead"
    assert captf.run("state", "retained").text == f"No retained state was found in namespace {TEAM}.\n"
    assert not any(RETAINED_AT in annotations_of(one) for one in (*case.states(), *case.backups()))


def test_listing_has_the_age(captf: CommandLine, machine_case: Case) -> None:
    retain(machine_case)
    since = format_time(machine_case.harness.clock.now())
    machine_case.advance(3 * 86400)
    assert f"Retained since: {since} (3d" in captf.run("state", "retained").text


@pytest.mark.parametrize(
    ("command", "expected"),
    [("list", VM), ("show", "Retained:"), ("backups", "ok"), ("pull", USER_DATA)],
)
def test_retained_state_can_be_read(captf: CommandLine, case: Case, command: str, expected: str) -> None:
    retain(case)
    result = captf.on(case, f"state {command}")
    assert (result.code, expected in result.text) == (0, True), result.text


def test_top_counts_each_retained_state_once(captf: CommandLine, harness: Harness) -> None:
    retain(Case(harness, "TerraformMachine"))
    retain(Case(harness, "TerraformMachinePool"))
    assert f"2 retained states: captf state retained -n {TEAM}" in captf.run("top").text
    assert captf.run("top", "-o", "json").json["retainedStates"] == 2
    harness.server.faults.add(Match(resource="secrets"), forbidden())
    assert captf.run("top", "-o", "json").json["retainedStates"] is None


@pytest.mark.long
@pytest.mark.real_apiserver
def test_printed_commands_delete_a_state_that_was_already_terminating(
    captf: CommandLine, machine_case: Case, tmp_path: Path
) -> None:
    (case := machine_case).provision()
    case.spec(deletionPolicy="Retain")
    for secret in case.states():
        case.harness.client.delete(SECRET, name_of(secret), TEAM, propagation_policy="Background")
    case.delete(keep=False)
    case.reconcile()
    assert case.states()
    commands = [line for line in captf.run("state", "retained").text.splitlines() if "kubectl" in line]
    result = Shell(case.harness, tmp_path).run("\n".join(commands))
    assert result.code == 0, result.text
    assert captf.run("state", "retained", "-o", "json").json == []


def test_name_that_does_not_fit_in_a_label_is_listed(captf: CommandLine, harness: Harness) -> None:
    class LongName(Case):
        name = "a-m-" + "b" * 70

        def provision(self, **spec: object) -> None:
            self.add()
            self.settle()
            harness.finish_job(harness.running_job(label_value(self.name)))
            self.settle()

    case = LongName(harness, "TerraformMachine")
    retain(case)
    assert [one["name"] for one in captf.run("state", "retained", "-o", "json").json] == [case.name]


@pytest.mark.parametrize("words", ["why tfm/m1", "state rm tfm/m1 a.b", "why machine/m1"])
def test_command_for_the_deleted_object_names_its_retained_state(
    captf: CommandLine, machine_case: Case, words: str
) -> None:
    retain(machine_case)
    result = captf.run(*words.split())
    assert (result.code, f"captf state retained -n {TEAM}" in result.text) == (1, True), result.text
    assert "retained" not in captf.run(*words.replace("m1", "m2").split()).text
    machine_case.harness.server.faults.add(Match(resource="secrets"), forbidden())
    assert captf.run(*words.split()).text.endswith(f"not found in namespace {TEAM}\n")


def test_number_of_lists_does_not_grow_with_the_states(captf: CommandLine, machine_case: Case) -> None:
    requests = machine_case.harness.server.requests

    def count_states_and_lists() -> tuple[int, int]:
        before = len(requests.select(verb="list"))
        states = captf.run("state", "retained", "-o", "json").json
        return sum(one["complete"] for one in states), len(requests.select(verb="list")) - before

    retain(machine_case)
    _, lists = count_states_and_lists()
    retain(OtherMachine(machine_case.harness, machine_case.kind))
    assert count_states_and_lists() == (2, lists)
