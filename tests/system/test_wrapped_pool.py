"""The Terraform of one VM, wrapped as a pool, with the manager and real Terraform."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.support.modules import captf_module, write_files
from tests.system.conftest import MEMBER_POOL
from tests.system.pool_members import create_pool, drain, members
from tests.system.tenant import Tenant

from captf_controllers.api.kinds import MACHINE_POOL
from captf_controllers.authoring.building.contents import copy_module
from captf_runtime.objects import SECRET

pytestmark = [pytest.mark.slow, pytest.mark.long]

#: A new token would replace this server.
VM = """
variable "cloud" {}
variable "machine_name" {}
variable "failure_domain" {}
variable "bootstrap_data" {}

resource "terraform_data" "vm" {
  input            = { provider = "${var.cloud}/provider", arguments = "${var.machine_name} ${var.failure_domain}" }
  triggers_replace = sha256(var.bootstrap_data)

  provisioner "local-exec" {
    command = "${self.input.provider} create ${self.input.arguments}"
  }

  provisioner "local-exec" {
    when    = destroy
    command = "${self.input.provider} destroy ${self.input.arguments}"
  }
}

output "id" { value = terraform_data.vm.id }
"""


@pytest.fixture(scope="module")
def images(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    folder = write_files(tmp_path_factory.mktemp("images"), {"vm/main.tf": VM})
    assert captf_module(f"init --role machinepool --wrap {folder}/vm {folder}/pool").exit_code == 0
    copy_module(folder / "pool", folder / "packed")
    return {MEMBER_POOL: folder / "packed"}


def test_wrapped_vm_scales_and_running_members_outlive_a_new_token(tenant: Tenant) -> None:
    client, cloud = tenant.client, tenant.cloud
    pool = create_pool(tenant)
    tenant.wait(lambda: len(members(tenant)) == 2, "both members have a provider ID")
    first, second = members(tenant)
    zones = {each["member"]: each["failureDomain"] for each in pool.object["status"]["instances"]}
    assert zones == {first: "1", second: "2"}

    token = {"stringData": {"value": "#cloud-config\n# renewed\n"}}
    client.patch(SECRET, "workers-bootstrap", token, tenant.namespace)
    client.patch(MACHINE_POOL, "workers", {"spec": {"replicas": 3}}, tenant.namespace)
    tenant.wait(lambda: len(members(tenant)) == 3, "a third member has a provider ID")
    assert (cloud.servers(), cloud.calls("destroy")) == (sorted(members(tenant)), [])

    drain(tenant, first)
    tenant.wait(lambda: first not in members(tenant) and len(members(tenant)) == 3, "the member is replaced")
    assert (cloud.servers(), cloud.calls("destroy")) == (sorted(members(tenant)), [first])
    expected = [f"captf://{name}" for name in cloud.servers()]
    pool.wait(lambda stored: stored["spec"]["providerIDList"] == expected, "lists the members that exist")
