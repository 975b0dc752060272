"""With Cluster API's real manager, a pool scales after a new OS image, and its running member keeps its VM."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.support.cluster_api import ClassCluster, ManagementCluster, worker_group, workload_cluster

from captf_controllers.api.kinds import MACHINE, MACHINE_POOL, TERRAFORM_MACHINE_POOL
from captf_controllers.localenv import manifests
from captf_controllers.localenv.status import condition
from captf_runtime.objects import Object, is_deleting, name_of, uid_of

POOL = "pool"
#: Stands for a data source that looks up the newest OS image, and for an argument that forces a replacement.
NEWEST_IMAGE = """
resource "terraform_data" "image" {
  input = file("${var.hypervisor}/newest-image")
}
"""
LAST_ARGUMENT = "  depends_on = [hv_device.nic]\n"
FORCES_REPLACEMENT = "  lifecycle { replace_triggered_by = [terraform_data.image] }\n"


class Management(ManagementCluster):
    """Has a pool module that replaces its VMs for a new OS image."""

    def _write_images(self) -> None:
        super()._write_images()
        file = self._modules[manifests.POOL_IMAGE] / "pool.tf"
        text = file.read_text() + NEWEST_IMAGE
        assert LAST_ARGUMENT in text
        file.write_text(text.replace(LAST_ARGUMENT, LAST_ARGUMENT + FORCES_REPLACEMENT))


@pytest.mark.long
def test_pool_scales_after_a_moved_image_and_keeps_its_member(tmp_path: Path) -> None:
    with workload_cluster(tmp_path) as workload, Management(workload) as management:
        client, namespace = management.client, management.namespace
        newest_image = workload.hypervisor.folder / "newest-image"
        newest_image.write_text("debian-12")
        management.install_class()
        cluster = management.create_cluster([worker_group("workers", 0)])
        cluster.add_pool(POOL)
        (first,) = before = wait_for_members(cluster, 1)
        # A new VM would get the same ID and the same name, but not this address.
        (vm,) = (id_ for id_, name in workload.hypervisor.vms().items() if name == first)
        workload.hypervisor.edit(vm, ips=["203.0.113.1"])
        vm_file = workload.hypervisor.folder / f"{vm}.vm"

        newest_image.write_text("debian-13")
        client.patch(MACHINE_POOL, POOL, {"spec": {"replicas": 2}}, namespace)
        assert before.items() < wait_for_members(cluster, 2).items()
        assert "203.0.113.1" in vm_file.read_text()
        omitted = f'hv_vm.member["{first}"] (replace, forced by replace_triggered_by)'
        assert omitted in condition(pool(cluster), "ApplyJobSucceeded")["message"]
        assert "pendingPlanRef" not in pool(cluster)["status"]


def pool(cluster: ClassCluster) -> Object:
    return cluster.management.client.get(TERRAFORM_MACHINE_POOL, POOL, cluster.management.namespace)


def ready_members(cluster: ClassCluster) -> dict[str, str]:
    """Return the UID of each Machine of the pool whose Node is Ready."""
    return {
        name_of(machine): uid_of(machine)
        for machine in cluster.objects(MACHINE)
        if name_of(machine).startswith(f"{POOL}-") and not is_deleting(machine)
        if condition(machine, "NodeReady").get("status") == "True"
    }


def wait_for_members(cluster: ClassCluster, count: int) -> dict[str, str]:
    cluster.management.wait(lambda: len(ready_members(cluster)) == count, f"the pool has {count} Ready Nodes")
    return ready_members(cluster)
