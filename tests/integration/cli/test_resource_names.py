"""Each preview names the resources as the provider does, and each suggested command shows what its advice needs."""

from __future__ import annotations

import json
import subprocess

import pytest
from tests.support import state_secrets
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import TEAM
from tests.support.lost_owners import OTHER, delete_namespace
from tests.support.situations import DELETIONS, LIVE, Situation
from tests.support.vm_states import USER_DATA, VM, VOLUME, vm_state, write_vm_state

from captf_controllers.state.parsing import MAX_STATE_BYTES
from captf_runtime.testing.programs import require

SHOWN = f"{VM} (name m1, ID 4711)"


@pytest.fixture
def case(machine_case: Case) -> Case:
    machine_case.provision()
    write_vm_state(machine_case)
    return machine_case


def test_wide_list_has_names_and_ids_and_the_other_formats_do_not(captf: CommandLine, case: Case) -> None:
    rows = [line.split() for line in captf.on(case, "state list -o wide").text.splitlines()]
    assert rows == [["ADDRESS", "NAME", "ID"], [VM, "m1", "4711"], [VOLUME, "m1-data", "815"]]
    assert (
        captf.on(case, "state list").text.split() == captf.on(case, "state list -o json").json == [VM, VOLUME]
    )


@pytest.mark.parametrize("words", ["abandon tfm/m1", "retain tfm/m1", f"state rm tfm/m1 {VM}"])
def test_preview_has_the_name_and_id(captf: CommandLine, case: Case, words: str) -> None:
    if words.startswith("abandon"):
        case.delete()
    preview = captf.run(*words.split()).text
    assert SHOWN in preview
    assert USER_DATA not in preview


def test_preview_of_a_taint_has_the_name_and_id(captf: CommandLine, cluster_case: Case) -> None:
    cluster_case.provision()
    write_vm_state(cluster_case)
    assert (
        f"{VM} (name {cluster_case.name}, ID 4711)"
        in captf.run("state", "taint", f"tfc/{cluster_case.name}", VM).text
    )


def test_preview_of_a_rescue_has_the_name_and_id(captf: CommandLine, case: Case) -> None:
    delete_namespace(case)
    assert SHOWN in captf.run("rescue", TEAM, "--to", OTHER).text


def test_abandon_lists_the_newest_backup_of_a_lost_state(captf: CommandLine, case: Case) -> None:
    case.remove_secrets(case.states())
    case.delete()
    preview = captf.on(case, "abandon").text
    assert SHOWN in preview
    assert "2 resource instances known" in preview


def test_restore_shows_that_a_replaced_vm_would_be_lost(captf: CommandLine, case: Case) -> None:
    write_vm_state(case, vm_id="4712")
    assert (
        f"  removed from the state: 1\n    {VM} (name m1, ID 4712)\n  added to the state: 1\n    {SHOWN}\n"
        in captf.on(case, "state restore --serial 2").text
    )


@pytest.mark.parametrize("situation", [*DELETIONS.values(), *LIVE.values()])
def test_suggested_listing_works(captf: CommandLine, cluster_case: Case, situation: Situation) -> None:
    situation(cluster_case)
    for command in captf.commands(cluster_case):
        if command.startswith(("captf state list", "captf state retained")):
            result = captf.run(*command.split()[1:])
            assert (result.code, "x.r0" in result.text) == (0, True), result.text


def test_advice_for_a_state_that_is_too_large_finds_the_largest_resource(
    captf: CommandLine, case: Case
) -> None:
    require("jq")
    document = json.loads(vm_state(case, serial=3))
    document["resources"][1]["instances"][0]["attributes"]["content"] = "a" * MAX_STATE_BYTES
    case.harness.write_state(
        case.kind, case.name, payload=state_secrets.payload(json.dumps(document).encode())
    )
    case.settle()
    pull, _, jq = captf.commands(case)[0].partition(" | ")
    state = captf.run(*pull.split()[1:]).text
    sizes = subprocess.run(["sh", "-c", jq], input=state, capture_output=True, text=True, check=True).stdout
    assert [line.split()[1] for line in sizes.splitlines()] == [VOLUME, VM]
