"""The Proxmox modules under the real controllers of Cluster API. No node boots, so the tests act as the guests."""

from __future__ import annotations

import base64
import json
import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import yaml
from tests.proxmox.management_cluster import NETWORK_SETUP, ManagementCluster
from tests.proxmox.simulator import IMAGE, Simulator, running_simulator
from tests.support.modules import write_files
from tests.support.paths import REPOSITORY
from tests.support.private_network import private_network
from tests.support.runbooks import runbooks_of

from captf_controllers.api.kinds import CLUSTER, MACHINE
from captf_controllers.localenv.environment import MODULES, LocalEnvironment, find_runtime
from captf_controllers.localenv.status import leftovers
from captf_runtime.client import Client
from captf_runtime.objects import NODE, SECRET, Object, labels_of, name_of
from captf_runtime.testing.programs import require
from captf_runtime.testing.real_control_plane import RealControlPlane
from captf_runtime.testing.waiting import eventually

RUNBOOKS = runbooks_of(REPOSITORY / "docs/vms.md")
SETTINGS = dict(re.findall(r"(\w+)=(\S+)", RUNBOOKS["settings"]))
ENDPOINT = SETTINGS["CONTROL_PLANE_ENDPOINT_IP"]
POOL = """
apiVersion: ipam.cluster.x-k8s.io/v1alpha2
kind: InClusterIPPool
metadata: {name: nodes}
spec: {addresses: [192.0.2.11-192.0.2.20], prefix: 24, gateway: 192.0.2.1}
"""
TIMEOUT = 300


@dataclass(frozen=True)
class Guest:
    """The cloud-init data of a provisioned Machine's VM."""

    name: str
    address: str
    control_plane: bool
    provider_id: str
    user_data: str


@dataclass
class Site:
    """A management cluster and a Proxmox cluster, with an address pool and the credentials of the Proxmox page."""

    folder: Path
    providers: Path
    management: ManagementCluster
    local_env: LocalEnvironment
    proxmox: Simulator

    def shell(self, script: str) -> None:
        environment = self.proxmox.credentials | {
            "PATH": f"{self.providers}:{require('kubectl').parent}:{os.environ['PATH']}",
            "HOME": str(self.folder),
            "KUBECONFIG": str(self.local_env.kubeconfig),
            "CLUSTERCTL_DISABLE_VERSIONCHECK": "true",
        }
        command = ["bash", "-euc", script]
        done = subprocess.run(command, cwd=self.folder, env=environment, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr

    def install(self, distribution: str) -> None:
        for role in ("bootstrap", "controlplane"):
            self.management.install(self.providers / f"{distribution}-{role}")

    def create(self, example: str, variables: str) -> None:
        """Run the commands of docs/vms.md with the simulator's hosts and image."""
        variables += f" CLUSTER_VARIABLES='{json.dumps({'hosts': self.proxmox.hosts})}'"
        variables += f" MACHINE_VARIABLES='{json.dumps({'image': IMAGE})}'"
        generate = RUNBOOKS["generate"].replace("k3s.yaml", f"{example}.yaml")
        self.shell(f"{RUNBOOKS['settings']}export {variables}\n{generate}")

    def machines(self) -> list[Object]:
        return self.local_env.client.list(MACHINE, "default").items

    def guests(self, count: int) -> list[Guest]:
        """Wait until this many Machines are provisioned, and return their guests, control plane first."""

        def provisioned() -> list[Object]:
            found = [each for each in self.machines() if each.get("status", {}).get("addresses")]
            return found if len(found) == count else []

        machines = eventually(provisioned, f"{count} Machines are provisioned", timeout=TIMEOUT, pause=1)
        return sorted(map(self._guest, machines), key=lambda guest: not guest.control_plane)

    def _guest(self, machine: Object) -> Guest:
        """Check that a Machine and its VM agree with each other and with the bootstrap data."""
        name = name_of(machine)
        user, meta, network = (
            self.proxmox.snippet(part, name).read_text() for part in ("user", "meta", "network")
        )
        secret = self.local_env.client.get(SECRET, machine["spec"]["bootstrap"]["dataSecretName"], "default")
        assert user == decode(secret["data"]["value"])
        metadata = yaml.safe_load(meta)
        assert (metadata["local-hostname"], metadata["provider-id"]) == (name, machine["spec"]["providerID"])
        address = yaml.safe_load(network)["ethernets"]["eth0"]["addresses"][0].removesuffix("/24")
        reported = {each["type"]: each["address"] for each in machine["status"]["addresses"]}
        assert reported == {"InternalIP": address, "Hostname": name}
        control_plane = "cluster.x-k8s.io/control-plane" in labels_of(machine)
        return Guest(name, address, control_plane, metadata["provider-id"], user)

    def join(self, workload: Client, guest: Guest, provider_id: str) -> None:
        """Register a guest's Node, and wait until Cluster API has matched it with the Machine."""
        labels = {"node-role.kubernetes.io/control-plane": "true"} if guest.control_plane else {}
        node = {
            "metadata": {"name": guest.name, "labels": labels},
            "spec": {"providerID": provider_id},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]},
        }
        workload.create(NODE, node)
        eventually(
            lambda: self.local_env.client.get(MACHINE, guest.name, "default")["status"]["phase"] == "Running",
            f"the Machine {guest.name} has its Node",
            timeout=TIMEOUT,
        )

    def delete(self) -> None:
        """Delete the Cluster, and check that no VM, volume, address or state remains."""
        client = self.local_env.client
        self.management.kubectl("delete", "cluster", SETTINGS["CLUSTER_NAME"], "--wait=false")
        eventually(lambda: not client.list(CLUSTER, "default").items, timeout=TIMEOUT, pause=1)
        assert (self.proxmox.api.vms, self.proxmox.volumes()) == ([], [])
        assert self.management.kubectl("get", "ipaddressclaims,ipaddresses.ipam.cluster.x-k8s.io") == ""
        eventually(lambda: leftovers(client, "default") == [], "CAPTF's objects are deleted")


def decode(text: str) -> str:
    return base64.b64decode(text).decode()


@contextmanager
def running_site(root: Path, providers: Path, mirror: Path) -> Iterator[Site]:
    """Run CAPTF, Cluster API, the IPAM provider and the simulator in a private network until the block exits."""
    runtime = find_runtime()
    for program in ("kubectl", "etcd", "kube-apiserver", "kube-controller-manager"):
        require(program)  # The private network cannot download it.
    images = {role: SETTINGS[f"{role.upper()}_MODULE_IMAGE"] for role in ("cluster", "machine")}
    with ExitStack() as stack:
        stack.enter_context(private_network(NETWORK_SETUP))
        proxmox = stack.enter_context(running_simulator(root / "proxmox"))
        plane = stack.enter_context(RealControlPlane(arguments=["--bind-address=0.0.0.0"]))
        local_env = LocalEnvironment(
            runtime=runtime,
            kubeconfig=plane.kubeconfig,
            modules={image: MODULES / "proxmox" / role for role, image in images.items()},
            providers={images["machine"]: mirror},
        )
        stack.enter_context(local_env)
        management = ManagementCluster(plane, root / "managers", stack)
        management.start_captf(local_env)
        management.install(providers / "capi")
        management.install(providers / "ipam")

        folder = root / "checkout"
        files = {name: proxmox.credentials[name] for name in ("pve-root-ca.pem", "known_hosts")}
        write_files(folder, files | {"id_ed25519": proxmox.credentials["PROXMOX_VE_SSH_PRIVATE_KEY"]})
        (folder / "examples").symlink_to(REPOSITORY / "examples")
        site = Site(folder, providers, management, local_env, proxmox)
        site.shell(runbooks_of(REPOSITORY / "docs/proxmox.md")["credentials"])
        management.kubectl("create", "-f", "-", stdin=POOL)
        yield site
