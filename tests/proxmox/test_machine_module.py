"""The Jobs of the machine module, with the real runner."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import asyncssh
import pytest
import yaml
from tests.proxmox.simulator import IMAGE, ROLES, USER, Simulator
from tests.support.paths import REPOSITORY
from tests.support.releases import check_out
from tests.support.runbooks import runbooks_of
from tests.system.module_image import BOOTSTRAP, EXAMPLES
from tests.system.vm_modules.platforms import Machine, Platform
from tests.system.vm_modules.with_real_provider import *  # noqa: F403

from captf_runtime.testing.programs import require

FIRST = {"address": "192.0.2.10", "prefix": 24, "gateway": "192.0.2.1"}
SECOND = {"address": "198.51.100.10", "prefix": 24, "gateway": None}
each_runtime = pytest.mark.parametrize("runtime", ["terraform", "tofu"])


class Proxmox(Platform):
    """The simulator, for a machine on the node `pve1`."""

    def __init__(self, proxmox: Simulator, mirror: Path | None) -> None:
        variables = {
            "image": IMAGE,
            "failure_domain": "pve1",
            "captf_cluster_outputs": {"hosts": proxmox.hosts},
        }
        credentials = proxmox.credentials | {"SSL_CERT_FILE": str(proxmox.certificate)}
        super().__init__("proxmox", variables, mirror, credentials)
        self._proxmox = proxmox

    def resources(self) -> list[str]:
        return [vm.name for vm in self._proxmox.api.vms] + self._proxmox.volumes()

    def disks_gib(self) -> list[int]:
        drives = (value for _, value in sorted(self._proxmox.vm.config.items()))
        return [int(size) for size in re.findall(r"size=(\d+)G", " ".join(map(str, drives)))]

    def remove_vm(self) -> None:
        self._proxmox.api.vms.clear()
        self._proxmox.api.storages["local-lvm"]["volumes"].clear()


@pytest.fixture
def platform(proxmox: Simulator, mirror: Path | None) -> Platform:
    return Proxmox(proxmox, mirror)


@pytest.fixture
def runtime() -> str:
    return ""


@pytest.fixture
def machine(tmp_path: Path, platform: Platform, runtime: str) -> Machine:
    return Machine(tmp_path / "image", platform, require(runtime) if runtime else None)


@each_runtime
def test_migrated_vm_has_no_drift_and_is_destroyed_while_its_first_node_is_down(
    machine: Machine, proxmox: Simulator
) -> None:
    machine.configure(
        snippet_pool="nfs", bridges=["vmbr0", "vmbr1"], vlan_ids=[0, 7], captf_addresses=[FIRST, SECOND]
    )
    machine.run("apply")
    vm = proxmox.vm
    assert (vm.name, vm.node, vm.status) == ("web", "pve1", "running")
    assert "size=20G" in vm.config["scsi0"]
    assert ["tag=" in vm.config["net0"], "tag=7" in vm.config["net1"]] == [False, True]
    assert proxmox.snippet("user").read_text() == BOOTSTRAP
    assert proxmox.snippet("user").stat().st_mode & 0o777 == 0o600
    metadata = yaml.safe_load(proxmox.snippet("meta").read_text())
    assert (metadata["local-hostname"], metadata["kubernetes_version"]) == ("web", "v1.33.0")
    ethernets = yaml.safe_load(proxmox.snippet("network").read_text())["ethernets"]
    for index, address in enumerate(["192.0.2.10/24", "198.51.100.10/24"]):
        assert ethernets[f"eth{index}"]["addresses"] == [address]
        assert ethernets[f"eth{index}"]["match"]["macaddress"] in vm.config[f"net{index}"].lower()
    created = machine.image.outputs()
    assert (created["provider_id"], created["health"]["healthy"]) == ("captf://web", True)

    vm.node = "pve2"
    proxmox.api.set_node_offline("pve1")
    machine.assert_no_drift()
    assert {name: machine.image.outputs()[name] for name in created} == created
    machine.run("destroy")
    assert (proxmox.api.vms, proxmox.volumes()) == ([], [])


@each_runtime
def test_vm_with_dhcp_reports_a_late_address_a_lost_snippet_a_stop_and_its_deletion(
    machine: Machine, proxmox: Simulator
) -> None:
    machine.configure(failure_domain=None, guest_agent=True, provider_id_prefix="k3s://")
    machine.run("apply")
    vm = proxmox.vm
    assert machine.image.outputs()["failure_domain"] == vm.node
    assert machine.image.outputs()["provider_id"] == "k3s://web"
    assert yaml.safe_load(proxmox.snippet("meta").read_text())["provider-id"] == "k3s://web"
    assert machine.image.outputs()["addresses"] == [{"type": "Hostname", "address": "web"}]

    mac = yaml.safe_load(proxmox.snippet("network").read_text())["ethernets"]["eth0"]["match"]["macaddress"]
    pod = interface("cni0", "0a:58:0a:f4:00:01", "10.244.0.1")
    vm.agent = {"interfaces": [pod, interface("ens18", mac, "192.0.2.50", "192.0.2.99")]}
    machine.assert_no_drift()
    assert [each["address"] for each in machine.image.outputs()["addresses"]] == ["192.0.2.50", "web"]

    del proxmox.api.storages["local"]["volumes"][f"snippets/{proxmox.snippet('user').name}"]
    assert machine.health() == ("degraded", False)
    vm.status = vm.qmpstatus = "stopped"
    assert machine.health() == ("stopped", False)
    machine.platform.remove_vm()
    assert machine.health() == ("terminated", False)
    assert machine.image.outputs().get("provider_id") is None
    machine.run("destroy")
    assert proxmox.volumes() == []


def test_running_vm_of_provider_0_111_has_no_drift_and_is_destroyed(machine: Machine, tmp_path: Path) -> None:
    release = check_out("v0.11.0", tmp_path / "release", "examples/modules/proxmox")
    machine.use_modules(release / "examples/modules")
    machine.configure(data_disks_gib=[1], captf_addresses=[FIRST])
    assert "bpg/proxmox v0.111" in machine.run("apply").log
    applied = machine.image.state_file.read_bytes()

    machine.use_modules(EXAMPLES)
    machine.assert_no_drift()
    assert machine.health() == ("running", True)
    machine.image.state_file.write_bytes(applied)  # The checks have stored the state in the new schema.
    assert "bpg/proxmox v0.111" not in machine.run("destroy").log
    assert machine.platform.resources() == []


def interface(name: str, mac: str, *addresses: str) -> dict[str, Any]:
    entries = [{"ip-address": each, "ip-address-type": "ipv4", "prefix": 24} for each in addresses]
    return {"name": name, "hardware-address": mac, "ip-addresses": entries}


def test_nothing_is_uploaded_to_a_node_whose_key_is_unknown_or_wrong(
    machine: Machine, proxmox: Simulator
) -> None:
    name, _, key = proxmox.credentials["known_hosts"].partition(" ")
    (machine.credentials / "known_hosts").write_text(f"# {name} {key}pve1.example.com {key}")
    assert "known_hosts of the credentials has no line" in machine.run("apply", succeeds=False).log

    other = asyncssh.generate_private_key("ssh-ed25519").export_public_key().decode()
    (machine.credentials / "known_hosts").write_text(f"pve1,{name} {other}")
    assert "failed to open SSH client" in machine.run("apply", succeeds=False).log
    assert (proxmox.api.vms, proxmox.volumes()) == ([], [])


def test_storage_of_a_new_installation_is_rejected_before_anything_is_created(
    machine: Machine, proxmox: Simulator
) -> None:
    proxmox.api.storages["local"]["content"] = "iso,vztmpl,backup"
    assert "does not have the content type snippets" in machine.run("apply", succeeds=False).log
    assert (proxmox.api.vms, proxmox.volumes()) == ([], [])


def test_vm_gets_its_options_and_is_destroyed_while_an_unused_storage_is_unavailable(
    machine: Machine, proxmox: Simulator
) -> None:
    proxmox.api.grant(USER, "/mapping/pci/gpu", "Mapping.Use")
    machine.configure(data_disks_gib=[1], tags=["web", "k8s", "web"], mtus=[9000], pci_mappings=["gpu"])
    machine.run("apply")
    config = proxmox.vm.config
    assert config["tags"] == "k8s;web"
    for key, option in {"virtio0": "serial=data0", "net0": "mtu=9000", "hostpci0": "mapping=gpu"}.items():
        assert option in config[key].split(",")
    machine.assert_no_drift()

    proxmox.api.storages["nfs"]["active"] = 0
    machine.run("destroy")
    assert machine.platform.resources() == []


def test_token_of_the_page_manages_only_vms_in_its_pool(machine: Machine, proxmox: Simulator) -> None:
    commands = runbooks_of(REPOSITORY / "docs/proxmox.md")["confine"]
    (pool,) = re.findall(r"pool add (\S+)", commands)
    proxmox.api.pools[pool] = set()
    proxmox.api.acl[USER].clear()
    for path, roles in re.findall(rf"acl modify (\S+) --users {USER} --roles (\S+)", commands):
        proxmox.api.grant(USER, path, *(each for role in roles.split(",") for each in ROLES[role]))
    assert "Permission check failed" in machine.run("apply", succeeds=False).log

    machine.configure(resource_pool=pool, data_disks_gib=[1])
    machine.run("apply")
    assert proxmox.api.pools[pool] == {proxmox.vm.vmid}
    machine.assert_no_drift()
    machine.run("destroy")
    assert machine.platform.resources() == []


def test_retry_after_a_node_was_added_creates_the_vm_next_to_its_snippets(
    machine: Machine, proxmox: Simulator
) -> None:
    alone = {"hosts": {"pve1": proxmox.hosts["pve1"]}}
    machine.configure(failure_domain=None, captf_cluster_outputs=alone, pool="absent")
    machine.run("apply", succeeds=False)
    assert len(proxmox.volumes()) == 3

    machine.configure(failure_domain=None)
    machine.run("apply")
    assert proxmox.vm.node == machine.image.outputs()["failure_domain"] == "pve1"
    machine.assert_no_drift()
