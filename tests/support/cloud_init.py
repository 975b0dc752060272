"""Evaluating the `cloud-init.tf` of a machine module with the real runtime."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import yaml

from captf_controllers.authoring.runtime import Runtime

_FIRST: dict[str, object] = {"address": "192.0.2.5", "prefix": 24, "gateway": "192.0.2.1"}
ADDRESSES: dict[str, list[dict[str, object]]] = {
    "DHCP": [],
    "one network": [_FIRST],
    "dual stack": [{"address": "2001:db8::5", "prefix": 64, "gateway": "2001:db8::1"}, _FIRST],
    "two networks": [_FIRST, {"address": "198.51.100.5", "prefix": 25, "gateway": "198.51.100.1"}],
}
_INPUTS = {
    "captf_contract": "v1alpha1",
    "captf_cluster": {"name": "a", "namespace": "a"},
    "captf_object": {"kind": "TerraformMachine", "name": "a-1", "namespace": "a"},
    "captf_tags": {},
    "captf_cluster_outputs": {},
    "machine_name": "a-1",
    "bootstrap_data": "",
    "bootstrap_format": "cloud-config",
    "control_plane": False,
}
_OUTPUT = """
output "values" {
  value = [local.cloud_init_metadata, local.cloud_init_network_config, local.cloud_init_mac_addresses]
}
"""


def cloud_init_values(runtime: Runtime, module: Path, **variables: object) -> tuple[Any, Any, list[str]]:
    """Apply a module without providers, and return its metadata, network configuration and MAC addresses."""
    (module / "values.tf").write_text(_OUTPUT)
    (module / "terraform.tfvars.json").write_text(json.dumps(_INPUTS | variables))
    data = module.absolute().with_name("data")
    runtime.run(module, data, "get")
    runtime.run(module, data, "apply", "-auto-approve", "-input=false")
    state = json.loads((module / "terraform.tfstate").read_text())
    metadata, network, macs = state["outputs"]["values"]["value"]
    return yaml.safe_load(metadata), yaml.safe_load(network), macs
