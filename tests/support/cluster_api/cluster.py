"""A Cluster of the class `terraform-vms`, as its user sees it."""

from __future__ import annotations

import json
from dataclasses import dataclass
from typing import TYPE_CHECKING

from tests.support.cluster_api.providers import CLUSTER_LABEL, CONTROL_PLANE_LABEL
from tests.support.cluster_api.workload import KUBERNETES_VERSION

from captf_controllers.api.kinds import CLUSTER, MACHINE, TERRAFORM_MACHINE, TERRAFORM_MACHINE_POOL
from captf_controllers.localenv import manifests
from captf_controllers.localenv.status import condition
from captf_runtime.objects import Kind, Object, is_deleting, name_of

if TYPE_CHECKING:
    from tests.support.cluster_api.management import ManagementCluster

_GROUP_LABEL = "topology.cluster.x-k8s.io/deployment-name"


def worker_group(name: str, replicas: int, worker_class: str = "workers") -> Object:
    """Return an entry of `spec.topology.workers.machineDeployments`."""
    return {"class": worker_class, "name": name, "replicas": replicas}


@dataclass
class ClassCluster:
    """The file that describes a Cluster. Edit `groups` or `variables`, and call `apply`.

    After a restore, `dataclasses.replace(cluster, management=new)` is the same Cluster in the new management cluster.
    """

    management: ManagementCluster
    name: str
    groups: list[Object]
    variables: Object

    def manifest(self) -> Object:
        defaults = {
            "virtualIP": {"address": "192.0.2.10"},
            "addressesFromPools": [{"name": self.management.ipam.name}],
            "nameServers": ["192.0.2.1"],
            "clusterImage": manifests.CLUSTER_IMAGE,
            "machineImage": manifests.MACHINE_IMAGE,
            "machineVariables": {"hypervisor": str(self.management.workload.hypervisor.folder)},
        }
        topology = {
            "classRef": {"name": "terraform-vms"},
            "version": KUBERNETES_VERSION,
            "controlPlane": {"replicas": 1},
            "workers": {"machineDeployments": self.groups},
            "variables": [
                {"name": name, "value": value} for name, value in (defaults | self.variables).items()
            ],
        }
        network = {"pods": {"cidrBlocks": ["10.244.0.0/16"]}, "services": {"cidrBlocks": ["10.128.0.0/12"]}}
        return {
            "apiVersion": CLUSTER.api_version,
            "kind": CLUSTER.kind,
            "metadata": {"name": self.name},
            "spec": {"clusterNetwork": network, "topology": topology},
        }

    def apply(self) -> str:
        """Apply the Cluster with kubectl, and return the warnings."""
        return self.management.apply(json.dumps(self.manifest()))

    def add_machine(self, name: str, **spec: object) -> None:
        """Create a Machine outside the topology. `spec` adds to the spec of its TerraformMachine."""
        machine = manifests.machine(name, cluster_name=self.name, namespace=self.management.namespace)
        spec |= {
            "source": {"image": manifests.MACHINE_IMAGE},
            "addressesFromPools": [self.management.ipam.pool],
        }
        self._add(machine, TERRAFORM_MACHINE, spec)

    def add_pool(self, name: str) -> None:
        """Create a MachinePool outside the topology, with one member that has a Machine."""
        pool = manifests.machine_pool(
            name, replicas=1, cluster_name=self.name, namespace=self.management.namespace
        )
        spec = {
            "source": {"image": manifests.POOL_IMAGE},
            "machinePoolMachines": True,
            "membershipRefreshIntervalSeconds": 3600,
        }
        self._add(pool, TERRAFORM_MACHINE_POOL, spec)

    def _add(self, owner: Object, kind: Kind, spec: Object) -> None:
        data = {"value": "#cloud-config\n{}\n"}
        bootstrap = manifests.secret(f"{name_of(owner)}-bootstrap", self.management.namespace, data)
        infrastructure = {
            "apiVersion": kind.api_version,
            "kind": kind.kind,
            "metadata": owner["metadata"],
            "spec": spec | {"variables": {"hypervisor": str(self.management.workload.hypervisor.folder)}},
        }
        self.management.apply("\n".join(map(json.dumps, (bootstrap, infrastructure, owner))))

    def objects(self, kind: Kind, group: str = "") -> list[Object]:
        """Return the Cluster's objects of a kind, optionally only those of one worker group."""
        selector = f"{CLUSTER_LABEL}={self.name}" + (f",{_GROUP_LABEL}={group}" if group else "")
        return self.management.client.list(kind, self.management.namespace, label_selector=selector).items

    def wait_for_workers(self, count: int, *, without: str = "", group: str = "") -> list[str]:
        """Wait until there are this many workers and all Machines are Ready. Return the names of the workers.

        Args:
            count: The number of workers.
            without: The name of a Machine that must be gone.
            group: The only worker group whose Machines count.
        """

        def check() -> list[str]:
            machines = self.objects(MACHINE, group)
            workers = sorted(name_of(one) for one in machines if _GROUP_LABEL in one["metadata"]["labels"])
            is_done = all(map(_is_ready, machines)) and len(workers) == count and without not in workers
            return workers if is_done else []

        return self.management.wait(check, f"the Cluster {self.name} has {count} Ready workers")


def _is_ready(machine: Object) -> bool:
    # Cluster API writes the conditions first, then the spec, and then the rest of the status.
    if "nodeRef" not in machine.get("status", {}):
        return False
    # The real control plane manager also demands the pods of etcd and the API server, which do not exist here.
    is_control_plane = CONTROL_PLANE_LABEL in machine["metadata"]["labels"]
    types = ("InfrastructureReady" if is_control_plane else "Ready", "NodeReady")
    statuses = {condition(machine, type_).get("status") for type_ in types}
    return statuses == {"True"} and not is_deleting(machine)
