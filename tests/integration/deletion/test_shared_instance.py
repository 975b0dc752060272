"""The destroy of a machine is held while another machine has the same instance."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest
from tests.support import state_secrets
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import TEAM
from tests.support.vm_states import VM, VOLUME, vm_state, write_vm_state

from captf_controllers.api.annotations import DELETE_FOR_MOVE
from captf_controllers.api.kinds import TERRAFORM_MACHINE
from captf_controllers.api.names import state_suffix
from captf_controllers.api.storage_keys import INSTANCE_HASH
from captf_controllers.runner.plan.summary import MISSING_OUTPUT

MAC = "02:00:00:00:00:01"
#: The hash that v0.12.0 stored for the Proxmox VM 4711 with `MAC`.
EARLIER_HASH = "d3bcd5a49022370cea935866758363a3"
TWIN_SUFFIX = state_suffix(TEAM, TERRAFORM_MACHINE.kind, "twin")


@pytest.fixture
def case(machine_case: Case) -> Case:
    """A terminating machine with the provider ID of the machine `twin`."""
    harness = machine_case.harness
    machine_case.provision()
    harness.provisioned(machine_case.kind, "twin")
    harness.restart()
    harness.env = replace(harness.env, same_instance=lambda *_: [machine_case.name, "twin"])
    machine_case.delete()
    return machine_case


@pytest.mark.parametrize("health", ["Healthy", "InstanceStopped", "InstanceDegraded", "InstanceTerminated"])
def test_destroy_is_held_whatever_the_health_of_the_other_machine(case: Case, health: str) -> None:
    condition = case.harness.condition(case.kind, "twin", "InfrastructureHealthy")
    status = {"conditions": [condition | {"status": str(health == "Healthy"), "reason": health}]}
    case.harness.client.patch(TERRAFORM_MACHINE, "twin", {"status": status}, TEAM, subresource="status")
    case.settle()
    assert case.jobs("destroy") == []


@pytest.mark.parametrize("step", ["retain", "abandon", "confirm", "delete both"])
def test_each_step_ends_the_hold(case: Case, captf: CommandLine, step: str) -> None:
    case.settle()
    assert "also belongs to TerraformMachine twin" in case.message("Deleting")
    finding = captf.why(case)["findings"][0]
    assert (finding["code"], finding["title"]) == (
        "SharedInstance",
        "the deletion is held: another machine has the same instance",
    )
    match step:
        case "retain":
            case.spec(deletionPolicy="Retain")
        case "abandon":
            case.annotate(abandon_infrastructure=case.uid)
        case "confirm":
            case.annotate(destroy_infrastructure=case.uid)
        case "delete both":
            case.harness.client.delete(TERRAFORM_MACHINE, "twin", TEAM, propagation_policy="Background")
    case.settle()
    assert case.released if step in ("retain", "abandon") else case.job("destroy")


def test_why_names_the_other_machine_before_a_confirmation_of_another_hold(
    case: Case, captf: CommandLine
) -> None:
    case.patch({"metadata": {"annotations": {DELETE_FOR_MOVE: ""}}})
    case.settle()
    diagnosis = captf.why(case)
    assert diagnosis["findings"][0]["code"] == "LeftBehind"
    (note,) = [one for one in diagnosis["notes"] if "also belongs to TerraformMachine twin" in one]
    assert note.startswith("captf.io/destroy-infrastructure would destroy an instance that is in use")


@pytest.mark.parametrize(("vm_id", "held"), [("4711", True), ("4712", False)])
def test_states_show_the_shared_vm_of_machines_with_different_provider_ids(
    machine_case: Case, vm_id: str, held: bool
) -> None:
    case, harness = machine_case, machine_case.harness
    case.provision()
    write_vm_state(case)
    harness.provisioned(case.kind, "twin")
    payload = state_secrets.payload(vm_state(case, harness.serial(case.kind, "twin") + 1, vm_id))
    harness.write_state(case.kind, "twin", cluster=case.cluster, payload=payload)
    harness.settle(case.kind, "twin")
    for provider_id in (None, "captf://twin"):
        harness.patch(case.kind, "twin", {"spec": {"providerID": provider_id}})
    harness.restart()
    harness.env = replace(harness.env, same_instance=lambda *_: [case.name, "twin"])
    case.delete()
    case.settle()
    assert (case.jobs("destroy") == []) == held


def write_state(case: Case, name: str, vm: dict[str, str], missing: str = "") -> None:
    """Store a state whose VM has the `type`, `id` and `mac` in `vm`, and which lists the address `missing`."""
    state = json.loads(vm_state(case, case.harness.serial(case.kind, name) + 1, vm.get("id", "4711")))
    resource = state["resources"][0]
    resource["type"] = vm.get("type", "proxmox_virtual_environment_vm")
    if "mac" in vm:
        resource["instances"][0]["attributes"]["network_device"] = [{"mac_address": vm["mac"]}]
    if missing:
        address = missing.replace("hcloud_server", resource["type"])
        state["outputs"][MISSING_OUTPUT] = {"value": {"addresses": [address], "remaining": 1}}
    payload = state_secrets.payload(json.dumps(state).encode())
    case.harness.write_state(case.kind, name, cluster=case.cluster, payload=payload)


@pytest.mark.parametrize(
    ("missing", "own", "other", "held"),
    [
        pytest.param(VOLUME, {}, {"id": "4712"}, True, id="only a volume is missing"),
        pytest.param(VM, {}, {}, True, id="same ID without serials"),
        pytest.param(VM, {"mac": MAC}, {"mac": MAC}, True, id="same ID and serials"),
        pytest.param(VM, {"type": "acme_box"}, {"type": "acme_box"}, True, id="no known VM type"),
        pytest.param(VM, {}, {"id": "4712"}, False, id="the provider ID is reused"),
        pytest.param(VM, {"mac": MAC}, {"mac": "02:00:00:00:00:02"}, False, id="the VM ID is reused"),
    ],
)
def test_missing_vm_ends_the_hold_only_if_the_states_have_different_vms(
    case: Case, missing: str, own: dict[str, str], other: dict[str, str], held: bool
) -> None:
    write_state(case, "twin", other)
    case.harness.settle(case.kind, "twin")
    write_state(case, case.name, own, missing)
    case.settle()
    assert (case.jobs("destroy") == []) == held


@pytest.mark.parametrize("missing", ["", VM])
def test_destroy_is_held_while_the_other_machine_has_no_status_after_a_restore(
    case: Case, missing: str
) -> None:
    harness = case.harness
    write_state(case, "twin", {})
    harness.settle(case.kind, "twin")
    for provider_id in (None, "captf://twin"):
        harness.patch(case.kind, "twin", {"spec": {"providerID": provider_id}})
    harness.client.patch(TERRAFORM_MACHINE, "twin", {"status": None}, TEAM, subresource="status")
    write_state(case, case.name, {}, missing)
    case.settle()
    assert case.jobs("destroy") == []


@pytest.mark.parametrize(
    ("status", "annotation"),
    [
        pytest.param(EARLIER_HASH, None, id="status"),
        pytest.param(None, f"{TWIN_SUFFIX}/{EARLIER_HASH}", id="annotation"),
    ],
)
def test_destroy_is_held_by_the_hash_that_an_earlier_manager_has_stored(
    case: Case, status: str | None, annotation: str | None
) -> None:
    harness = case.harness
    for provider_id in (None, "captf://twin"):
        harness.patch(case.kind, "twin", {"spec": {"providerID": provider_id}})
    harness.patch(case.kind, "twin", {"metadata": {"annotations": {INSTANCE_HASH: annotation}}})
    patch = {"status": {"instanceHash": status}}
    harness.client.patch(TERRAFORM_MACHINE, "twin", patch, TEAM, subresource="status")
    write_state(case, case.name, {"mac": MAC})
    case.settle()
    assert case.jobs("destroy") == []
    assert "also belongs to TerraformMachine twin" in case.message("Deleting")


def test_copied_manifest_does_not_hold_the_destroy_of_its_original(machine_case: Case) -> None:
    case, harness = machine_case, machine_case.harness
    case.provision()
    write_state(case, case.name, {})
    case.settle()
    copied = harness.get(case.kind, case.name)["metadata"]["annotations"]
    assert INSTANCE_HASH in copied
    harness.add(case.kind, "copy")
    harness.patch(case.kind, "copy", {"metadata": {"annotations": copied}})
    harness.settle(case.kind, "copy")
    harness.restart()
    harness.env = replace(harness.env, same_instance=lambda *_: [case.name, "copy"])
    case.delete()
    case.settle()
    assert len(case.jobs("destroy")) == 1
