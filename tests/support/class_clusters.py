"""Builds Clusters of the class `terraform-vms`, and settings for their data disks and health checks."""

from __future__ import annotations

from collections.abc import Sequence

from captf_controllers.api.annotations import AUTOSCALER_MAX_SIZE, AUTOSCALER_MIN_SIZE
from captf_runtime.objects import Object

DISKS = {"data_disks_gib": [100]}
STARTUP_ONLY = {"checks": {"nodeStartupTimeoutSeconds": 5400}}


def variables(**values: object) -> list[Object]:
    return [{"name": name, "value": value} for name, value in values.items()]


def overrides(**values: object) -> Object:
    return {"variables": {"overrides": variables(**values)}}


def cluster(
    name: str = "prod",
    *,
    pods: Sequence[str] = ("10.244.0.0/16",),
    services: Sequence[str] = ("10.128.0.0/12",),
    control_plane: Object | None = None,
    workers: Object | None = None,
    **values: object,
) -> Object:
    topology = {
        "classRef": {"name": "terraform-vms"},
        "controlPlane": {"replicas": 1} | (control_plane or {}),
        "workers": {"machineDeployments": [{"name": "workers", "replicas": 2} | (workers or {})]},
        "variables": variables(**{"virtualIP": {"address": "192.168.200.10"}} | values),
    }
    network = {"pods": {"cidrBlocks": list(pods)}, "services": {"cidrBlocks": list(services)}}
    return {"metadata": {"name": name}, "spec": {"clusterNetwork": network, "topology": topology}}


def node_check(type_: str, status: str, field: str = "unhealthyNodeConditions") -> Object:
    return {"checks": {field: [{"type": type_, "status": status, "timeoutSeconds": 900}]}}


def autoscaled(minimum: str = "1", maximum: str = "5") -> Object:
    return {"metadata": {"annotations": {AUTOSCALER_MIN_SIZE: minimum, AUTOSCALER_MAX_SIZE: maximum}}}
