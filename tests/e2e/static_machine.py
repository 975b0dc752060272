"""An additional worker of the demo cluster that has an address from IPAM."""

from __future__ import annotations

from tests.e2e.cluster import Cluster, is_true, status
from tests.e2e.demo import Demo
from tests.support.ipam import Allocator, pool_ref

from captf_controllers.api import labels
from captf_controllers.api.kinds import API_VERSION, GROUP, IP_ADDRESS, IP_ADDRESS_CLAIM, MACHINE

NAME = "static"
ADDRESS = "192.0.2.10"


class StaticMachine:
    """A Machine without a MachineSet. Its TerraformMachine, bootstrap Secret and address pool have the same name."""

    def __init__(self, demo: Demo) -> None:
        self._demo = demo
        self._free = [ADDRESS]

    def allocator(self, cluster: Cluster) -> Allocator:
        """Return the IPAM provider of a management cluster."""
        return Allocator(cluster.client, self._demo.namespace, NAME, self._free)

    def create(self) -> None:
        """Create the Machine and wait until it runs. The pools are empty afterwards, so a lost address stays lost."""
        demo = self._demo
        metadata = {"name": NAME, "namespace": demo.namespace, "labels": {labels.CLUSTER_NAME: demo.name}}
        bootstrap = {
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": metadata | {"labels": {labels.CLUSTER_NAME: demo.name, labels.MOVE: ""}},
            "stringData": {"value": "#cloud-config\n{}\n"},
        }
        infrastructure = {
            "apiVersion": API_VERSION,
            "kind": "TerraformMachine",
            "metadata": metadata,
            "spec": {"source": {"image": demo.images.machine}, "addressesFromPools": [pool_ref(NAME)]},
        }
        machine = {
            "apiVersion": MACHINE.api_version,
            "kind": MACHINE.kind,
            "metadata": metadata,
            "spec": {
                "clusterName": demo.name,
                "version": demo.of("machine")[0]["spec"]["version"],
                "bootstrap": {"dataSecretName": NAME},
                "infrastructureRef": {"apiGroup": GROUP, "kind": "TerraformMachine", "name": NAME},
            },
        }
        demo.apply([bootstrap, infrastructure, machine])
        demo.machines += 1
        demo.until_running()
        self._free.clear()

    def until_moved(self, source: Cluster) -> None:
        """Wait until the address is reserved on the new management cluster, and only there."""
        target = self._demo.management

        def is_reserved() -> bool:
            machine = target.get("terraformmachine", self._demo.namespace, NAME)
            addresses = [item["address"] for item in status(machine).get("addresses", ())]
            return is_true(machine, "DependenciesReady") and addresses == [ADDRESS]

        target.until("the machine has found its claim", is_reserved)
        assert list(self.allocator(target).allocated().values()) == [ADDRESS]
        self._until_no_claim(source)

    def delete(self) -> None:
        """Delete the Machine, and wait until its address is released."""
        demo = self._demo
        demo.machines -= 1
        for resource in (MACHINE.resource, "secret"):
            demo.management.kubectl(
                "delete", resource, NAME, "-n", demo.namespace, "--ignore-not-found", "--wait=false"
            )
        demo.until_running()
        self._until_no_claim(demo.management)

    def _until_no_claim(self, cluster: Cluster) -> None:
        kinds = (IP_ADDRESS_CLAIM, IP_ADDRESS)
        cluster.until(
            "no claim and no address is left",
            lambda: not any(cluster.list(kind.resource, self._demo.namespace) for kind in kinds),
        )
