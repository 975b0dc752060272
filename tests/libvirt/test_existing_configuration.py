"""A configuration for provider 0.8 is wrapped, and CAPTF runs it against a real libvirtd. No guest boots."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from tests.libvirt.checks import check_drift, running_tenant
from tests.libvirt.relay import relayed_uri
from tests.support.ipam import Allocator
from tests.support.libvirt_host import Host, host_command
from tests.support.modules import captf_module
from tests.system.tenant import Tenant

from captf_controllers.localenv.manifests import CLUSTER_IMAGE, MACHINE_IMAGE

EXISTING = Path(__file__).with_name("existing")
CONNECTIONS = {
    "name": "var.machine_name",
    "user_data": "base64decode(var.bootstrap_data)",
    "meta_data": "local.cloud_init_metadata",
    "network_config": "local.cloud_init_network_config",
}


@pytest.fixture(scope="module")
def tenant(host: Host, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tenant]:
    folder = tmp_path_factory.mktemp("wrapped")
    existing = shutil.copytree(EXISTING, folder / "existing")
    options = " ".join(f"--connect '{name}={value}'" for name, value in CONNECTIONS.items())
    result = captf_module(f"init --role machine --wrap {existing} {folder}/machine {options}")
    assert result.exit_code == 0, result.stderr
    with running_tenant(
        {MACHINE_IMAGE: folder / "machine"}, Path(host_command("provider")), folder
    ) as tenant:
        tenant.ready_cluster(image=CLUSTER_IMAGE)
        yield tenant


def test_vm_is_created_checked_and_destroyed(tenant: Tenant, host: Host) -> None:
    with (
        relayed_uri(host) as uri,
        Allocator(tenant.client, tenant.namespace, "nodes", ["192.0.2.5"], gateway="192.0.2.1") as allocator,
    ):
        machine = tenant.machine(
            "vm-1",
            image=MACHINE_IMAGE,
            variables={"uri": uri},
            bootstrap="#cloud-config\nruncmd: [join]\n",
            addressesFromPools=[allocator.pool],
        )
        machine.wait_ready()
        assert host.virsh("domstate", "vm-1") == "running"
        assert host.volumes() == ["vm-1-seed.iso", "vm-1.qcow2"]
        assert host.seed_file("vm-1-seed.iso", "user-data") == "#cloud-config\nruncmd: [join]\n"
        assert yaml.safe_load(host.seed_file("vm-1-seed.iso", "meta-data"))["local-hostname"] == "vm-1"
        network = yaml.safe_load(host.seed_file("vm-1-seed.iso", "network-config"))
        assert network["ethernets"]["eth0"]["addresses"] == ["192.0.2.5/24"]

        check_drift(machine)
        machine.wait_condition("DriftDetected", "False/NoDrift")

        host.virsh("destroy", "vm-1")
        check_drift(machine)
        machine.wait(
            lambda _: machine.condition("DriftDetected")["status"] == "True", "reports the stopped VM"
        )

        machine.delete()
        machine.wait_deleted()
        assert (host.domains(), host.volumes()) == ([], [])
        tenant.wait(lambda: not allocator.allocated(), "the address is released")
