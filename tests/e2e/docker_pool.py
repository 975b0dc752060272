"""Adds a pool of the Docker modules to a workload cluster."""

from __future__ import annotations

import json

from tests.e2e.real_cluster import NEW_VERSION, RealCluster

from captf_runtime.objects import Object, name_of


def apply_pool(real: RealCluster, replicas: int) -> None:
    """Create the pool of the flavor docker-machinepool, or scale it if it exists."""
    objects = [obj for obj in real.generate("docker-machinepool") if belongs_to_pool(obj)]
    (pool,) = [obj for obj in objects if obj["kind"] == "MachinePool"]
    pool["spec"]["replicas"] = replicas
    pool["spec"]["template"]["spec"]["version"] = NEW_VERSION
    real.management.apply(json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))


def belongs_to_pool(obj: Object) -> bool:
    """Return whether an object of a pool flavor belongs to the pool, and not to the cluster or its control plane."""
    return name_of(obj).endswith(("-workers", "-pool"))
