"""Two states have the same hash exactly if they list the same VM."""

from __future__ import annotations

import json

import msgspec
import pytest

from captf_controllers.state.vm_hash import hash_vm
from captf_runtime.objects import Object

PROXMOX = "proxmox_virtual_environment_vm"
VM = {"id": "100", "name": "m1", "network_device": [{"mac_address": "BC:24:11:00:00:01"}]}
DOMAIN = {"id": 3, "uuid": "0d5e3f0c-6a57-4c3b-9f55-2f0a8a3f1b11", "name": "m1"}
CONTAINER = {"id": "pve/lxc/100", "hostname": "m1"}


def hash_of(type_: str, attributes: Object, *sensitive: str) -> str:
    marks = [[{"type": "get_attr", "value": name}] for name in sensitive]
    instances = json.dumps([{"attributes": attributes, "sensitive_attributes": marks}])
    disk = json.dumps([{"attributes": {"id": "1", "name": "disk"}}])
    return hash_vm([("libvirt_volume", msgspec.Raw(disk)), (type_, msgspec.Raw(instances))])


@pytest.mark.parametrize(
    ("type_", "attributes", "change", "is_same"),
    [
        pytest.param(PROXMOX, VM, {"name": "m2"}, True, id="another name"),
        pytest.param(PROXMOX, VM, {"id": "101"}, False, id="a constant MAC address"),
        pytest.param(
            PROXMOX, VM, {"network_device": [{"mac_address": "BC:24:11:00:00:02"}]}, False, id="ID reused"
        ),
        pytest.param("libvirt_domain", DOMAIN, {"id": 4}, True, id="rebooted"),
        pytest.param("proxmox_lxc", CONTAINER, {"hostname": "m2"}, True, id="no serial"),
        pytest.param("proxmox_lxc", CONTAINER, {"id": "pve/lxc/101"}, False, id="another ID"),
    ],
)
def test_hash_identifies_the_vm(type_: str, attributes: Object, change: Object, is_same: bool) -> None:
    first, second = hash_of(type_, attributes), hash_of(type_, attributes | change)
    assert first
    assert second
    assert (first == second) == is_same


@pytest.mark.parametrize("sensitive", ["id", "network_device"])
def test_sensitive_value_is_not_hashed(sensitive: str) -> None:
    assert hash_of(PROXMOX, VM, sensitive) == ""


@pytest.mark.parametrize("type_", ["libvirt_network", "netbox_virtual_machine"])
def test_other_resources_have_no_hash(type_: str) -> None:
    assert hash_of(type_, VM) == ""


@pytest.mark.parametrize("instances", ["[]", "7", '[{"attributes": "text"}]', '[{"attributes": {"id": {}}}]'])
def test_malformed_instances_have_no_hash(instances: str) -> None:
    assert hash_vm([(PROXMOX, msgspec.Raw(instances))]) == ""
