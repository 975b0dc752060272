"""The Cluster that the scenarios use, created from the release's templates."""

from __future__ import annotations

import json
from dataclasses import dataclass

import yaml
from tests.e2e.cluster import Cluster, is_true, status
from tests.e2e.images import Images
from tests.e2e.simulated_nodes import EXTERNAL_ETCD, KUBERNETES_VERSION, Workload

from captf_runtime.objects import Object

OURS = ("terraformcluster", "terraformmachine", "terraformmachinepool")


@dataclass
class Demo:
    """A Cluster and all its objects in one namespace."""

    management: Cluster
    workload: Workload
    images: Images
    namespace: str
    name: str = "demo"
    #: The expected numbers of Machines and pool members.
    machines: int = 2
    members: int = 1

    def create(self) -> None:
        """Create a control plane, a MachineDeployment and a MachinePool from two flavors of the template."""
        self.management.apply(self.workload.secrets(self.namespace, self.name))
        self.apply(self.generate("") + self.generate("machinepool"))

    def create_from_class(self, **variables: object) -> None:
        """Create a control plane and a MachineDeployment from the release's ClusterClass."""
        self.management.apply(self.workload.secrets(self.namespace, self.name))
        objects = self.generate("topology")
        (cluster,) = [obj for obj in objects if obj["kind"] == "Cluster"]
        cluster["spec"]["topology"]["variables"] += [{"name": k, "value": v} for k, v in variables.items()]
        self.apply(objects)

    def generate(self, flavor: str) -> list[Object]:
        """Return the objects that `clusterctl generate cluster` prints for this cluster."""
        printed = self.management.clusterctl(
            "generate",
            "cluster",
            self.name,
            "--infrastructure=terraform",
            f"--flavor={flavor}",
            f"--target-namespace={self.namespace}",
            f"--kubernetes-version={KUBERNETES_VERSION}",
            "--worker-machine-count=1",
            environment={
                "CLUSTER_MODULE_IMAGE": self.images.cluster,
                "MACHINE_MODULE_IMAGE": self.images.machine,
                "MACHINE_POOL_MODULE_IMAGE": self.images.machinepool,
                # Simulated Nodes miss heartbeats during an outage or a move. That must not replace their Machines.
                "NODE_STARTUP_TIMEOUT_SECONDS": "0",
                "NODE_UNREACHABLE_TIMEOUT_SECONDS": "86400",
            },
        )
        return list(yaml.safe_load_all(printed))

    def apply(self, objects: list[Object]) -> None:
        """Apply manifests with an external etcd, which the simulated workload cluster requires."""
        for obj in objects:
            if obj["kind"] == "KubeadmControlPlane":
                with_external_etcd(obj["spec"])
            if obj["kind"] == "KubeadmControlPlaneTemplate":
                with_external_etcd(obj["spec"]["template"]["spec"])
        self.management.apply(json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    def of(self, kind: str) -> list[Object]:
        """List the Cluster's objects of a kind."""
        return self.management.list(kind, self.namespace, f"cluster.x-k8s.io/cluster-name={self.name}")

    def infrastructure(self) -> list[Object]:
        """List the Cluster's Terraform objects."""
        return [obj for kind in OURS for obj in self.of(kind)]

    def runs(self) -> bool:
        """Return whether every expected Machine and pool member has a Node and every Terraform object is Ready."""
        machines = [status(item) for item in self.of("machine")]
        pools = [status(item) for item in self.of("machinepool")]
        return (
            len(machines) == self.machines
            and all(item.get("phase") == "Running" for item in (*machines, *pools))
            and all((item.get("nodeRef") or {}).get("name") for item in machines)
            and sum(len(item.get("nodeRefs") or []) for item in pools) == self.members
            and all(is_true(item, "Ready") for item in self.infrastructure())
        )

    def until_running(self) -> None:
        """Wait until the cluster is running."""
        what = f"{self.machines} Machines and {self.members} pool members of {self.name} run"
        self.management.until(what, self.runs)

    def delete(self) -> None:
        """Delete the Cluster and wait for the deletion to finish."""
        self.management.kubectl(
            "delete", "cluster", self.name, f"--namespace={self.namespace}", "--wait=false"
        )
        self.management.until(
            f"Cluster {self.name} is gone",
            lambda: self.management.get("cluster", self.namespace, self.name) is None,
        )


def with_external_etcd(control_plane: Object) -> None:
    """Configure a control plane with an external etcd. `Workload.secrets` explains why."""
    kubeadm = control_plane.setdefault("kubeadmConfigSpec", {})
    kubeadm.setdefault("clusterConfiguration", {})["etcd"] = EXTERNAL_ETCD
