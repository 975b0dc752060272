"""An additional worker of the demo cluster that has addresses from the in-cluster IPAM provider."""

from __future__ import annotations

from tests.e2e.cluster import Cluster, is_true, status
from tests.e2e.demo import Demo
from tests.e2e.ipam import create_pool

from captf_controllers.api import labels
from captf_controllers.api.kinds import API_VERSION, GROUP, IP_ADDRESS, IP_ADDRESS_CLAIM, MACHINE
from captf_runtime.objects import name_of

NAME = "static"
LOCAL = ["192.0.2.10"]
#: clusterctl deletes unrelated objects in random order, so each further claim makes a wrong order more likely to show.
GLOBAL = [f"198.51.100.{host}" for host in range(10, 14)]


class StaticMachine:
    """A Machine without a MachineSet. Its TerraformMachine, bootstrap Secret and two pools have the same name."""

    def __init__(self, demo: Demo) -> None:
        self._demo = demo

    def create(self) -> None:
        """Create the Machine and wait until it runs."""
        demo = self._demo
        local = create_pool(demo.management, demo.namespace, NAME, LOCAL)
        shared = create_pool(demo.management, "", NAME, GLOBAL)
        pools = [local, *[shared] * len(GLOBAL)]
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
            "spec": {"source": {"image": demo.images.machine}, "addressesFromPools": pools},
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
        # The provider gives out the lowest free address, so a claim that lost its address now gets another one.
        create_pool(demo.management, demo.namespace, NAME, ["192.0.2.2-192.0.2.10"])
        create_pool(demo.management, "", NAME, ["198.51.100.2-198.51.100.13"])

    def until_moved(self, source: Cluster) -> None:
        """Wait until the target reserves all addresses, and check that the source keeps those of the global pool."""
        target = self._demo.management

        def is_reserved() -> bool:
            machine = target.get("terraformmachine", self._demo.namespace, NAME)
            addresses = sorted(item["address"] for item in status(machine).get("addresses", ()))
            return is_true(machine, "DependenciesReady") and addresses == LOCAL + GLOBAL

        target.until("the machine has found its claims", is_reserved)
        assert self._reserved(target) == LOCAL + GLOBAL
        self._until_no_claim(source)
        assert self._reserved(source) == GLOBAL

    def delete(self, source: Cluster) -> None:
        """Delete the Machine and wait until its addresses are released. Then clean up the source of the last move."""
        demo = self._demo
        home = demo.management
        demo.machines -= 1
        for resource in (MACHINE.resource, "secret"):
            home.kubectl("delete", resource, NAME, "-n", demo.namespace, "--ignore-not-found", "--wait=false")
        demo.until_running()
        self._until_no_claim(home)
        home.until("the addresses are released", lambda: not self._reserved(home))

        for name in map(name_of, source.list(IP_ADDRESS.resource, demo.namespace)):
            source.client.patch(IP_ADDRESS, name, {"metadata": {"finalizers": None}}, demo.namespace)
            source.client.delete(IP_ADDRESS, name, demo.namespace, propagation_policy="Background")
        for cluster in (home, source):
            pools = "inclusterippools,globalinclusterippools"
            cluster.kubectl("delete", pools, NAME, "-n", demo.namespace, "--ignore-not-found")

    def _reserved(self, cluster: Cluster) -> list[str]:
        found = cluster.list(IP_ADDRESS.resource, self._demo.namespace)
        return sorted(address["spec"]["address"] for address in found)

    def _until_no_claim(self, cluster: Cluster) -> None:
        cluster.until(
            "no claim is left", lambda: not cluster.list(IP_ADDRESS_CLAIM.resource, self._demo.namespace)
        )
