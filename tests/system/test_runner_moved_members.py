"""No Job of a pool creates a moved member again or erases its disk, with real Terraform."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.system.applied_module import RETIRED_IMAGE, A, AppliedModule

from captf_controllers.localenv.environment import find_runtime
from captf_controllers.runner.plan.missing import resource_id

DISKS = """
resource "local_file" "disk" {
  provider = cloud
  for_each = toset(var.servers)
  filename = "here/${each.key}-disk"
  content  = "disk"
}
"""
INSTANCES = """
output "instances" {
  value = [for name, one in local_file.server : { member = name, provider_id = name } if one.id != null]
}
"""
#: The refresh of a server waits for a data source, so it does not run once that fails.
BEHIND_LOOKUP = (
    'resource "local_file" "server" {\n  content = "server${data.terraform_remote_state.image.backend}"\n}'
)


def applied_pool(folder: Path, original: AppliedModule | None = None) -> AppliedModule:
    module = AppliedModule(folder, find_runtime(), original, role="machinepool", extra=DISKS)
    (module.module / "override.tf").write_text(INSTANCES)
    return module


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> AppliedModule:
    module = applied_pool(tmp_path_factory.mktemp("original"))
    assert module.verify("apply").exit == 0
    return module


@pytest.fixture
def pool(tmp_path: Path, original: AppliedModule) -> AppliedModule:
    """A pool that does not find the server of its member `a`."""
    module = applied_pool(tmp_path, original)
    module.cloud.delete("prod.east/a")
    return module


@pytest.mark.parametrize("op", ["refresh", "apply", "destroy"])
def test_job_stops_for_a_moved_member_whose_node_is_down(pool: AppliedModule, op: str) -> None:
    ran = pool.blocked(op, moved=["a"], ready=["b"], noted=[resource_id(A)])
    assert ran.error["tail"].startswith(f"cannot find {A} although its Node stayed Ready for ten minutes")


@pytest.mark.parametrize("op", ["refresh", "apply", "destroy"])
def test_stop_for_a_moved_member_names_another_missed_one(pool: AppliedModule, op: str) -> None:
    pool.cloud.delete("prod.east/b")
    ran = pool.blocked(op, moved=["a"], ready=["b"])
    assert ran.error["tail"].endswith("Check the VM of each affected member: a, b")


def test_apply_of_an_edit_offers_no_plan_that_drops_a_moved_member(pool: AppliedModule) -> None:
    pool.configure(servers=["b"])
    ran = pool.blocked("apply", moved=["a"], changed=["variables.size"])
    assert ran.error["tail"].endswith(f"no plan can be approved while {A} may run on another host")
    assert not ran.result["plan"]


def test_destroy_stops_if_its_failed_refresh_has_not_reached_a_moved_member(pool: AppliedModule) -> None:
    (pool.module / "lookup.tf").write_text(RETIRED_IMAGE)
    (pool.module / "server_override.tf").write_text(BEHIND_LOOKUP)
    noted = [resource_id(A), resource_id(A.replace('"a"', '"b"'))]
    ran = pool.verify("destroy", moved=["a"], noted=noted)
    assert "prod.east/a-disk" in pool.cloud.servers()
    assert "has probably moved to another host" in ran.error["tail"]


def test_destroy_names_each_moved_member_that_its_refresh_has_not_reached(pool: AppliedModule) -> None:
    (pool.module / "lookup.tf").write_text(RETIRED_IMAGE)
    (pool.module / "server_override.tf").write_text(BEHIND_LOOKUP)
    ran = pool.blocked("destroy", moved=["a", "b"])
    assert ran.error["tail"].endswith("Check the VM of each affected member: a, b")


def test_destroy_with_other_settings_warns_about_the_account_instead(pool: AppliedModule) -> None:
    (pool.module / "lookup.tf").write_text(RETIRED_IMAGE)
    (pool.module / "server_override.tf").write_text(BEHIND_LOOKUP)
    ran = pool.verify("destroy", moved=["a"], changed=["variables.region"])
    assert "prod.east/a-disk" in pool.cloud.servers()
    assert "the cloud account and region are unchanged" in ran.error["tail"]
    assert "has probably moved" not in ran.error["tail"]
