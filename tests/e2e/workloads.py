"""Pods that the scenarios run in a workload cluster."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager

from tests.e2e.cluster import Cluster, is_true, status

from captf_runtime.objects import POD, Object

NAMESPACE = "default"
PORT = 8080
#: Sends the name of its node to every client. Debian's minimal image has Perl but no web server.
SERVER = (
    f"use IO::Socket::INET; $s = IO::Socket::INET->new(LocalPort => {PORT}, Listen => 5) or die;"
    'while ($c = $s->accept) { print $c "$ENV{NODE}\\n"; close $c }'
)
#: DNS and the Service's iptables rules can lag behind the pods, so the client keeps trying.
CLIENT = f"until timeout 5 bash -c 'cat </dev/tcp/$0/{PORT}' \"$0\" 2>/dev/null; do sleep 1; done"


def pod(name: str, node: str, image: str, *command: str) -> Object:
    """Return a pod that runs one command on a given node."""
    node_name = {"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "namespace": NAMESPACE, "labels": {"app": name}},
        "spec": {
            "nodeName": node,
            "restartPolicy": "Never",
            "terminationGracePeriodSeconds": 1,
            "containers": [{"name": "main", "image": image, "command": list(command), "env": [node_name]}],
        },
    }


@contextmanager
def applied(workload: Cluster, *objects: Object) -> Iterator[None]:
    """Create objects, and delete them when the context ends."""
    manifest = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
    workload.until("the workload cluster accepts the objects", lambda: workload.apply(manifest) is None)
    try:
        yield
    finally:
        workload.kubectl("delete", "--filename=-", "--ignore-not-found", stdin=manifest, check=False)


def call_service(workload: Cluster, image: str, *, client_node: str, server_node: str) -> str:
    """Call a Service by its DNS name from a pod, and return the name of the node that responded."""
    service = {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": "server", "namespace": NAMESPACE},
        "spec": {"selector": {"app": "server"}, "ports": [{"port": PORT}]},
    }
    server = pod("server", server_node, image, "perl", "-e", SERVER)
    client = pod("client", client_node, image, "bash", "-c", CLIENT, f"server.{NAMESPACE}.svc.cluster.local.")
    with applied(workload, service, server, client):
        workload.until(
            "the client has reached the Service",
            lambda: status(workload.get("pod", NAMESPACE, "client")).get("phase") == "Succeeded",
        )
        return workload.kubectl("logs", "client", f"--namespace={NAMESPACE}").strip()


@contextmanager
def protected_deployment(workload: Cluster, image: str, replicas: int, *, avoid: set[str]) -> Iterator[None]:
    """Run the Deployment `spread` with one pod per node, except on `avoid`. Its budget allows one eviction."""
    metadata = {"name": "spread", "namespace": NAMESPACE}
    selector = {"matchLabels": {"app": "spread"}}
    host = "kubernetes.io/hostname"
    required = "requiredDuringSchedulingIgnoredDuringExecution"
    elsewhere = {"matchExpressions": [{"key": host, "operator": "NotIn", "values": sorted(avoid)}]}
    template = {
        "metadata": {"labels": selector["matchLabels"]},
        "spec": {
            "terminationGracePeriodSeconds": 1,
            "containers": [{"name": "main", "image": image, "command": ["sleep", "infinity"]}],
            "affinity": {
                "nodeAffinity": {required: {"nodeSelectorTerms": [elsewhere]}},
                "podAntiAffinity": {required: [{"labelSelector": selector, "topologyKey": host}]},
            },
        },
    }
    deployment = {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": metadata,
        "spec": {"replicas": replicas, "selector": selector, "template": template},
    }
    budget = {
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": metadata,
        "spec": {"minAvailable": replicas - 1, "selector": selector},
    }
    with applied(workload, deployment, budget):
        workload.until("all pods are Ready", lambda: ready_pods(workload) == replicas)
        yield


def ready_pods(workload: Cluster) -> int:
    """Return the number of Ready pods of `protected_deployment`."""
    return int(status(workload.get("deployment", NAMESPACE, "spread")).get("readyReplicas", 0))


@contextmanager
def protected_pod(workload: Cluster, image: str, node: str, *, simulated: bool = False) -> Iterator[None]:
    """Run the pod `protected` on a node. A PodDisruptionBudget blocks its eviction while the context is open.

    The pod itself is left for the drain to evict. On a `simulated` Node, no kubelet starts it or confirms its end.
    """
    budget = {
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": {"name": "protected", "namespace": NAMESPACE},
        "spec": {"minAvailable": 1, "selector": {"matchLabels": {"app": "protected"}}},
    }
    with applied(workload, budget):
        protected = pod("protected", node, image, "sleep", "infinity")
        if simulated:
            protected["spec"] |= {"terminationGracePeriodSeconds": 0, "tolerations": [{"operator": "Exists"}]}
        workload.apply(json.dumps(protected))
        if simulated:
            running = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
            workload.client.patch(POD, "protected", {"status": running}, NAMESPACE, subresource="status")
        workload.until(
            "the pod is Ready", lambda: is_true(workload.get("pod", NAMESPACE, "protected"), "Ready")
        )
        yield
