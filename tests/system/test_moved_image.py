"""With Cluster API's real manager, a pool's members survive a new OS image, and a corrected module scales again."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.support.cluster_api import ClassCluster, ManagementCluster, worker_group, workload_cluster

from captf_controllers.api.kinds import MACHINE, MACHINE_POOL, TERRAFORM_MACHINE_POOL
from captf_controllers.localenv import manifests
from captf_controllers.localenv.status import condition
from captf_runtime.objects import Object, is_deleting, name_of, uid_of

POOL = "pool"
CORRECTED_IMAGE = "example.com/tests/corrected-pool:v1"
#: Stands for a data source that looks up the newest OS image, and for an argument that forces a replacement.
NEWEST_IMAGE = """
resource "terraform_data" "image" {
  input = file("${var.hypervisor}/newest-image")
}
"""
LAST_ARGUMENT = "  depends_on = [hv_device.nic]\n"
FORCES_REPLACEMENT = "  lifecycle { replace_triggered_by = [terraform_data.image] }\n"


class Management(ManagementCluster):
    """Has a pool module that replaces its VMs for a new OS image, and a corrected one."""

    def _write_images(self) -> None:
        super()._write_images()
        file = self._modules[manifests.POOL_IMAGE] / "pool.tf"
        corrected = file.read_text() + NEWEST_IMAGE
        assert LAST_ARGUMENT in corrected
        file.write_text(corrected.replace(LAST_ARGUMENT, LAST_ARGUMENT + FORCES_REPLACEMENT))
        self._modules[CORRECTED_IMAGE] = folder = self.folder / "corrected"
        folder.mkdir()
        (folder / "pool.tf").write_text(corrected)
        self._providers[CORRECTED_IMAGE] = self._providers[manifests.POOL_IMAGE]
        self._runtimes[CORRECTED_IMAGE] = self._runtimes[manifests.POOL_IMAGE]


@pytest.mark.long
def test_members_survive_a_moved_image_and_the_corrected_module_scales_again(tmp_path: Path) -> None:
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
        management.wait(
            lambda: condition(pool(cluster), "ApplyJobSucceeded").get("reason") == "DestructivePlanBlocked",
            "the scale-out stops",
        )
        why = management.captf("why", "tfmp", POOL).output
        assert f'hv_vm.member["{first}"] (replace, forced by replace_triggered_by)' in why
        assert ready_members(cluster) == before

        client.patch(
            TERRAFORM_MACHINE_POOL, POOL, {"spec": {"source": {"image": CORRECTED_IMAGE}}}, namespace
        )
        assert before.items() < wait_for_members(cluster, 2).items()
        assert "203.0.113.1" in vm_file.read_text()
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
