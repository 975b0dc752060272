"""The stand-in for a workload cluster: a hypervisor, and an API server in which each VM registers a Node."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Literal

from tests.support.cluster_api import build
from tests.support.cluster_api.polling import polling
from tests.support.private_network import private_network
from tests.system.hypervisor import Hypervisor

from captf_controllers.localenv.environment import find_runtime
from captf_runtime.client import Client
from captf_runtime.objects import NODE, Object, format_time, name_of
from captf_runtime.testing.programs import require
from captf_runtime.testing.real_control_plane import RealControlPlane

KUBERNETES_VERSION = "v1.34.3"
Readiness = Literal["True", "False", "Unknown"]


class WorkloadCluster:
    """The VMs and Nodes of all Clusters of a test. A VM and its Node have the name of their Machine.

    Attributes:
        hypervisor: The resources that `machine.tf` and `pool.tf` create.
        kubeconfig: The administrator's kubeconfig of the API server that has the Nodes.
    """

    def __init__(self, hypervisor: Hypervisor, kubeconfig: Path, client: Client) -> None:
        self.hypervisor = hypervisor
        self.kubeconfig = kubeconfig
        self.client = client
        self._joined: set[str] = set()

    def vms(self) -> list[str]:
        """Return the names of the VMs."""
        return sorted(name for name in self.hypervisor.vms().values() if ":" not in name)

    def disks(self) -> dict[str, int]:
        """Return the ID of each data disk by the name of its VM."""
        names = self.hypervisor.vms().items()
        return {name.removesuffix(":disk"): id_ for id_, name in names if name.endswith(":disk")}

    def addresses(self) -> dict[str, str]:
        """Return the address of each network interface by the name of its VM."""
        return dict(name.split(":nic:") for name in self.hypervisor.vms().values() if ":nic:" in name)

    def nodes(self) -> list[str]:
        """Return the names of the Nodes."""
        return sorted(map(name_of, self.client.list(NODE)))

    def delete_vm(self, name: str) -> None:
        """Delete a VM without Terraform, and leave its disk. Its Node stops reporting."""
        (id_,) = (id_ for id_, found in self.hypervisor.vms().items() if found == name)
        self.hypervisor.delete(id_)
        self.report(name, "Unknown")

    def delete_resources(self, name: str) -> None:
        """Delete a VM, its disk and its network interface without Terraform."""
        for id_, found in self.hypervisor.vms().items():
            if found.partition(":")[0] == name:
                self.hypervisor.delete(id_)

    def report(self, name: str, ready: Readiness, *, seconds_ago: int = 0) -> None:
        """Set a Node's condition `Ready`. An earlier transition time lets the timeouts of a health check expire."""
        status = {"conditions": _conditions(ready, seconds_ago)}
        self.client.patch(NODE, name, {"status": status}, subresource="status")

    def register_nodes(self) -> None:
        """Register the Node of each new VM once, as its kubelet does."""
        # The provider may be writing or deleting one of the files.
        with suppress(ValueError, FileNotFoundError):
            addresses = self.addresses()
            for name in set(self.vms()).intersection(addresses) - self._joined:
                self.client.create(NODE, _node(name, addresses[name]))
                self._joined.add(name)


def _node(name: str, address: str) -> Object:
    labels = {"node-role.kubernetes.io/control-plane": ""} if "-control-plane-" in name else {}
    return {
        "metadata": {"name": name, "labels": labels},
        "spec": {"providerID": f"captf://{name}"},
        "status": {
            "conditions": _conditions("True", 0),
            "addresses": [{"type": "InternalIP", "address": address}],
            "nodeInfo": {"kubeletVersion": KUBERNETES_VERSION},
        },
    }


def _conditions(ready: Readiness, seconds_ago: int) -> list[Object]:
    is_silent = ready == "Unknown"
    pressure = "Unknown" if is_silent else "False"
    statuses = {"Ready": ready} | dict.fromkeys(("MemoryPressure", "DiskPressure", "PIDPressure"), pressure)
    details = {
        "reason": "NodeStatusUnknown" if is_silent else "KubeletReport",
        "message": "Kubelet stopped posting node status." if is_silent else "",
        "lastTransitionTime": format_time(datetime.now(UTC) - timedelta(seconds=seconds_ago)),
    }
    return [{"type": type_, "status": status, **details} for type_, status in statuses.items()]


@contextmanager
def workload_cluster(folder: Path) -> Iterator[WorkloadCluster]:
    """Enter a private network, and run a workload cluster whose VMs are in `folder` until the block exits.

    Raises:
        ProgramMissing: Cluster API is not built, a binary cannot be installed, or the user is not root.
    """
    build.manager(build.CORE)
    # The private network cannot download these.
    find_runtime()
    for program in ("kubectl", "etcd", "kube-apiserver", "kube-controller-manager"):
        require(program)
    with ExitStack() as stack:
        stack.enter_context(private_network())
        plane = stack.enter_context(RealControlPlane(controllers=False))
        client = stack.enter_context(Client.from_config(kubeconfig=plane.kubeconfig))
        workload = WorkloadCluster(Hypervisor(folder / "hypervisor"), plane.kubeconfig, client)
        stack.enter_context(polling(workload.register_nodes))
        yield workload
