"""A pool module for real Terraform, with one VM of `tests.system.hypervisor` for each member."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from tests.support.fake_runtime import RunnerResult
from tests.system.hypervisor import PROVIDER, Hypervisor, write_mirror, write_runtime_without_tls
from tests.system.managed_image import ManagedImage
from tests.system.module_image import contract_inputs

from captf_controllers.contract import rendering
from captf_controllers.contract.inputs import MEMBERS_INPUT

A, B, C, D = "pool-bbbbb", "pool-ccccc", "pool-ddddd", "pool-fffff"
MARK = "203.0.113.1"
BASE = """
variable "captf_members" {}
variable "os" { default = "debian" }
variable "token" { default = 1 }
variable "suffix" { default = "" }
resource "terraform_data" "os" { input = var.os }
resource "terraform_data" "token" { input = var.token }
resource "hv_device" "cloud_init" {
  name = "template"
  lifecycle { replace_triggered_by = [terraform_data.token] }
}
"""
MEMBERS = """
resource "hv_vm" "member" {
  for_each = var.captf_members
  name     = "${each.key}${var.suffix}"
  lifecycle { replace_triggered_by = [terraform_data.os] }
}
"""


class PoolImage(ManagedImage):
    def __init__(self, folder: Path, binary: Path) -> None:
        super().__init__(folder, "machinepool", binary)
        self.hypervisor = Hypervisor(folder / "hypervisor")
        write_runtime_without_tls(self.runtime, binary)
        write_mirror(folder / "providers")
        self.write_module()
        self.request["member_prefix"] = "pool"

    def write_module(self, more: str = "", members: str = MEMBERS) -> None:
        (self.module / "vms.tf").write_text(PROVIDER + BASE + members + more)

    def override_output(self, name: str, value: str) -> None:
        (self.module / f"{name}_override.tf").write_text(f'output "{name}" {{ value = {value} }}')

    def apply(
        self, members: list[str], *flags: str, keep: str = "members", op: str = "apply", **values: Any
    ) -> RunnerResult:
        """Apply as the manager asks a pool to. By default, the pool has Machines."""
        settings = {"failure_domain": None, "kubernetes_version": None}
        inputs = contract_inputs(self.role) | {MEMBERS_INPUT: dict.fromkeys(members, settings)}
        variables = {"hypervisor": str(self.hypervisor.folder), **values}
        main = json.loads(rendering.render(self.role, inputs, variables).main)
        self.write_root(main | {"terraform": {"backend": self.backend}}, inputs | variables)
        return self.job(op, *flags, keep=keep if self.state_file.exists() else "")

    def id_of(self, name: str) -> int:
        (id_,) = (id_ for id_, one in self.hypervisor.vms().items() if one == name)
        return id_

    def marked(self) -> set[str]:
        """Return the names of the VMs that `mark` has found. A replacement gets the same ID, but not the mark."""
        vms = (json.loads(path.read_text()) for path in self.hypervisor.folder.glob("*.vm"))
        return {vm["name"] for vm in vms if vm["ips"] == [MARK]} - {"template"}

    def mark(self) -> None:
        for id_ in self.hypervisor.vms():
            self.hypervisor.edit(id_, ips=[MARK])

    def vms(self) -> set[str]:
        return {*self.hypervisor.vms().values()} - {"template"}
