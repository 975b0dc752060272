"""With the manager and real Terraform, each fault of a provider is reported, and the printed advice resolves it."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from tests.system.hypervisor import PROVIDER, Fault, Hypervisor, write_mirror, write_runtime_without_tls
from tests.system.installation import Installation
from tests.system.shell_user import User
from tests.system.tenant import Tenant, Workload

from captf_controllers.api.kinds import MACHINE
from captf_controllers.localenv import manifests
from captf_controllers.localenv.environment import MODULES, LocalEnvironment, find_runtime
from captf_runtime.client.errors import NotFound
from captf_runtime.testing.programs import require

pytestmark = pytest.mark.long

VM = "module.role.hv_vm.this"
NETWORK = 'resource "hv_vm" "network" { name = "network" }\n'
ALIAS = """
provider "hv" {
  alias  = "dns"
  folder = var.hypervisor
}
resource "hv_vm" "record" {
  provider = hv.dns
  name     = "record"
}
"""
#: The role and the additional code of each module.
SOURCES = {
    "vm": ("machine", 'resource "hv_vm" "this" { name = var.machine_name }\n'),
    "disk": ("machine", 'resource "hv_disk" "this" { name = var.machine_name }\n'),
    "network": ("cluster", NETWORK),
    "alias": ("cluster", NETWORK + ALIAS),
}


def image(name: str, runtime: str = "default") -> str:
    """Return an image reference. The local kubelet can pull only one digest of each repository."""
    return f"example.com/tests/{name}-{runtime}:v1"


@pytest.fixture(scope="module")
def local_env(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalEnvironment]:
    require("kubectl")
    folder = tmp_path_factory.mktemp("images")
    write_mirror(folder / "mirror")
    for name, (role, source) in SOURCES.items():
        shutil.copytree(MODULES / role, folder / name)
        (folder / name / "vms.tf").write_text(PROVIDER + source)
    modules = {}
    runtimes = {}
    for runtime, binary in (("default", find_runtime()), ("tofu", require("tofu"))):
        write_runtime_without_tls(folder / runtime, binary)
        for name in SOURCES:
            modules[image(name, runtime)] = folder / name
            runtimes[image(name, runtime)] = folder / runtime
    providers = dict.fromkeys(modules, folder / "mirror")
    with Installation(runtime=find_runtime(), modules=modules, runtimes=runtimes, providers=providers) as env:
        yield env


class Administrator(User):
    """A user whose modules create VMs on a hypervisor."""

    def __init__(self, tenant: Tenant, folder: Path) -> None:
        super().__init__(tenant, folder)
        self.hypervisor = Hypervisor(folder / "hypervisor")
        self.variables = {"hypervisor": str(self.hypervisor.folder)}

    def machine(self, name: str, runtime: str = "default", module: str = "vm", **spec: Any) -> Workload:
        if not self.tenant.jobs():
            self.tenant.ready_cluster(image=manifests.CLUSTER_IMAGE)
        return self.tenant.machine(name, image=image(module, runtime), variables=self.variables, **spec)

    def why(self, workload: Workload) -> dict[str, Any]:
        return json.loads(self.tenant.captf("why", workload.kind.kind, workload.name, "-o", "json"))


@pytest.fixture
def user(tenant: Tenant, tmp_path: Path) -> Administrator:
    return Administrator(tenant, tmp_path)


@pytest.mark.parametrize(
    ("runtime", "fault"), [("default", "cancelled"), ("default", "no response"), ("tofu", "crash")]
)
def test_lost_provider_holds_the_machine_until_a_user_confirms(
    user: Administrator, runtime: str, fault: Fault
) -> None:
    user.hypervisor.inject("m1", fault)
    machine = user.machine("m1", runtime)
    machine.wait_condition("StateReadable", "False/ApplyOutcomeUnknown", containing=VM)
    user.hypervisor.inject("m1", None)
    user.hypervisor.delete(100)
    user.run(machine, user.advice(machine, "left no untracked resources"))
    machine.wait_condition("StateReadable", "True/StateRead")
    machine.backdate_jobs(600)
    machine.touch()
    machine.wait_ready()
    assert user.hypervisor.vms() == {100: "m1"}


def test_failed_creation_is_explained(user: Administrator) -> None:
    user.hypervisor.inject("m1", "untracked")
    machine = user.machine("m1", jobs={"failedJobsHistoryLimit": 1})  # Each backoff lasts ten minutes.
    machine.wait_condition("ApplyJobSucceeded", "False/ApplyFailed", containing=f"began and failed: {VM}")
    user.hypervisor.inject("m1", None)
    user.run(machine, user.advice(machine, "retry now"))
    machine.wait_ready()
    assert user.hypervisor.vms() == {100: "m1", 101: "m1"}
    (note,) = (note for note in user.why(machine)["notes"] if VM in note)
    assert f"Keep {VM} (name m1, ID 101)" in note
    user.hypervisor.delete(100)
    user.run(machine, note.partition("Then run: ")[2])
    assert VM not in str(user.why(machine)["notes"])


def test_drift_and_outage_are_explained(user: Administrator) -> None:
    # Another name of a VM would not be drift, but stop the Job.
    machine = user.machine("m1", module="disk", jobs={"failedJobsHistoryLimit": 1})
    machine.wait_ready()
    user.hypervisor.edit(100, name="renamed")
    user.tenant.captf("drift", "tfm", "m1")
    machine.wait_condition("DriftDetected", "True/DriftReported", containing="(module.role.hv_disk.this)")
    user.hypervisor.inject("m1", "outage")
    user.hypervisor.inject("renamed", "outage")
    user.tenant.captf("refresh", "tfm", "m1")
    machine.wait_condition("DriftJobSucceeded", "False/DriftJobFailed")
    check, drift = user.why(machine)["findings"]
    assert (
        f"connection refused\nThe health is unverified since {machine.status['lastRefresh']}"
        in check["message"]
    )
    # The local API server cannot serve the log of a pod to kubectl.
    (job,) = re.findall(r"kubectl logs -n \S+ job/(\S+)", str(drift["exits"]))
    assert '"renamed" -> "m1"' in user.tenant.log_of(job)

    user.hypervisor.inject("m1", None)
    user.hypervisor.inject("renamed", None)
    user.hypervisor.edit(100, name="m1")
    user.run(machine, user.advice(machine, "retry now"))
    machine.wait_condition("DriftJobSucceeded", "True/DriftChecked")
    user.run(machine, user.advice(machine, "check again now"))
    assert user.why(machine)["healthy"]


def test_shared_vm_is_reported_and_survives_the_advice(user: Administrator) -> None:
    first = user.machine("m1")
    first.wait_ready()
    user.hypervisor.inject("m2", "shared")
    second = user.machine("m2")
    second.wait_ready()
    # A temporary problem of any other condition has an event with the same reason.
    second.wait_event("ConditionChanged", containing="also belongs to TerraformMachine m1")
    assert user.hypervisor.vms() == {100: "m2"}

    assert "Deleting either Machine can drain" in user.why(first)["findings"][0]["message"]
    user.run(first, user.advice(first, "leave the instance to the other machine"))
    with pytest.raises(NotFound):
        user.tenant.client.get(MACHINE, "m1", user.tenant.namespace)
    first.wait_deleted()
    assert (user.hypervisor.vms(), user.why(second)["healthy"]) == ({100: "m2"}, True)
    second.touch()
    second.wait(
        lambda _: "also belongs" not in second.condition("OutputsValid").get("message", ""), "has no warning"
    )


@pytest.mark.parametrize("runtime", ["default", "tofu"])
def test_upgrade_that_added_a_provider_alias_needs_no_user(user: Administrator, runtime: str) -> None:
    cluster = user.tenant.ready_cluster(image=image("network", runtime), variables=user.variables)
    user.hypervisor.inject("record", "tainted")
    cluster.patch({"spec": {"source": {"image": image("alias", runtime)}}})
    assert "may exist" not in cluster.wait_condition("ApplyJobSucceeded", "False/ApplyFailed")
    assert user.hypervisor.vms() == {100: "network", 101: "record"}
    cluster.delete()
    cluster.wait_deleted()
    assert user.hypervisor.vms() == {}
