"""The commands of "Maintain hosts" in docs/machine-health.md, with the real manager and a stand-in for libvirt.

`tests/libvirt` takes the same steps on a real libvirtd. `tests/chaos` migrates and restores VMs.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from tests.support.paths import REPOSITORY
from tests.system.tenant import Workload
from tests.system.vm_modules.platforms import StandIn
from tests.system.vm_modules.user import User

from captf_controllers.api.annotations import USE_CURRENT
from captf_controllers.api.kinds import CLUSTER, MACHINE
from captf_controllers.localenv import manifests
from captf_controllers.localenv.manifests import CLUSTER_IMAGE, MACHINE_IMAGE

pytestmark = pytest.mark.long

PAGE = (REPOSITORY / "docs/machine-health.md").read_text()
COMMANDS = re.findall(r"(?m)(?:^ *|`)((?:kubectl|captf) [^`\n]*\$namespace[^`\n]*)", PAGE)
HOSTS = {name: f"qemu+ssh://{name}.invalid/system" for name in ("kvm1", "kvm2")}


@dataclass
class Site:
    """A cluster with two hosts."""

    user: User
    libvirt: StandIn
    cluster: Workload

    def run(self, part: str, name: str = "") -> str:
        """Run the page's only command that contains `part`."""
        (command,) = (each for each in COMMANDS if part in each)
        return self.user.run(f"namespace=default cluster={self.cluster.name} name={name}\n{command}")

    def ready_machine(self, name: str, **spec: str) -> Workload:
        tenant = self.cluster.tenant
        owner = manifests.machine(name, namespace=tenant.namespace)
        owner["spec"] |= spec
        tenant.ensure(MACHINE, owner)
        machine = tenant.machine(name, image=MACHINE_IMAGE, variables={"image": "/images/base.qcow2"})
        machine.wait_ready()
        return machine

    def wait_for_hosts(self, hosts: dict[str, str]) -> None:
        self.cluster.wait(lambda obj: obj["status"]["exports"] == {"hosts": hosts}, "exports the hosts")
        assert [domain["name"] for domain in self.cluster.status["failureDomains"]] == list(hosts)


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    user = User(tmp_path / "home")
    libvirt = StandIn("libvirt", tmp_path / "platform")
    with user.installation("libvirt", libvirt.mirror, libvirt.runtime) as tenant:
        tenant.prepare()
        endpoint = {"host": "192.0.2.2", "port": 6443}
        cluster = tenant.ready_cluster(
            image=CLUSTER_IMAGE, variables={"hosts": HOSTS}, controlPlaneEndpoint=endpoint
        )
        yield Site(user, libvirt, cluster)


def test_hosts_are_rebooted_evacuated_and_given_a_new_address(site: Site) -> None:
    """The steps share their machines, because each Job takes seconds."""
    old = site.ready_machine("old", failureDomain="kvm1")
    assert site.run("kubectl get", "old").split() == ["NAME", "HOST", "old", "kvm1"]
    reboot(site, old)

    site.run("kubectl patch terraformcluster")
    site.wait_for_hosts({"kvm2": HOSTS["kvm2"]})
    new = site.ready_machine("new")
    assert site.libvirt.libvirt_host_of("default_old") == "kvm1.invalid"
    assert site.libvirt.libvirt_host_of("default_new") == "kvm2.invalid"
    delete_with_a_snapshot(site, old)
    assert site.libvirt.resources() == ["default_new", "default_new-seed.iso", "default_new.qcow2"]

    change_address(site, new)
    new.delete()
    new.wait_deleted()
    assert site.libvirt.resources() == []


def reboot(site: Site, machine: Workload) -> None:
    site.run("kubectl patch clusters")
    machine.wait(lambda _: machine.condition("Paused")["status"] == "True", "is paused")
    machine.tenant.client.patch(CLUSTER, site.cluster.name, {"spec": {"paused": False}}, "default")
    machine.wait(lambda _: machine.condition("Paused")["status"] == "False", "is resumed")


def delete_with_a_snapshot(site: Site, machine: Workload) -> None:
    before = site.libvirt.resources()
    site.libvirt.set_snapshots(f"default_{machine.name}")
    machine.delete()
    machine.wait_condition("ApplyJobSucceeded", "False/DestroyFailed", containing="with 1 snapshots")
    assert site.libvirt.resources() == before
    site.libvirt.set_snapshots()
    site.run("captf retry", machine.name)
    machine.wait_deleted()


def change_address(site: Site, machine: Workload) -> None:
    site.libvirt.set_unreachable(HOSTS["kvm2"])
    hosts = {"kvm2": HOSTS["kvm2"].replace("ssh", "tls")}
    site.cluster.set_variables(hosts=hosts)
    site.wait_for_hosts(hosts)
    site.run("captf refresh", machine.name)
    machine.wait_condition("DriftJobSucceeded", "False/DriftJobFailed")
    assert f"{USE_CURRENT}=exports" in machine.tenant.captf("why", "terraformmachine", machine.name)
    site.run("kubectl annotate", machine.name)
