"""The values of `cloud-init.tf`, as the real runtime computes them."""

from __future__ import annotations

import base64
import json
import re
from pathlib import Path

import pytest
import yaml
from tests.support.cloud_init import ADDRESSES, cloud_init_values
from tests.support.modules import captf_module, write_files
from tests.support.paths import REPOSITORY
from tests.support.templates import generate

from captf_controllers.authoring.runtime import Runtime
from captf_controllers.authoring.scaffolding.cloud_init import CLOUD_INIT_FILE, cloud_init_file


@pytest.fixture
def module() -> Path:
    assert captf_module("init --role machine new").exit_code == 0
    return Path("new")


def test_machine_without_addresses_uses_dhcp(runtime: Runtime, module: Path) -> None:
    metadata, network, macs = cloud_init_values(runtime, module)
    assert metadata == {
        "instance-id": "a-1",
        "local-hostname": "a-1",
        "kubernetes_version": "",
    }
    interface = {"match": {"name": "e*"}, "dhcp4": True}
    assert network == {"version": 2, "ethernets": {"eth0": interface}}
    assert macs == []


def test_dual_stack_addresses_share_an_interface(runtime: Runtime, module: Path) -> None:
    metadata, network, _ = cloud_init_values(
        runtime,
        module,
        captf_addresses=ADDRESSES["dual stack"],
        kubernetes_version="v1.34.3",
        name_servers=["192.0.2.53"],
    )
    assert metadata["kubernetes_version"] == "v1.34.3"
    assert network["ethernets"] == {
        "eth0": {
            "match": {"name": "e*"},
            "addresses": ["192.0.2.5/24", "2001:db8::5/64"],
            "gateway4": "192.0.2.1",
            "gateway6": "2001:db8::1",
            "nameservers": {"addresses": ["192.0.2.53"]},
        }
    }


@pytest.mark.parametrize(("addresses", "interfaces"), [("DHCP", 2), ("one network", 1)])
def test_module_that_sets_mac_addresses_matches_every_interface_by_them(
    runtime: Runtime, module: Path, addresses: str, interfaces: int
) -> None:
    (module / CLOUD_INIT_FILE).write_text(cloud_init_file(interfaces=str(interfaces)))
    _, network, macs = cloud_init_values(runtime, module, captf_addresses=ADDRESSES[addresses])
    assert len(set(macs)) == interfaces
    found = [(each["match"], each.get("dhcp4", False)) for each in network["ethernets"].values()]
    assert found == [({"macaddress": mac}, addresses == "DHCP") for mac in macs]


@pytest.mark.parametrize("first_gateway", ["192.0.2.1", None])
def test_two_networks_are_matched_by_mac_address_and_have_one_default_route(
    runtime: Runtime, module: Path, first_gateway: str | None
) -> None:
    first, second = ADDRESSES["two networks"]
    _, network, macs = cloud_init_values(
        runtime, module, captf_addresses=[first | {"gateway": first_gateway}, second]
    )
    interfaces = list(network["ethernets"].values())
    assert len({mac for mac in macs if re.fullmatch("02(:[0-9a-f]{2}){5}", mac)}) == 2
    assert [each["match"] for each in interfaces] == [{"macaddress": mac} for mac in macs]
    assert [each["addresses"] for each in interfaces] == [["192.0.2.5/24"], ["198.51.100.5/25"]]
    gateways = [first_gateway, None if first_gateway else "198.51.100.1"]
    assert [each.get("gateway4") for each in interfaces] == gateways


@pytest.mark.parametrize(
    ("default", "expected"),
    [('["192.0.2.53"]', ["192.0.2.53"]), ('"192.0.2.53"', ["192.0.2.53"]), ("{ a = 1 }", [])],
)
def test_wrapper_connects_the_values_and_shares_a_variable_of_the_same_name(
    runtime: Runtime, default: str, expected: list[str]
) -> None:
    text = f'variable "seed" {{}}\nvariable "name_servers" {{ default = {default} }}\n'
    write_files("existing", {"main.tf": text})
    result = captf_module("init --role machine --wrap existing new --connect seed=local.cloud_init_metadata")
    assert result.exit_code == 0, result.stderr
    assert captf_module("check --strict --ignore unused-input new").exit_code == 0
    _, network, _ = cloud_init_values(runtime, Path("new"))
    assert network["ethernets"]["eth0"].get("nameservers") == ({"addresses": expected} if expected else None)


def documented_value(runtime: Runtime, module: Path, name: str, **variables: object) -> str:
    """Evaluate an argument that docs/own-module.md gives for a platform."""
    page = (REPOSITORY / "docs/own-module.md").read_text()
    (expression,) = re.findall(rf"<!-- expression: {name} -->\n```hcl\n\w+ = (.*?)```", page, re.DOTALL)
    write_files(
        module, {"documented.tf": f'output "documented" {{\nsensitive = true\nvalue = {expression}}}'}
    )
    cloud_init_values(runtime, module, **variables)
    return json.loads((module / "terraform.tfstate").read_text())["outputs"]["documented"]["value"]


def test_metadata_for_nutanix_has_the_keys_of_a_config_drive(runtime: Runtime, module: Path) -> None:
    value = documented_value(runtime, module, "nutanix", kubernetes_version="v1.34.3")
    metadata = json.loads(base64.b64decode(value))
    assert (metadata["hostname"], metadata["kubernetes_version"]) == ("a-1", "v1.34.3")
    assert len(metadata["uuid"]) == 36


def test_user_data_without_metadata_names_the_host_and_the_node(runtime: Runtime, module: Path) -> None:
    objects = generate("clusterclass-terraform-vms.yaml", {})
    (template,) = (each for each in objects if each["kind"] == "KubeadmConfigTemplate")
    join = yaml.safe_dump(template["spec"]["template"]["spec"]["joinConfiguration"])
    data = "## template: jinja\n#cloud-config\n" + yaml.safe_dump(
        {"write_files": [{"content": join}]}, width=9999
    )
    value = documented_value(
        runtime, module, "no-metadata", bootstrap_data=base64.b64encode(data.encode()).decode()
    )
    config = yaml.safe_load(value)
    node = yaml.safe_load(config["write_files"][0]["content"])["nodeRegistration"]
    assert (config["hostname"], node["name"]) == ("a-1", "a-1")
    assert node["kubeletExtraArgs"] == [{"name": "provider-id", "value": "captf://a-1"}]
