"""The vSphere module with the real provider, against govmomi's simulator. The simulator boots no guest.

`make vsphere` runs these tests. They need Go. They download the provider from the registry, unless
`CAPTF_PROVIDER_MIRROR` names a provider mirror.
"""

from __future__ import annotations

import base64
import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from tests.support.paths import REPOSITORY
from tests.support.provider_mirror import provider_mirror
from tests.system.module_image import BOOTSTRAP
from tests.system.vm_modules.platforms import Machine, Platform
from tests.system.vm_modules.with_real_provider import *  # noqa: F403

GOVMOMI = "github.com/vmware/govmomi v0.54.1"
PLACEMENT = {
    "datacenter": "DC0",
    "compute_cluster": "DC0_C0",
    "datastore": "LocalDS_0",
    "template": "DC0_C0_RP0_VM0",
}
FIRST = {"address": "192.0.2.10", "prefix": 24, "gateway": "192.0.2.1"}
SECOND = {"address": "198.51.100.10", "prefix": 24, "gateway": None}


class Simulator:
    """A running `simulator.go`, and the credentials for it."""

    def __init__(self, process: subprocess.Popen[str], certificate: Path) -> None:
        self._process = process
        self.credentials = {
            "VSPHERE_SERVER": process.stdout.readline().strip(),
            "VSPHERE_USER": "user",
            "VSPHERE_PASSWORD": "simulated-password",
            "SSL_CERT_FILE": str(certificate),
        }
        assert self.credentials["VSPHERE_SERVER"].startswith("127.0.0.1:")

    def run(self, command: str = "list") -> dict[str, Any]:
        """Run a command, and return the VMs by name."""
        print(command, file=self._process.stdin, flush=True)
        return json.loads(self._process.stdout.readline())


@pytest.fixture(scope="module")
def program() -> Path:
    folder = REPOSITORY / "build" / "vsphere-simulator"
    folder.mkdir(parents=True, exist_ok=True)
    shutil.copy(Path(__file__).with_name("simulator.go"), folder)
    (folder / "go.mod").write_text(f"module simulator\ngo 1.25\nrequire {GOVMOMI}\n")
    command = [
        "go",
        "build",
        "-mod=mod",
        "-buildvcs=false",
        "-gcflags=all=-l -dwarf=false",
        "-o",
        "simulator",
    ]
    subprocess.run(command, cwd=folder, env=os.environ | {"CGO_ENABLED": "0"}, check=True)
    return folder / "simulator"


@pytest.fixture
def vcenter(program: Path, tmp_path: Path) -> Iterator[Simulator]:
    certificate = tmp_path / "ca.crt"
    with subprocess.Popen(
        [program, certificate], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        yield Simulator(process, certificate)


class VSphere(Platform):
    def __init__(self, vcenter: Simulator) -> None:
        variables = PLACEMENT | {"failure_domain": None}
        super().__init__("vsphere", variables, provider_mirror(), vcenter.credentials)
        self._vcenter = vcenter
        self._others = vcenter.run().keys()

    def resources(self) -> list[str]:
        return sorted(self._vcenter.run().keys() ^ self._others)

    def disks_gib(self) -> list[int]:
        return self._vcenter.run()["web"]["disksGiB"]

    def remove_vm(self) -> None:
        self._vcenter.run("stop web")
        self._vcenter.run("delete web")


@pytest.fixture
def platform(vcenter: Simulator) -> Platform:
    return VSphere(vcenter)


@pytest.fixture
def machine(platform: Platform, tmp_path: Path) -> Machine:
    return Machine(tmp_path / "image", platform)


def guestinfo(vm: dict[str, Any], key: str) -> str:
    assert vm["extraConfig"][f"guestinfo.{key}.encoding"] == "base64"
    return base64.b64decode(vm["extraConfig"][f"guestinfo.{key}"]).decode()


def test_vm_gets_its_data_through_guestinfo_and_is_destroyed_after_a_power_off(
    machine: Machine, vcenter: Simulator
) -> None:
    networks = ["VM Network", "DC0_DVPG0"]
    machine.configure(networks=networks, captf_addresses=[FIRST, SECOND])
    machine.run("apply")
    vm = vcenter.run()["web"]
    assert guestinfo(vm, "userdata") == BOOTSTRAP
    metadata = yaml.safe_load(guestinfo(vm, "metadata"))
    assert (metadata["local-hostname"], metadata["kubernetes_version"]) == ("web", "v1.33.0")
    assert metadata["redact"] == ["userdata"]
    interfaces = metadata["network"]["ethernets"].values()
    assert [each["addresses"] for each in interfaces] == [["192.0.2.10/24"], ["198.51.100.10/24"]]
    assert [each["match"]["macaddress"] for each in interfaces] == vm["macAddresses"]
    assert machine.image.outputs()["provider_id"] == "captf://web"
    assert machine.image.outputs()["health"] == {"state": "running", "healthy": True}
    machine.assert_no_drift()

    vcenter.run("stop web")
    assert machine.health() == ("stopped", False)
    machine.run("destroy")
    assert machine.platform.resources() == []


def test_vm_with_dhcp_is_created_in_the_cluster_of_its_failure_domain(
    machine: Machine, vcenter: Simulator
) -> None:
    machine.configure(compute_cluster="unused", failure_domain="DC0_C0")
    machine.run("apply")
    [interface] = yaml.safe_load(guestinfo(vcenter.run()["web"], "metadata"))["network"]["ethernets"].values()
    assert interface["dhcp4"]
    assert [interface["match"]["macaddress"]] == vcenter.run()["web"]["macAddresses"]
