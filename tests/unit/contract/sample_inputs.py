"""The inputs of a module of each role."""

from __future__ import annotations

import base64
from typing import Any

BOOTSTRAP = base64.b64encode(b"#cloud-config\n").decode()


def common(kind: str, name: str) -> dict[str, Any]:
    return {
        "captf_contract": "v1alpha1",
        "captf_cluster": {"name": "prod", "namespace": "team-a"},
        "captf_object": {"kind": kind, "name": name, "namespace": "team-a"},
        "captf_tags": {
            "captf.io/cluster": "prod",
            "captf.io/namespace": "team-a",
            "captf.io/kind": kind,
            "captf.io/name": name,
            "captf.io/managed-by": "captf",
            "captf.io/template": "",
        },
    }


CLUSTER = {
    **common("TerraformCluster", "prod"),
    "control_plane_endpoint": None,
    "kubernetes_version": None,
    "control_plane_initialized": False,
    "cluster_network": None,
}
MACHINE = {
    **common("TerraformMachine", "m1"),
    "captf_cluster_outputs": {"network_id": "net-1", "note": "a<b & c>d"},
    "machine_name": "m1-x",
    "bootstrap_data": BOOTSTRAP,
    "bootstrap_format": "cloud-config",
    "failure_domain": None,
    "kubernetes_version": "v1.36.2",
    "control_plane": False,
}
POOL = {
    **common("TerraformMachinePool", "workers"),
    "captf_cluster_outputs": {},
    "machinepool_name": "workers",
    "replicas": 3,
    "bootstrap_data": BOOTSTRAP,
    "bootstrap_format": "cloud-config",
    "failure_domains": [],
    "cluster_failure_domains": ["a", "b"],
    "kubernetes_version": None,
    "node_labels": {},
    "autoscaling": {"enabled": False, "min": 0, "max": 0},
}
