"""Builds the objects that a user or Cluster API would create, with the image references of the local environment."""

from __future__ import annotations

import base64

from captf_controllers.api.kinds import (
    CAPI_GROUP,
    CLUSTER,
    GROUP,
    MACHINE,
    MACHINE_POOL,
    TERRAFORM_CLUSTER,
    TERRAFORM_CLUSTER_IDENTITY,
    TERRAFORM_MACHINE,
    TERRAFORM_MACHINE_POOL,
)
from captf_runtime.objects import NAMESPACE, SECRET, Kind, Object, name_of, uid_of

DEFAULT_NAMESPACE = "tour"
SYSTEM_NAMESPACE = "captf-system"
CLUSTER_NAME = "demo"
IDENTITY = "demo-cloud"
CLUSTER_IMAGE = "example.com/captf/cluster:v1"
MACHINE_IMAGE = "example.com/captf/machine:v1"
POOL_IMAGE = "example.com/captf/machinepool:v1"
RUNNER_IMAGE = "example.com/captf/manager:tour"


def namespace(name: str) -> Object:
    return _object(NAMESPACE, name)


def secret(name: str, namespace: str, data: dict[str, str]) -> Object:
    encoded = {key: base64.b64encode(value.encode()).decode() for key, value in data.items()}
    return _object(SECRET, name, namespace, type="Opaque", data=encoded)


def identity(*, secret_name: str = "cloud-credentials") -> Object:
    """Return a TerraformClusterIdentity that every namespace may use."""
    spec = {
        "secretRef": {"name": secret_name, "namespace": SYSTEM_NAMESPACE},
        "allowedNamespaces": {"selector": {}},
    }
    return _object(TERRAFORM_CLUSTER_IDENTITY, IDENTITY, spec=spec)


def cluster(name: str = CLUSTER_NAME, namespace: str = DEFAULT_NAMESPACE) -> Object:
    """Return a Cluster that refers to the TerraformCluster with the same name."""
    spec = {
        "infrastructureRef": {"apiGroup": GROUP, "kind": TERRAFORM_CLUSTER.kind, "name": name},
        "controlPlaneRef": {
            "apiGroup": f"controlplane.{CAPI_GROUP}",
            "kind": "KubeadmControlPlane",
            "name": f"{name}-control-plane",
        },
    }
    return _object(CLUSTER, name, namespace, spec=spec)


def machine(name: str, *, cluster_name: str = CLUSTER_NAME, namespace: str = DEFAULT_NAMESPACE) -> Object:
    """Return a Machine, as a MachineDeployment would create it."""
    spec = {
        "clusterName": cluster_name,
        "version": "v1.34.2",
        "bootstrap": {"dataSecretName": f"{name}-bootstrap"},
        "infrastructureRef": {"apiGroup": GROUP, "kind": TERRAFORM_MACHINE.kind, "name": name},
    }
    return _object(MACHINE, name, namespace, cluster_name, spec=spec)


def machine_pool(
    name: str, *, replicas: int = 2, cluster_name: str = CLUSTER_NAME, namespace: str = DEFAULT_NAMESPACE
) -> Object:
    """Return a MachinePool that refers to the TerraformMachinePool with the same name."""
    template = machine(name, cluster_name=cluster_name)["spec"]
    template["infrastructureRef"]["kind"] = TERRAFORM_MACHINE_POOL.kind
    spec = {"clusterName": cluster_name, "replicas": replicas, "template": {"spec": template}}
    return _object(MACHINE_POOL, name, namespace, cluster_name, spec=spec)


def terraform_cluster(owner: Object, namespace: str = DEFAULT_NAMESPACE, **spec: object) -> Object:
    spec = {"source": {"image": CLUSTER_IMAGE}, "identityRef": {"name": IDENTITY}, **spec}
    return _owned(TERRAFORM_CLUSTER, owner, namespace, spec)


def terraform_machine(owner: Object, namespace: str = DEFAULT_NAMESPACE, **spec: object) -> Object:
    return _owned(TERRAFORM_MACHINE, owner, namespace, {"source": {"image": MACHINE_IMAGE}, **spec})


def terraform_machine_pool(owner: Object, namespace: str = DEFAULT_NAMESPACE, **spec: object) -> Object:
    return _owned(TERRAFORM_MACHINE_POOL, owner, namespace, {"source": {"image": POOL_IMAGE}, **spec})


def _owned(kind: Kind, owner: Object, namespace: str, spec: Object) -> Object:
    """Return an object with the cluster name label and the owner reference that Cluster API would set."""
    name = name_of(owner)
    obj = _object(kind, name, namespace, owner["spec"].get("clusterName", name), spec=spec)
    obj["metadata"]["ownerReferences"] = [
        {"apiVersion": owner["apiVersion"], "kind": owner["kind"], "name": name, "uid": uid_of(owner)}
    ]
    return obj


def _object(kind: Kind, name: str, namespace: str = "", cluster_name: str = "", **content: object) -> Object:
    metadata: Object = {"name": name}
    if namespace:
        metadata["namespace"] = namespace
    if cluster_name:
        metadata["labels"] = {"cluster.x-k8s.io/cluster-name": cluster_name}
    return {"apiVersion": kind.api_version, "kind": kind.kind, "metadata": metadata, **content}
