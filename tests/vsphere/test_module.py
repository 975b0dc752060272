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
from tests.support.fake_runtime import RunnerResult
from tests.support.paths import REPOSITORY
from tests.system.module_image import BOOTSTRAP, EXAMPLES, ModuleImage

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


@pytest.fixture
def image(vcenter: Simulator, tmp_path: Path) -> ModuleImage:
    image = ModuleImage(tmp_path, "machine")
    shutil.rmtree(image.module)
    shutil.copytree(EXAMPLES / "vsphere" / "machine", image.module)
    if mirror := os.environ.get("CAPTF_PROVIDER_MIRROR"):
        (image.directory / "providers").symlink_to(Path(mirror).absolute())
    image.environ |= vcenter.credentials
    return image


def run(image: ModuleImage, op: str) -> RunnerResult:
    ran = image.run(op, image.existing_state())
    assert ran.exit == 0, ran.log
    return ran


def guestinfo(vm: dict[str, Any], key: str) -> str:
    assert vm["extraConfig"][f"guestinfo.{key}.encoding"] == "base64"
    return base64.b64decode(vm["extraConfig"][f"guestinfo.{key}"]).decode()


def test_vm_gets_its_data_through_guestinfo_and_is_destroyed_after_a_power_off(
    image: ModuleImage, vcenter: Simulator
) -> None:
    before = vcenter.run()
    networks = ["VM Network", "DC0_DVPG0"]
    image.configure(**PLACEMENT, failure_domain=None, networks=networks, captf_addresses=[FIRST, SECOND])
    run(image, "apply")
    vm = vcenter.run()["web"]
    assert guestinfo(vm, "userdata") == BOOTSTRAP
    metadata = yaml.safe_load(guestinfo(vm, "metadata"))
    assert (metadata["local-hostname"], metadata["kubernetes_version"]) == ("web", "v1.33.0")
    interfaces = metadata["network"]["ethernets"].values()
    assert [each["addresses"] for each in interfaces] == [["192.0.2.10/24"], ["198.51.100.10/24"]]
    assert [each["match"]["macaddress"] for each in interfaces] == vm["macAddresses"]
    assert image.outputs()["provider_id"] == "captf://web"
    assert image.outputs()["health"] == {"state": "running", "healthy": True}
    checked = run(image, "drift")
    assert not checked.result["drift"]["detected"], checked.log

    vcenter.run("stop web")
    run(image, "refresh")
    assert image.outputs()["health"] == {"state": "stopped", "healthy": False}
    run(image, "destroy")
    assert vcenter.run().keys() == before.keys()


def test_vm_with_dhcp_that_is_deleted_by_hand_is_terminated(image: ModuleImage, vcenter: Simulator) -> None:
    image.configure(**PLACEMENT | {"compute_cluster": "unused"}, failure_domain="DC0_C0")
    run(image, "apply")
    [interface] = yaml.safe_load(guestinfo(vcenter.run()["web"], "metadata"))["network"]["ethernets"].values()
    assert interface["dhcp4"]
    assert [interface["match"]["macaddress"]] == vcenter.run()["web"]["macAddresses"]

    vcenter.run("stop web")
    vcenter.run("delete web")
    run(image, "refresh")
    assert image.outputs()["health"] == {"state": "terminated", "healthy": False}
    assert image.outputs().get("provider_id") is None
    run(image, "destroy")
