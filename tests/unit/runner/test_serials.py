"""A UUID or a MAC address shows that a renamed VM is still the same one. A new one alone changes nothing."""

from __future__ import annotations

from typing import Any

import pytest
from tests.unit.runner.verification_inputs import state

from captf_controllers.runner.missing.resources import has_new_name_or_serial, with_other_name
from captf_controllers.runner.plan.provider_table import serials_of
from captf_controllers.runner.plan.refresh_result import NO_REFRESH, RefreshResult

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
        ("hcloud_server", {"id": "100", "network": [{"mac_address": MAC}]}, {"100"}),
        ("aws_ebs_volume", {"id": "vol-0123456789abcdef0"}, {"vol-0123456789abcdef0"}),
        ("libvirt_domain", {"uuid": 1, "devices": "none", "network_interface": {"mac": {}}}, set()),
        ("acme_vm", {"id": "100", "uuid": UUID, "network_device": [{"mac_address": MAC}]}, set()),
    ],
)
def test_serials_of_each_provider(type_: str, attributes: dict[str, Any], serials: set[str]) -> None:
    assert serials_of(type_, attributes) == serials


def vm(name: str, macs: list[str]) -> dict[str, Any]:
    return state(VM, name=name, network_device=[{"mac_address": mac} for mac in macs])


@pytest.mark.parametrize(
    ("stored", "name", "macs", "is_other"),
    [
        ([MAC], "other", [OTHER_MAC, MAC.upper()], False),
        ([MAC], "own", [OTHER_MAC], False),
        ([MAC], "other", [OTHER_MAC], True),
        ([MAC], "other", [], True),
        ([], "other", [OTHER_MAC], True),
    ],
)
def test_vm_with_another_name_is_the_same_only_with_a_stored_serial(
    stored: list[str], name: str, macs: list[str], is_other: bool
) -> None:
    changes = with_other_name(RefreshResult.of(vm("own", stored), vm(name, macs)))
    assert changes == ({VM: '"own" is now "other"'} if is_other else {})


def test_missing_vm_has_no_other_name() -> None:
    refreshed = RefreshResult.of(vm("own", [MAC]), state(""))
    assert (with_other_name(refreshed), has_new_name_or_serial(refreshed)) == ({}, False)
    assert with_other_name(NO_REFRESH) == {}


@pytest.mark.parametrize(
    ("path", "shown"), [(["password"], '"own"'), (["hostname"], "(sensitive)"), ([], "(sensitive)")]
)
def test_sensitive_name_is_not_shown(path: list[str], shown: str) -> None:
    before = state("proxmox_lxc.a", hostname="own")
    steps = [{"type": "get_attr", "value": name} for name in path]
    before["resources"][0]["instances"][0]["sensitive_attributes"] = [steps]
    changes = with_other_name(RefreshResult.of(before, state("proxmox_lxc.a", hostname="other")))
    assert changes == {"proxmox_lxc.a": f'{shown} is now "other"'}


@pytest.mark.parametrize(
    ("name", "macs", "is_stored"),
    [("own", [MAC.upper()], False), ("own", [], False), ("own", [OTHER_MAC], True), ("other", [MAC], True)],
)
def test_check_stores_the_new_name_or_serial_of_its_own_vm(
    name: str, macs: list[str], is_stored: bool
) -> None:
    assert has_new_name_or_serial(RefreshResult.of(vm("own", [MAC]), vm(name, macs))) == is_stored
