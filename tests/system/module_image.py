"""Runs the runner on an example module with real Terraform, in the file layout of a pod."""

from __future__ import annotations

import base64
import json
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from tests.support.fake_runtime import FakeImage
from tests.support.paths import REPOSITORY

from captf_controllers.contract import rendering
from captf_controllers.contract.inputs import ADDRESSES_INPUT, CONTRACT_INPUTS
from captf_controllers.localenv.environment import find_runtime, write_runtime

EXAMPLES = REPOSITORY / "examples" / "modules"

BOOTSTRAP = "#cloud-config\nruncmd:\n- kubeadm join --token abcdef.0123456789abcdef\n"

KINDS = {"cluster": "TerraformCluster", "machine": "TerraformMachine", "machinepool": "TerraformMachinePool"}


def contract_inputs(role: str) -> dict[str, Any]:
    """Return a value for each contract input of a role."""
    name = f"my-{role}"
    values: dict[str, Any] = {
        "captf_contract": "v1alpha1",
        "captf_cluster": {"name": "prod", "namespace": "team-a"},
        "captf_object": {"kind": KINDS[role], "name": name, "namespace": "team-a"},
        "captf_tags": {
            "captf.io/cluster": "prod",
            "captf.io/namespace": "team-a",
            "captf.io/kind": KINDS[role],
            "captf.io/name": name,
            "captf.io/managed-by": "captf",
            "captf.io/template": "",
        },
        "captf_cluster_outputs": {"backend_id": "noop-backend-1"},
        "control_plane_endpoint": None,
        "kubernetes_version": "v1.33.0",
        "control_plane_initialized": False,
        "cluster_network": None,
        "machine_name": "web",
        "machinepool_name": "pool",
        "bootstrap_data": base64.b64encode(BOOTSTRAP.encode()).decode(),
        "bootstrap_format": "cloud-config",
        "failure_domain": "fd1",
        "control_plane": False,
        "replicas": 2,
        "failure_domains": [],
        "cluster_failure_domains": ["fd1"],
        "node_labels": {"pool": "a"},
        "autoscaling": {"enabled": False, "min": 0, "max": 0},
    }
    return {key: values[key] for key in CONTRACT_INPUTS[role]}


def render(role: str, values: Mapping[str, Any], backend: Mapping[str, Any]) -> dict[str, Any]:
    """Render the root module as the manager does, but with a different backend."""
    inputs = {
        name: value for name, value in values.items() if name in (*CONTRACT_INPUTS[role], ADDRESSES_INPUT)
    }
    files = rendering.render(role, inputs, {name: values[name] for name in values.keys() - inputs.keys()})
    return json.loads(files.main) | {"terraform": {"backend": backend}}


class ModuleImage(FakeImage):
    """An image with an example module and real Terraform."""

    def __init__(self, directory: Path, role: str = "cluster", runtime: Path | None = None) -> None:
        super().__init__(directory)
        self.role, self.module = role, directory / "module"
        self.backend: dict[str, Any] = {"kubernetes": {}}
        del self.environ["FAKE"]
        self.environ |= {"TF_IN_AUTOMATION": "1", "CHECKPOINT_DISABLE": "1"}
        shutil.copytree(EXAMPLES / role, self.module, dirs_exist_ok=True)
        write_runtime(self.runtime, runtime or find_runtime())
        self.configure()

    def configure(self, **values: Any) -> None:
        """Render the root module with the contract inputs and additional values."""
        merged = contract_inputs(self.role) | values
        self.write_root(render(self.role, merged, self.backend), merged)

    def outputs(self) -> dict[str, Any]:
        """Return the output values in the state file."""
        state = json.loads(self.state_file.read_bytes())
        return {name: output["value"] for name, output in state["outputs"].items()}
