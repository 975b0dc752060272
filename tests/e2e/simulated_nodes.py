"""Simulates the Nodes of a workload cluster.

The example modules create no servers, so no kubelet joins. For each Machine and pool member with a provider ID from
those modules, this module creates a Node that stays Ready. For a control plane machine it also creates kubeadm's
static pods. Cluster API deletes the Nodes.
"""

from __future__ import annotations

import itertools
import json
import re
import threading
from base64 import b64decode
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path

import trustme
from tests.e2e.cluster import Cluster

from captf_controllers.api.kinds import MACHINE, MACHINE_POOL
from captf_runtime.client import AlreadyExists, ApiError, Client, NotFound, TransportError
from captf_runtime.clock import SYSTEM_CLOCK
from captf_runtime.objects import (
    LEASE,
    NODE,
    POD,
    SECRET,
    Object,
    format_micro_time,
    format_time,
    labels_of,
    name_of,
)

#: The prefix of the example modules' provider IDs. Other machines are ignored.
OURS = "noop:///"
E2E_LABEL = "e2e.captf.io/simulated"
CONTROL_PLANE = "node-role.kubernetes.io/control-plane"
COMPONENTS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")
#: A Node whose Lease is not renewed for 40 seconds becomes NotReady.
SECONDS_BETWEEN_HEARTBEATS = 10


class Workload(Cluster):
    """The API server that simulates the workload cluster of every scenario.

    Args:
        kubeconfig: A kubeconfig that works on this machine and in the pods of the management cluster.
    """

    def __init__(self, kubeconfig: Path) -> None:
        super().__init__(kubeconfig)
        self._access = self.kubectl("config", "view", "--raw", "--minify", "--flatten", "--output=json")
        self._ca = trustme.CA()

    def secrets(self, namespace: str, cluster: str) -> str:
        """Return the Secrets with which Cluster API reaches this API server. Apply them before the Cluster.

        The control plane must use `EXTERNAL_ETCD`. Otherwise Cluster API would check etcd members that do not exist.
        """
        leaf = self._ca.issue_cert("etcd")
        certificate = self._ca.cert_pem.bytes().decode()
        key = self._ca.private_key_pem.bytes().decode()
        client = {
            "tls.crt": leaf.cert_chain_pems[0].bytes().decode(),
            "tls.key": leaf.private_key_pem.bytes().decode(),
        }
        data = {
            "kubeconfig": {"value": self._access},
            "etcd": {"tls.crt": certificate, "tls.key": key},
            "apiserver-etcd-client": client,
        }
        items = [
            {
                "apiVersion": "v1",
                "kind": "Secret",
                "metadata": {
                    "name": f"{cluster}-{purpose}",
                    "namespace": namespace,
                    "labels": {
                        "cluster.x-k8s.io/cluster-name": cluster,
                        "clusterctl.cluster.x-k8s.io/move": "",
                    },
                },
                "stringData": content,
            }
            for purpose, content in data.items()
        ]
        return json.dumps({"apiVersion": "v1", "kind": "List", "items": items})

    @contextmanager
    def simulate_nodes(self, *managements: Cluster) -> Iterator[None]:
        """Create Nodes for the machines of these management clusters while the context is open."""
        clients = [Client.from_config(kubeconfig=cluster.kubeconfig) for cluster in managements]
        workload_client = Client.from_config(kubeconfig=self.kubeconfig)
        self._prepare(workload_client)
        ended = threading.Event()

        def simulate() -> None:
            for second in itertools.count():
                if ended.wait(1.0):
                    return
                for client in clients:
                    try:
                        _join_all(client, workload_client, heartbeat=second % SECONDS_BETWEEN_HEARTBEATS == 0)
                    except (ApiError, TransportError) as error:
                        print(f"        (the node simulator will retry: {error})", flush=True)

        thread = threading.Thread(target=simulate, name="node simulator", daemon=True)
        thread.start()
        try:
            yield
        finally:
            ended.set()
            thread.join()
            self.remove_nodes()
            of_system = ["--namespace=kube-system", "--selector", E2E_LABEL]
            self.kubectl("delete", "configmap", *of_system, "--wait=false")
            for client in (*clients, workload_client):
                client.close()

    def remove_nodes(self) -> None:
        """Delete all simulated Nodes and their static pods. Cluster API leaves those of a deleted Cluster."""
        self.kubectl("delete", "node,pod", "--namespace=kube-system", "--selector", E2E_LABEL, "--force")

    def _prepare(self, workload_client: Client) -> None:
        """Create the kubeadm ConfigMap, which Cluster API expects in a running control plane."""
        if self.get("configmap", "kube-system", "kubeadm-config") is None:
            self.apply(json.dumps(KUBEADM_CONFIG))


#: The version that the simulated cluster reports. No Kubernetes of this version runs.
KUBERNETES_VERSION = "v1.34.0"
#: With this `clusterConfiguration.etcd`, a KubeadmControlPlane does not check etcd members.
EXTERNAL_ETCD = {
    "external": {
        "endpoints": ["https://etcd.invalid:2379"],
        "caFile": "/etc/kubernetes/pki/etcd/ca.crt",
        "certFile": "/etc/kubernetes/pki/apiserver-etcd-client.crt",
        "keyFile": "/etc/kubernetes/pki/apiserver-etcd-client.key",
    }
}

KUBEADM_CONFIG = {
    "apiVersion": "v1",
    "kind": "ConfigMap",
    "metadata": {"name": "kubeadm-config", "namespace": "kube-system", "labels": {E2E_LABEL: "true"}},
    "data": {
        "ClusterConfiguration": "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\n"
        f"kubernetesVersion: {KUBERNETES_VERSION}\n"
    },
}


def _join_all(management: Client, workload_client: Client, *, heartbeat: bool) -> None:
    """Create missing Nodes. If `heartbeat` is true, also renew the heartbeat of every Node."""
    if heartbeat:
        _prolong_tokens(workload_client)
    nodes = {name_of(node): node for node in workload_client.list(NODE, label_selector=E2E_LABEL).items}
    for machine in management.list(MACHINE).items:
        if "deletionTimestamp" in machine["metadata"]:
            continue
        control_plane = "cluster.x-k8s.io/control-plane" in labels_of(machine)
        version = machine["spec"].get("version", "")
        provider_id = machine["spec"].get("providerID", "")
        _join(workload_client, nodes, provider_id, version, control_plane=control_plane, heartbeat=heartbeat)
    for pool in management.list(MACHINE_POOL).items:
        if "deletionTimestamp" in pool["metadata"]:
            continue
        version = pool["spec"]["template"]["spec"].get("version", "")
        for provider_id in pool["spec"].get("providerIDList") or []:
            _join(workload_client, nodes, provider_id, version, control_plane=False, heartbeat=heartbeat)


def _prolong_tokens(workload_client: Client) -> None:
    """Extend bootstrap tokens. A rotated token would start a pool apply in the middle of an unrelated scenario."""
    ends = format_time(SYSTEM_CLOCK.now() + timedelta(minutes=15))
    for token in workload_client.list(
        SECRET, "kube-system", field_selector="type=bootstrap.kubernetes.io/token"
    ):
        if b"cluster-api" in b64decode(token["data"].get("description", "")):
            workload_client.patch(SECRET, name_of(token), {"stringData": {"expiration": ends}}, "kube-system")


def _join(
    workload_client: Client,
    nodes: dict[str, Object],
    provider_id: str,
    version: str,
    *,
    control_plane: bool,
    heartbeat: bool,
) -> None:
    if not provider_id.startswith(OURS):
        return
    name = re.sub("[^a-z0-9.-]+", "-", provider_id.removeprefix(OURS))
    node = nodes.get(name)
    if node is None:
        try:
            node = workload_client.create(
                NODE, _node(name, provider_id, version, control_plane=control_plane)
            )
        except AlreadyExists:
            return
        for component in COMPONENTS if control_plane else ():
            _create_static_pod(workload_client, component, name)
    elif not heartbeat:
        return
    _renew_lease(workload_client, node)


def _renew_lease(workload_client: Client, node: Object) -> None:
    """Renew the Node's Lease, as its kubelet would."""
    now = SYSTEM_CLOCK.now()
    name = name_of(node)
    spec = {"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": format_micro_time(now)}
    try:
        workload_client.patch(LEASE, name, {"spec": spec}, "kube-node-lease")
    except NotFound:
        owner = {"apiVersion": "v1", "kind": "Node", "name": name, "uid": node["metadata"]["uid"]}
        meta = {"name": name, "ownerReferences": [owner]}
        workload_client.create(LEASE, {"metadata": meta, "spec": spec}, "kube-node-lease")


def _node(name: str, provider_id: str, version: str, *, control_plane: bool) -> Object:
    now = format_time(SYSTEM_CLOCK.now())
    states = {"Ready": "True", "MemoryPressure": "False", "DiskPressure": "False", "PIDPressure": "False"}
    taints = [
        {"key": "node.cluster.x-k8s.io/uninitialized", "effect": "NoSchedule"},
        # If the API server has a scheduler, real pods must not be scheduled here.
        {"key": E2E_LABEL, "effect": "NoSchedule"},
    ]
    labels = {E2E_LABEL: "true", "kubernetes.io/hostname": name[-63:].lstrip("-.")}
    if control_plane:
        labels[CONTROL_PLANE] = ""
        taints.append({"key": CONTROL_PLANE, "effect": "NoSchedule"})
    return {
        "metadata": {"name": name, "labels": labels},
        "spec": {"providerID": provider_id, "taints": taints},
        "status": {
            "conditions": [
                {
                    "type": kind,
                    "status": status,
                    "reason": "Simulated",
                    "lastHeartbeatTime": now,
                    "lastTransitionTime": now,
                }
                for kind, status in states.items()
            ],
            "nodeInfo": {"kubeletVersion": version},
        },
    }


def _create_static_pod(workload_client: Client, component: str, node: str) -> None:
    """Create the mirror pod of a control plane component. No container runs for it."""
    name = f"{component}-{node}"
    pod = {
        "metadata": {
            "name": name,
            "labels": {E2E_LABEL: "true", "component": component, "tier": "control-plane"},
            "annotations": {"kubernetes.io/config.mirror": "simulated"},
        },
        "spec": {
            "nodeName": node,
            "containers": [{"name": component, "image": "simulated.invalid/component:v1"}],
            "tolerations": [{"operator": "Exists"}],
        },
    }
    try:
        workload_client.create(POD, pod, "kube-system")
    except AlreadyExists:
        pass
    status = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
    workload_client.patch(POD, name, {"status": status}, "kube-system", subresource="status")
