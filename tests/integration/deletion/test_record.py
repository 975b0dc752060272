"""Each deletion is logged with its resources, and whatever leaves a state without a destroy gets a note."""

from __future__ import annotations

import io
import json
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from tests.support import state_secrets
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import OUTPUTS, TEAM
from tests.support.steps import do

from captf_controllers.api import ledger_keys, names
from captf_controllers.api.owner import Owner
from captf_controllers.state.descriptions import Description
from captf_controllers.state.not_found_notes import NoteReason, write_notes
from captf_runtime import log
from captf_runtime.objects import JOB, POD, SECRET, Kind, annotations_of, name_of
from captf_runtime.testing.faults import Match, forbidden

VM = {"name": "m1", "id": "101"}
DISK = {"name": "data", "id": "vol-7"}
KEPT_DISK = DISK | {"skip_destroy": True}
STORES_EDIT = ("init", "state-push", "state-list", "destroy")

Records = Callable[[], list[dict[str, Any]]]


@pytest.fixture
def records() -> Records:
    """Returns the log lines of the finished deletions."""
    written = io.StringIO()
    log.configure("info", "json", written)
    return lambda: [
        line
        for line in map(json.loads, written.getvalue().splitlines())
        if line["msg"] == "deletion finished"
    ]


def store(case: Case, **resources: dict[str, object]) -> None:
    """Replace the state. Each keyword is the type of a resource that is named `a`."""
    serial = case.harness.serial(case.kind, case.name) + 1
    document = json.loads(state_secrets.document(serial=serial, outputs=OUTPUTS[case.kind]))
    document["resources"] = [
        {"mode": "managed", "type": type_, "name": "a", "instances": [{"attributes": attributes}]}
        for type_, attributes in resources.items()
    ]
    payload = state_secrets.payload(json.dumps(document).encode())
    case.harness.write_state(case.kind, case.name, cluster=case.cluster, payload=payload)


def provision(case: Case, **resources: dict[str, object]) -> None:
    case.provision()
    store(case, **resources)
    case.settle()


def notes(captf: CommandLine) -> list[tuple[str, list[str]]]:
    listed = captf.run("state", "notes", "-o", "json").json
    return sorted(
        (note["reason"], [f"{one['address']} {one['id']}" for one in note["resources"]]) for note in listed
    )


def ids(resources: list[dict[str, str]]) -> dict[str, str]:
    return {one["address"]: one["id"] for one in resources}


def test_record_names_the_resources_of_all_attempts_and_no_secret(
    captf: CommandLine, case: Case, records: Records
) -> None:
    provision(case, hv_vm=VM, hv_disk=DISK, random_string={"id": "hunter2"})
    case.delete(keep=False)
    case.settle()
    store(case, hv_disk=DISK)
    (backoff,) = case.fail()
    case.advance(backoff)
    case.settle()
    case.end()
    case.settle()
    (record,) = records()
    assert ids(record["resources"]) == {"hv_vm.a": "101", "hv_disk.a": "vol-7", "random_string.a": ""}
    assert (record["outcome"], record["mayRemain"]) == ("Destroyed", [])
    assert record["requested"] < record["finished"]
    assert case.event_messages("Destroyed") == [
        "Infrastructure destroyed; state and inputs removed. Destroyed: hv_vm.a (ID 101), hv_disk.a (ID vol-7), "
        "random_string.a"
    ]
    assert notes(captf) == []


def test_retained_resources_are_logged_without_a_note(
    captf: CommandLine, machine_case: Case, records: Records
) -> None:
    provision(machine_case, hv_vm=VM)
    do.set_retain_policy(machine_case)
    machine_case.delete()
    machine_case.settle()
    assert [(one["outcome"], ids(one["resources"])) for one in records()] == [
        ("Retained", {"hv_vm.a": "101"})
    ]
    assert notes(captf) == []


def test_resource_with_skip_destroy_is_noted_while_it_may_have_left_the_state(
    captf: CommandLine, machine_case: Case, records: Records
) -> None:
    case, noted = machine_case, [("KeptByArgument", ["hv_disk.a vol-7"])]
    provision(case, hv_vm=VM, hv_disk=KEPT_DISK)
    case.delete()
    case.settle()
    assert notes(captf) == noted
    (backoff,) = case.fail()
    assert notes(captf) == []
    case.advance(backoff)
    case.settle()
    case.end()
    case.settle()
    assert notes(captf) == noted
    assert "hv_disk.a (name data, ID vol-7): skip_destroy = true" in captf.run("state", "notes").text
    assert captf.run("state", "not-found", "-o", "json").json == []
    assert case.event_messages("Destroyed") == [
        "The destroy succeeded, but may have left resources behind; state and inputs removed. These resources may "
        "remain: hv_disk.a (ID vol-7). Details: captf state notes -n team-a. Destroyed: hv_vm.a (ID 101)"
    ]
    (record,) = records()
    assert record["mayRemain"] == [{"address": "hv_disk.a", **DISK, "reason": "KeptByArgument"}]


@pytest.mark.parametrize("outcome", ["failed", "no-result"])
def test_apply_notes_only_the_kept_resources_that_it_has_removed(
    captf: CommandLine, cluster_case: Case, outcome: Any
) -> None:
    provision(cluster_case, hv_disk=KEPT_DISK, hv_volume=KEPT_DISK)
    do.change_variables(cluster_case)
    cluster_case.settle()
    store(cluster_case, hv_volume=KEPT_DISK)
    cluster_case.end(outcome)
    cluster_case.reconcile()
    assert notes(captf) == [("KeptByArgument", ["hv_disk.a vol-7"])]


def test_removed_resource_is_noted_and_does_not_count_as_destroyed(
    captf: CommandLine, machine_case: Case, records: Records
) -> None:
    case = machine_case
    provision(case, hv_vm=VM, hv_disk=DISK)
    case.delete()
    case.settle()
    case.fail()
    captf.run("state", "rm", f"{case.kind}/{case.name}", "hv_disk.a", "--yes", "--no-wait")
    case.settle()
    assert notes(captf) == [("Removed", ["hv_disk.a vol-7"])]
    case.end(steps=STORES_EDIT)
    case.settle()
    (record,) = records()
    assert (ids(record["resources"]), ids(record["mayRemain"])) == (
        {"hv_vm.a": "101"},
        {"hv_disk.a": "vol-7"},
    )


def note_under_earlier_uid(case: Case, reason: NoteReason, **ids_by_type: str) -> None:
    owner = replace(Owner.of(case.object), uid="earlier")
    resources = {f"{type_}.a": Description(id=id_) for type_, id_ in ids_by_type.items()}
    write_notes(case.harness.client, owner, case.cluster, resources, "", case.harness.clock.now(), reason)


def test_note_of_an_earlier_uid_does_not_count_for_a_resource_that_is_destroyed(
    machine_case: Case, records: Records
) -> None:
    provision(case := machine_case, hv_vm=VM, hv_disk=DISK)
    note_under_earlier_uid(case, "NotFound", hv_vm="100", hv_disk="vol-7")
    case.delete()
    case.settle()
    case.end()
    case.settle()
    (record,) = records()
    assert ids(record["resources"]) == {"hv_vm.a": "101", "hv_disk.a": "vol-7"}
    assert ids(record["mayRemain"]) == {"hv_vm.a": "100"}


def test_abandon_is_noted_although_an_earlier_object_with_its_name_was_abandoned(
    captf: CommandLine, machine_case: Case, records: Records
) -> None:
    provision(case := machine_case, hv_vm=VM)
    note_under_earlier_uid(case, "Abandoned", hv_vm="100")
    case.delete()
    case.settle()
    case.fail()
    case.abandon()
    case.settle()
    assert notes(captf) == [("Abandoned", ["hv_vm.a 100"]), ("Abandoned", ["hv_vm.a 101"])]
    (record,) = records()
    assert (ids(record["resources"]), ids(record["mayRemain"])) == ({"hv_vm.a": "101"}, {"hv_vm.a": "100"})


@pytest.mark.parametrize("lost", [[POD], [POD, JOB]], ids=["pod", "pod and Job"])
@pytest.mark.parametrize("op", ["apply", "destroy"])
def test_note_of_a_forgotten_resource_does_not_depend_on_the_result(
    captf: CommandLine, cluster_case: Case, op: str, lost: list[Kind]
) -> None:
    provision(case := cluster_case, hv_vm=VM, hv_disk=DISK)
    (do.change_variables if op == "apply" else Case.delete)(case)
    case.settle()
    job, client = name_of(case.job(op)), case.harness.client
    durable = names.durable_inputs_secret(case.kind, case.name)
    listed = {ledger_keys.FORGOTTEN: json.dumps({"addresses": ["hv_disk.a"]})}
    client.patch(SECRET, durable, {"metadata": {"annotations": listed}}, TEAM)
    case.end(forgotten=["hv_disk.a"])
    for kind in lost:
        client.delete(kind, job if kind == JOB else f"{job}-x7k2p", TEAM, propagation_policy="Background")
    case.settle()
    assert notes(captf) == [("Forgotten", ["hv_disk.a vol-7"])]
    if op == "apply":
        assert ledger_keys.FORGOTTEN not in annotations_of(client.get(SECRET, durable, TEAM))


@pytest.mark.parametrize(
    ("remaining", "unsaved_state", "is_noted"),
    [(DISK, "", False), (DISK | {"id": "vol-8"}, "", True), (DISK, "the API server is down", True)],
    ids=["still tracked", "replaced", "state not saved"],
)
def test_failed_apply_notes_no_resource_that_is_still_in_the_state(
    captf: CommandLine, cluster_case: Case, remaining: dict[str, object], unsaved_state: str, is_noted: bool
) -> None:
    provision(case := cluster_case, hv_vm=VM, hv_disk=DISK)
    do.change_variables(case)
    case.settle()
    listed = {"metadata": {"annotations": {ledger_keys.FORGOTTEN: json.dumps({"addresses": ["hv_disk.a"]})}}}
    case.harness.client.patch(SECRET, names.durable_inputs_secret(case.kind, case.name), listed, TEAM)
    case.settle()
    store(case, hv_vm=VM, hv_disk=remaining)
    case.end("failed", unsaved_state=unsaved_state)
    case.settle()
    assert notes(captf) == ([("Forgotten", ["hv_disk.a vol-7"])] if is_noted else [])


def test_resource_that_a_destroy_forgets_is_noted(captf: CommandLine, machine_case: Case) -> None:
    provision(machine_case, hv_vm=VM, hv_disk=DISK)
    machine_case.delete()
    machine_case.settle()
    machine_case.end(forgotten=["hv_disk.a"])
    machine_case.settle()
    assert notes(captf) == [("Forgotten", ["hv_disk.a vol-7"])]
    assert "may remain: hv_disk.a (ID vol-7)" in machine_case.event_messages("Destroyed")[0]


@pytest.mark.parametrize(
    ("reported", "expected"),
    [
        ({"forgotten": ["hv_disk.a"]}, "hv_disk.a vol-7"),
        ({"forgotten": ["hv_disk.b"]}, "hv_disk.b "),
        ({"message": '{"version":1,"forgotten":"hv_disk.a and 2 more"}'}, "hv_disk.a vol-7"),
    ],
    ids=["described by a backup", "in no backup", "runner of 0.12.0"],
)
def test_resource_that_an_apply_forgets_is_noted(
    captf: CommandLine, cluster_case: Case, reported: dict[str, Any], expected: str
) -> None:
    provision(cluster_case, hv_vm=VM, hv_disk=DISK)
    do.change_variables(cluster_case)
    cluster_case.settle()
    cluster_case.end(**reported)
    cluster_case.settle()
    assert notes(captf) == [("Forgotten", [expected])]


@pytest.mark.parametrize(("keeps_backups", "expected"), [(True, ["hv_vm.a 101"]), (False, [])])
def test_abandon_of_a_lost_state_notes_the_newest_backup(
    captf: CommandLine, machine_case: Case, keeps_backups: bool, expected: list[str]
) -> None:
    case = machine_case
    provision(case, hv_vm=VM)
    case.remove_secrets([*case.states(), *(() if keeps_backups else case.backups())])
    case.delete()
    case.abandon()
    case.settle()
    assert case.released
    assert notes(captf) == [("Abandoned", expected)]


@pytest.mark.parametrize("is_writable", [True, False])
def test_abandon_does_not_wait_for_its_note(
    captf: CommandLine, machine_case: Case, records: Records, is_writable: bool
) -> None:
    case = machine_case
    provision(case, hv_vm=VM)
    case.delete()
    case.settle()
    case.fail()
    if not is_writable:
        case.harness.server.faults.add(Match(verb="create", resource="secrets"), forbidden("exceeded quota"))
    case.abandon()
    case.settle()
    assert case.released
    assert notes(captf) == ([("Abandoned", ["hv_vm.a 101"])] if is_writable else [])
    assert [(one["outcome"], ids(one["resources"])) for one in records()] == [
        ("Abandoned", {"hv_vm.a": "101"})
    ]
