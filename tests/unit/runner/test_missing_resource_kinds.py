"""Which resources of a state count as VMs, and to which machine each one belongs."""

from __future__ import annotations

from typing import Any

import pytest
from tests.unit.runner.verification_inputs import MACHINE, POOL, A, B, of, pod, state

from captf_controllers.authoring.checking.provider_table import PROVIDERS
from captf_controllers.runner.missing.entries import ANY_MEMBER, Entry
from captf_controllers.runner.missing.resources import describe_resources
from captf_controllers.runner.plan.provider_table import KNOWN_VM_TYPES, is_vm
from captf_controllers.runner.plan.refresh_result import RefreshResult


def describe(
    resources: dict[str, dict[str, Any]], request: dict[str, Any], **outputs: Any
) -> dict[str, Entry]:
    """Describe a state that has these attributes at each address."""
    blocks = [state(address, **one)["resources"][0] for address, one in resources.items()]
    stored = state("") | {"resources": blocks, "outputs": {k: {"value": v} for k, v in outputs.items()}}
    return describe_resources(RefreshResult.of(stored, stored), pod(**request).request)


def vms(entries: dict[str, Entry]) -> str:
    return " ".join(address for address, one in entries.items() if one.is_vm)


def test_instance_types_agree_with_the_table_for_module_authors() -> None:
    types = {name: facts.is_vm for provider in PROVIDERS for name, facts in provider.resources.items()}
    assert {name: is_vm(name) for name in types} == types
    assert {name: name in KNOWN_VM_TYPES for name in types} == types


@pytest.mark.parametrize(
    ("type_", "attributes", "expected"),
    [
        ("libvirt_domain", {}, True),
        ("proxmox_lxc", {}, True),
        ("xenorchestra_vm", {}, True),
        ("unknown_server", {}, True),
        ("unknown_compute_instance_v2", {}, True),
        ("unknown_box", {"memory": 2048}, True),
        ("unknown_network_vm", {}, True),
        ("azurerm_backup_protected_vm", {}, True),
        ("unknown_box", {}, False),
        ("haproxy_server", {}, False),
        ("netbox_virtual_machine", {"memory": 2048}, False),
    ],
)
def test_type_shows_a_vm_beside_the_one_with_the_provider_id(
    type_: str, attributes: dict[str, Any], expected: bool
) -> None:
    entries = describe({"box.a": {"id": "7"}, f"{type_}.b": attributes}, MACHINE, provider_id="cloud://7")
    assert (entries["box.a"].is_vm, entries[f"{type_}.b"].is_vm) == (True, expected)


@pytest.mark.parametrize("attribute", ["id", "uuid", "name", "hostname"])
@pytest.mark.parametrize("outputs", [{"provider_id": "x://zone/42"}, {"provider_id_list": [None, "x://42"]}])
def test_provider_id_ends_with_the_id_or_name_of_a_vm(attribute: str, outputs: dict[str, Any]) -> None:
    resources = {"box.a": {attribute: "node/42"}, "box.b": {attribute: "142"}}
    assert vms(describe(resources, MACHINE, **outputs)) == "box.a"


@pytest.mark.parametrize("outputs", [{}, {"provider_id": "captf://m"}, {"provider_id": "cloud://42"}])
@pytest.mark.parametrize(
    "accessory",
    [
        "cloud_disk",
        "cloud_backup_policy",
        "cloud_launch_template",
        "cloud_slb_backend_server",
        "dns_a_record_set",
        "nautobot_virtual_machine",
    ],
)
def test_all_but_the_accessories_are_vms_if_the_provider_id_names_no_other_resource(
    outputs: dict[str, Any], accessory: str
) -> None:
    resources = {"box.a": {"id": "1"}, "libvirt_domain.gateway": {}, f"{accessory}.a": {"id": "42"}}
    assert vms(describe(resources, MACHINE, **outputs)) == "box.a libvirt_domain.gateway"


def test_provider_id_of_one_member_shows_all_resources_of_its_block_to_be_vms() -> None:
    resources = {of(A, "box"): {"id": "1"}, of(B, "box"): {"id": "2"}, of(B, "other"): {"id": "3"}}
    assert vms(describe(resources, POOL, provider_id_list=["cloud://1"])) == f"{of(A, 'box')} {of(B, 'box')}"


def test_only_the_type_shows_a_vm_of_a_cluster() -> None:
    assert vms(describe({"box.a": {}, "vm.gateway": {}}, {})) == "vm.gateway"


def test_records_and_bootstrap_data_hold_nothing_unless_they_may_be_the_vm() -> None:
    resources: dict[str, Any] = {
        one: {} for one in ("dns_record.a", "disk.cloud_init", "vm.cloud_init", "disk.a")
    }
    entries = describe(resources, MACHINE)
    assert [one for one in entries if entries[one].holds_nothing] == ["dns_record.a", "disk.cloud_init"]


def test_entry_has_the_uuid_if_there_is_one_because_an_id_may_change_with_each_start() -> None:
    entries = describe({"vm.a": {"id": "7", "uuid": "u"}, "vm.b": {"id": "8"}}, MACHINE)
    assert [(one.id, one.machine) for one in entries.values()] == [("u", "m"), ("8", "m")]


@pytest.mark.parametrize(
    ("resources", "machines"),
    [
        pytest.param({of(A): {}, of(A, "disk"): {}, "vm.gateway": {}}, [A, A, ""], id="for_each"),
        pytest.param({"vm.x[0]": {"name": A}, "disk.x[0]": {"tags": {"a": A, "b": B}}}, [A, ""], id="count"),
        pytest.param({"vm.x[0]": {}, of(A, "disk"): {}, "disk.b": {}}, [ANY_MEMBER, A, ""], id="unnamed VMs"),
    ],
)
def test_resource_of_a_pool_belongs_to_the_member_that_it_names(
    resources: dict[str, Any], machines: list[str]
) -> None:
    assert [one.machine for one in describe(resources, POOL).values()] == machines
