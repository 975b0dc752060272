"""A module for real Terraform that has created two servers in an account of `tests.system.places`."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Any

from tests.support.fake_runtime import RunnerResult
from tests.system.managed_image import ManagedImage
from tests.system.places import SERVERS, Places, write_mirror

from captf_controllers.runner.mounts import credentials_directory

A, B = (f'module.role.local_file.server["{name}"]' for name in "ab")
KUBECONFIG = 'resource "local_file" "kubeconfig" {\n  filename = "kubeconfig"\n  content = "x"\n}'
RETIRED_IMAGE = (
    'data "terraform_remote_state" "image" {\n  backend = "local"\n  config = { path = "retired" }\n}'
)


class AppliedModule(ManagedImage):
    """A module that has created the servers `a` and `b` in the account `prod`, and a file on the Job's disk.

    With `original`, the state and the servers are copied from that module instead of being applied again.
    """

    def __init__(
        self,
        folder: Path,
        binary: Path,
        original: AppliedModule | None = None,
        role: str = "cluster",
        extra: str = "",
    ) -> None:
        (folder / "captf").mkdir()
        super().__init__(folder / "captf", role, runtime=binary)
        self.cloud = Places(folder / "cloud")
        self.cloud.write_runtime(self.runtime, binary)
        write_mirror(self.directory / "providers")
        (self.module / "servers.tf").write_text(SERVERS)
        (self.module / "kubeconfig.tf").write_text(KUBECONFIG)
        (self.module / "extra.tf").write_text(extra)
        self.configure(servers=["a", "b"])
        self.use_key("prod:key-1")
        if original:
            self.copy_state_of(original)
            shutil.copytree(original.cloud.folder, self.cloud.folder)
            return
        assert self.job("apply").steps == [("init", 0), ("apply", 0)]

    def use_key(self, key: str) -> None:
        credentials_directory(self.config).mkdir(parents=True, exist_ok=True)
        (credentials_directory(self.config) / "DEMO_TOKEN").write_text(key)
        self.environ["DEMO_TOKEN"] = key

    def resources(self) -> dict[tuple[str, str, str | None], Any]:
        """Return the attributes of each instance in the state, by type, name and key. Numbers keep their text."""
        state = json.loads(self.state_file.read_bytes(), parse_float=str)
        return {
            (resource["type"], resource["name"], instance.get("index_key")): instance["attributes"]
            for resource in state["resources"]
            for instance in resource["instances"]
        }

    def blocked(self, op: str, *flags: str, **request: Any) -> RunnerResult:
        """Run an operation that must stop without changing the state or the cloud."""
        before = self.state_file.read_bytes(), self.cloud.servers()
        ran = self.job(op, *flags, **request)
        assert (ran.exit, ran.error["kind"], bool(ran.result["verification"]["stop"])) == (1, "blocked", True)
        assert (self.state_file.read_bytes(), self.cloud.servers()) == before
        return ran
