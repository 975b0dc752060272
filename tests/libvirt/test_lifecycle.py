"""The tests of the stand-in provider, with provider 0.9 and a real libvirtd. No guest boots."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path
from xml.etree import ElementTree

import pytest
from tests.libvirt.shipped_modules import needs_provider
from tests.support.libvirt_host import Host
from tests.support.provider_mirror import provider_mirror
from tests.system.vm_modules.platforms import Machine, Platform
from tests.system.vm_modules.with_real_provider import *  # noqa: F403

pytestmark = needs_provider

DOMAIN = "team-a_web"


class Libvirt(Platform):
    def __init__(self, host: Host) -> None:
        image = host.folder / "base.qcow2"
        subprocess.run(["qemu-img", "create", "-qf", "qcow2", image, "1M"], check=True)
        variables = {"image": str(image), "domain_type": "qemu", "memory_mib": 64}
        exports = {"captf_cluster_outputs": {"hosts": {"fd1": host.local_uri}}}
        super().__init__("libvirt", variables | exports, provider_mirror())
        self._host = host

    def resources(self) -> list[str]:
        return self._host.domains() + self._host.volumes()

    def disks_gib(self) -> list[int]:
        table = self._host.virsh("domblkinfo", DOMAIN, "--all")
        return [int(size) >> 30 for name, size in re.findall(r"(vd\w)\s+(\d+)", table) if name != "vdb"]

    def remove_vm(self) -> None:
        self._host.remove_domain(DOMAIN)


@pytest.fixture
def platform(host: Host) -> Platform:
    return Libvirt(host)


def test_data_disk_has_its_serial_number_and_its_loss_degrades_the_vm(
    platform: Platform, host: Host, tmp_path: Path
) -> None:
    machine = Machine(tmp_path / "image", platform)
    machine.configure(data_disks_gib=[1])
    machine.run("apply")
    domain = ElementTree.fromstring(host.virsh("dumpxml", DOMAIN))
    assert [disk.findtext("serial") for disk in domain.iter("disk")] == [None, None, "data0"]

    host.virsh("vol-delete", "--pool", "default", f"{DOMAIN}_data0.qcow2")
    assert machine.health() == ("degraded", False)
    machine.run("destroy")
    assert platform.resources() == []
