"""A machine module for real Terraform and `tests.system.hypervisor`."""

from __future__ import annotations

import json
from pathlib import Path

from tests.system.hypervisor import PROVIDER, Hypervisor, write_mirror, write_runtime_without_tls
from tests.system.managed_image import ManagedImage

from captf_controllers.localenv.environment import find_runtime
from captf_runtime.testing.programs import require

VMS = """
variable "names" { default = ["web"] }
resource "hv_vm" "this" {
  for_each = toset(var.names)
  name     = each.key
}
"""
# Terraform replaces this resource if its number loses a digit.
SIZING = 'resource "terraform_data" "sizing" { triggers_replace = 100 / 3 }'
RETIRED_IMAGE = """
data "terraform_remote_state" "image" {
  backend = "local"
  config  = { path = "retired.tfstate" }
}
"""


class VmImage(ManagedImage):
    """A machine module that creates one VM for each of its `names`."""

    def __init__(self, folder: Path, binary: Path) -> None:
        super().__init__(folder, "machine", binary)
        self.hypervisor = Hypervisor(folder / "hypervisor")
        write_runtime_without_tls(self.runtime, binary)
        write_mirror(folder / "providers")
        (self.module / "vms.tf").write_text(PROVIDER + VMS)
        self.configure(hypervisor=str(self.hypervisor.folder))


def address(name: str) -> str:
    return f"module.role.hv_vm.this[{json.dumps(name)}]"


def verifying_image(folder: Path, runtime: str) -> VmImage:
    image = VmImage(folder, require("tofu") if runtime == "tofu" else find_runtime())
    (image.module / "sizing.tf").write_text(SIZING)
    return image
