"""A pool's destroy whose refresh fails reports the members that it has read, with real Terraform."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from tests.support.fake_runtime import RunnerResult
from tests.system.hypervisor import PROVIDER, Hypervisor, write_mirror, write_runtime_without_tls
from tests.system.module_image import ModuleImage
from tests.system.vm_image import RETIRED_IMAGE

from captf_controllers.localenv.environment import find_runtime
from captf_controllers.runner.plan.missing import resource_id
from captf_controllers.runner.plan.verification_request import REQUEST_FILE

MEMBERS = """
resource "hv_vm" "member" {
  for_each = toset(["a", "b"])
  name     = each.key
}
"""
OUTPUTS = """
output "instances" {
  value = [for name, vm in hv_vm.member : { member = name, provider_id = "hv://${vm.id}", state = "running" }]
}
"""


class Pool(ModuleImage):
    """An applied pool with the members `a` and `b`, whose image was retired afterwards."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, "machinepool")
        self.hypervisor = Hypervisor(folder / "hypervisor")
        write_runtime_without_tls(self.runtime, find_runtime())
        write_mirror(folder / "providers")
        (self.module / "members.tf").write_text(PROVIDER + MEMBERS)
        (self.module / "override.tf").write_text(OUTPUTS)
        self.configure(hypervisor=str(self.hypervisor.folder))
        self.request: dict[str, Any] = {"salt": "s"}
        applied = self.job("apply", allowMissing=True)
        self.request["credentials"] = applied.result["verification"]["credentials"]
        (self.module / "retired.tf").write_text(RETIRED_IMAGE)

    def job(self, op: str, **request: Any) -> RunnerResult:
        (self.config / REQUEST_FILE).write_text(json.dumps(self.request | request))
        return self.run(op)


def test_failed_refresh_waits_only_for_the_member_whose_vm_it_misses(tmp_path: Path) -> None:
    pool = Pool(tmp_path)
    noted = [resource_id('module.role.hv_vm.member["a"]')]
    pool.hypervisor.inject("a", "denied")
    stopped = pool.job("destroy", ready=["a", "b"], noted=noted)
    assert "although the Node of a is Ready" in stopped.error["tail"]
    report = stopped.result["verification"]
    assert "providers" not in report, "the refresh has not failed"
    assert (report["missedMembers"], report["unknownMembers"]) == ([resource_id("a")], [])

    assert "for the first time" in pool.job("destroy", ready=["b"], noted=noted).error["tail"]
    pool.job("destroy", ready=["b"], noted=noted)
    assert [*pool.hypervisor.vms().values()] == ["a"]
