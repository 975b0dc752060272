"""A UUID or a MAC address can keep a renamed VM or stop a Job, but never makes a VM count as missing."""

from __future__ import annotations

from typing import Any

import pytest
from tests.unit.runner.verification_inputs import VERIFIED, pod, state

from captf_controllers.runner.plan.missing import ALL_RESOURCES, resource_id
from captf_controllers.runner.plan.not_found_verification import Step, Stop
from captf_controllers.runner.plan.provider_table import serials_of
from captf_controllers.runner.plan.refresh_result import RefreshResult
from captf_controllers.runner.plan.verification_result import verification_result

UUID = "6f1c2a9e-0b7d-4c3e-9a51-00c0ffee0001"
MAC = "bc:24:11:00:00:01"
OTHER_MAC = "bc:24:11:00:00:02"
BPG = "proxmox_virtual_environment_vm"
VM = f"{BPG}.vm"


@pytest.mark.parametrize(
    ("type_", "attributes", "serials"),
    [
        ("libvirt_domain", {"id": UUID, "network_interface": [{"mac": MAC.upper()}]}, {UUID, MAC}),
        (
            "libvirt_domain",
            {"id": 7, "uuid": UUID, "devices": {"interfaces": [{"mac": {"address": MAC}}, {"mac": None}]}},
            {UUID, MAC},
        ),
        (
            "vsphere_virtual_machine",
            {"uuid": UUID, "network_interface": [{"mac_address": MAC}], "disk": [{"uuid": "a disk"}]},
            {UUID, MAC},
        ),
        (
            BPG,
            {
                "id": "100",
                "network_device": [None, {"mac_address": MAC.upper()}, {"mac_address": ""}],
                "mac_addresses": ["00:00:00:00:00:00", MAC],
                "smbios": [{"uuid": UUID}],
            },
            {MAC},
        ),
        (
            "proxmox_vm_qemu",
            {"id": "pve/qemu/100", "network": [{"macaddr": MAC}], "smbios": [{"uuid": UUID}]},
            {UUID, MAC},
        ),
        ("openstack_compute_instance_v2", {"id": UUID.upper()}, {UUID}),
        ("hcloud_server", {"id": "100", "network": [{"mac_address": MAC}]}, set()),
        ("libvirt_domain", {"uuid": 1, "devices": "none", "network_interface": {"mac": {}}}, set()),
        ("acme_vm", {"id": UUID, "uuid": UUID, "network_device": [{"mac_address": MAC}]}, set()),
    ],
)
def test_serials_of_each_provider(type_: str, attributes: dict[str, Any], serials: set[str]) -> None:
    assert serials_of(type_, attributes) == serials


def vm(name: str, macs: list[str], missed: str = "") -> dict[str, Any]:
    attributes: dict[str, Any] = {"name": name, "network_device": [{"mac_address": mac} for mac in macs]}
    return state(VM, missed, **attributes)


def losses(*lists: str) -> dict[str, list[str]]:
    groups = ("restored", "nodeStayedReady")
    return {name: [ALL_RESOURCES if name in groups else resource_id(VM)] for name in lists}


def decision(before: dict[str, Any], after: dict[str, Any], **request: Any) -> str:
    verification = pod("old", credentials=VERIFIED, **request)
    step = verification.next_step(RefreshResult.of(before, after, verification.history))
    if isinstance(step, Stop):
        return "retry" if "CAPTF retries" in step.message else "ask"
    return "remove" if step == Step.REMOVE_RENAMED else "own"


@pytest.mark.parametrize(
    ("history", "is_ready", "with_other_serials", "without_serials"),
    [
        ("", False, "ask", "ask"),
        ("", True, "retry", "retry"),
        ("nodeStayedReady", True, "own", "own"),
        ("missed", False, "remove", "remove"),
        ("missed", True, "retry", "retry"),
        ("missed nodeStayedReady", True, "retry", "retry"),
        ("missed renamable", True, "retry", "own"),
        ("missed renamable nodeStayedReady", True, "own", "own"),
        ("missed nodeWasBack", False, "ask", "ask"),
        ("missed renamable outlived contradicted", False, "ask", "ask"),
        ("missed renamable outlived contradicted nodeStayedReady", True, "own", "own"),
        ("restored", False, "ask", "ask"),
    ],
)
def test_decision_about_another_name(
    history: str, is_ready: bool, with_other_serials: str, without_serials: str
) -> None:
    request = {"losses": losses(*history.split()), "ready": ["m"] * is_ready}
    assert decision(vm("own", [MAC]), vm("other", [OTHER_MAC, MAC.upper()]), **request) == "own"
    assert decision(vm("own", [MAC]), vm("own", [OTHER_MAC]), **request) == "own"
    assert decision(vm("own", [MAC]), vm("other", [OTHER_MAC]), **request) == with_other_serials
    assert decision(vm("own", [MAC]), vm("other", []), **request) == with_other_serials
    assert decision(vm("own", []), vm("other", [OTHER_MAC]), **request) == without_serials


def test_vm_that_the_state_lists_as_missing_is_found_by_its_serial() -> None:
    assert decision(vm("own", [MAC], missed=VM), vm("other", [MAC])) == "own"


def test_allow_missing_spares_a_vm_in_doubt() -> None:
    assert decision(vm("own", [MAC]), vm("other", [OTHER_MAC]), allowMissing=True) == "remove"


@pytest.mark.parametrize("ready", [[], ["m"]])
def test_vm_in_doubt_is_not_reported_as_missing(ready: list[str]) -> None:
    verification = pod("old", credentials=VERIFIED, ready=ready)
    report = verification_result(verification, RefreshResult.of(vm("own", [MAC]), vm("other", [OTHER_MAC])))
    assert (report["blocked"], report["resources"], report["missing"]) == (True, [], 0)
    assert "losses" not in report


def test_doubt_does_not_end_the_record_of_a_moved_vm() -> None:
    history = losses("missed", "renamable", "outlived", "contradicted")
    verification = pod("old", credentials=VERIFIED, losses=history)
    refreshed = RefreshResult.of(vm("own", [MAC]), vm("other", [OTHER_MAC]), verification.history)
    assert verification_result(verification, refreshed)["losses"] == {resource_id(VM): True}


@pytest.mark.parametrize(
    ("ready", "stayed_ready", "expected"),
    [("p-b", False, "ask"), ("p-b", True, "ask"), ("p-a", False, "retry"), ("p-a", True, "own")],
)
def test_only_the_node_of_the_same_member_ends_a_doubt(ready: str, stayed_ready: bool, expected: str) -> None:
    before = vm("own", [MAC]) | {"outputs": {"instances": {"value": []}}}
    after = vm("other", [OTHER_MAC])
    for one in (before, after):
        one["resources"][0]["instances"][0]["index_key"] = "p-a"
    history = {"nodeStayedReady": [resource_id(ready)] * stayed_ready}
    assert decision(before, after, ready=[ready], losses=history) == expected


@pytest.mark.parametrize(
    ("name", "macs", "is_stored"),
    [
        ("own", [MAC.upper()], False),
        ("own", [], False),
        ("own", [OTHER_MAC], True),
        ("other", [MAC], True),
        ("other", [OTHER_MAC], False),
    ],
)
def test_check_stores_the_new_name_or_serial_of_its_own_vm(
    name: str, macs: list[str], is_stored: bool
) -> None:
    assert RefreshResult.of(vm("own", [MAC]), vm(name, macs)).has_new_name_or_serial == is_stored
