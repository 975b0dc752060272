"""The outputs of a module of each role."""

from __future__ import annotations

import json
from typing import Any

from captf_controllers.state.parsing import Output

RUNNING = {"state": "running", "healthy": True}
CLUSTER = {
    "control_plane_endpoint": {"host": "api.example.com", "port": 6443},
    "failure_domains": [{"name": "b", "control_plane": False, "attributes": {"k": "v"}}, {"name": "a"}],
    "exports": {"network_id": "net-1"},
    "health": RUNNING,
}
POOL = {
    "provider_id": "group",
    "provider_id_list": ["b", "a", "b"],
    "replicas": 0,
    "instances": [{"provider_id": "a", "instance_id": "i-1", "state": "running"}, {"provider_id": "b"}],
    "health": RUNNING,
}


def outputs(values: dict[str, Any]) -> dict[str, Output]:
    """Return root outputs, omitting null values as Terraform does."""
    return {
        name: Output(json.dumps(value).encode(), b'"dynamic"', True)
        for name, value in values.items()
        if value is not None
    }
