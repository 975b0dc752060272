"""The names that the test environment uses, and the outputs of a simulated apply."""

from __future__ import annotations

from typing import Any

from captf_controllers.api.kinds import WORKLOAD_KINDS
from captf_runtime.objects import Kind

TEAM = "team-a"
OPERATOR = "captf-system"
IDENTITY = "cloud"
IMAGE = "example.com/modules/x:v1"
DIGEST = "sha256:" + "a" * 64
RUNNER_IMAGE = "example.com/captf/manager:v1"
FOREIGN_FINALIZER = "tests.example.com/keep"
KINDS: dict[str, Kind] = {kind.kind: kind for kind in WORKLOAD_KINDS}

HEALTHY = {"state": "running", "healthy": True, "message": None, "reasons": []}
OUTPUTS: dict[str, dict[str, Any]] = {
    "TerraformCluster": {
        "control_plane_endpoint": {"host": "api.example.com", "port": 6443},
        "failure_domains": [],
        "exports": {"network_id": "net-1"},
        "health": HEALTHY,
    },
    "TerraformMachine": {
        "provider_id": "noop:///m1",
        "addresses": [{"type": "InternalIP", "address": "192.0.2.200"}],
        "failure_domain": None,
        "interruptible": False,
        "health": HEALTHY,
    },
    "TerraformMachinePool": {
        "provider_id": "noop:///pool",
        "provider_id_list": ["noop:///pool/0"],
        "replicas": 1,
        "instances": [],
        "health": HEALTHY,
    },
}
