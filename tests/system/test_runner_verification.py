"""The runner changes and writes nothing in an account or region where it cannot see the resources of the state."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from tests.system.applied_module import RETIRED_IMAGE, A, AppliedModule, B
from tests.system.places import SERVERS

from captf_controllers.localenv.environment import find_runtime
from captf_runtime.testing.programs import require

# A count must be known in a plan, and the ID of a server that will be created is not.
NEEDS_EXISTING_SERVER = (
    'resource "terraform_data" "dns" { count = try(local_file.server["a"].id, "") == "none" ? 1 : 0 }'
)


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> AppliedModule:
    return AppliedModule(tmp_path_factory.mktemp("original"), find_runtime())


@pytest.fixture
def module(tmp_path: Path, original: AppliedModule) -> AppliedModule:
    return AppliedModule(tmp_path, find_runtime(), original)


@pytest.mark.parametrize("runtime", ["default", "tofu"])
@pytest.mark.long
def test_key_of_another_account_blocks_every_operation(
    tmp_path: Path, runtime: str, original: AppliedModule
) -> None:
    binary = require("tofu") if runtime == "tofu" else find_runtime()
    module = AppliedModule(tmp_path, binary, original if binary == find_runtime() else None)
    module.use_key("staging:key-1")
    for op in ("refresh", "destroy", "apply"):
        tail = module.blocked(op).error["tail"]
        assert tail.startswith(f"cannot find {A}, {B} after a change of credentials,")
    module.use_key("prod:key-2")
    destroyed = module.verify("destroy")
    assert [name for name, _ in destroyed.steps] == ["init", "plan", "destroy"]
    assert (destroyed.result["verification"]["missing"], module.cloud.servers()) == (0, [])


@pytest.mark.parametrize("op", ["refresh", "drift"])
def test_check_reports_the_version_of_its_own_runtime(module: AppliedModule, op: str) -> None:
    state = json.loads(module.state_file.read_bytes())
    module.state_file.write_text(json.dumps(state | {"terraform_version": "1.0.0"}))
    assert module.verify(op).result["runtime_version"] == state["terraform_version"]


def test_change_of_region_is_applied_only_with_the_approval_of_that_plan(module: AppliedModule) -> None:
    module.configure(servers=["a"], region="west")
    changed = ["variables.region"]
    deletes_allowed = "--guard-deletes", "--inputs-hash=h", "--allow-deletes-hash=h"
    plan = module.blocked("apply", *deletes_allowed, changed=changed).result["plan"]
    assert (plan["missing"], plan["changed_settings"]) == (2, "variables.region")
    assert plan["resources"][:2] == [f"{A} (missing)", f"{B} (missing)"]
    assert module.verify("apply", f"--expect-plan={plan['hash']}", changed=changed).exit == 0
    assert module.cloud.servers() == ["prod.east/a", "prod.east/b", "prod.west/a"]


def test_rotated_key_that_sees_one_server_is_a_witness(module: AppliedModule) -> None:
    module.use_key("prod:key-2")
    module.cloud.delete("prod.east/a")
    found = module.verify("refresh").result["verification"]
    assert (found["notFound"], found["blocked"], found["witnessed"]) == (A, False, ["test/cloud"])
    assert found["credentials"] != module.verified
    assert module.verify("apply", changed=["variables.size"]).exit == 0
    assert (len(module.cloud.servers()), "captf_missing" in module.outputs()) == (2, False)


def applied_machine(folder: Path, binary: Path) -> AppliedModule:
    """The outputs depend on a resource without `count`, whose attributes are unknown once it is missing."""
    module = AppliedModule(folder, binary, role="machine")
    (module.module / "vm.tf").write_text(
        'resource "local_file" "vm" {\nprovider = cloud\nfilename = "here/vm"\ncontent = "x"\n}'
    )
    (module.module / "override.tf").write_text(
        'output "provider_id" { value = local_file.vm.id }\n'
        'output "addresses" { value = [{ type = "Hostname", address = local_file.vm.id }] }\n'
        'output "health" { value = { state = "running", healthy = local_file.vm.id != "" } }'
    )
    assert module.verify("apply").result["verification"]["providers"] == ["test/cloud"]
    return module


@pytest.mark.parametrize("runtime", ["default", pytest.param("tofu", marks=pytest.mark.long)])
@pytest.mark.long
def test_node_decides_what_a_missing_instance_means(tmp_path: Path, runtime: str) -> None:
    module = applied_machine(tmp_path, require("tofu") if runtime == "tofu" else find_runtime())
    complete, vm = module.outputs(), module.cloud.folder / "prod.east/vm"
    vm.unlink()
    for op in ("refresh", "destroy"):
        assert "although the Node of web is Ready" in module.blocked(op, ready=["web"]).error["tail"]

    assert module.verify("refresh").exit == 0
    kept = module.outputs()
    assert (kept.get("provider_id"), kept["health"]["state"]) == (None, "degraded")
    assert kept["addresses"] == complete["addresses"]
    vm.write_text("x")
    assert (module.verify("drift").exit, module.outputs()) == (0, complete)

    module.cloud.delete("prod.east/a")
    assert module.verify("refresh", ready=["web"]).exit == 0, (
        "the instance is not among the missing resources"
    )
    vm.unlink()
    assert module.verify("refresh").exit == 0
    assert "here/vm" in module.state_file.read_text()


# The servers `a` and `b` are the disks of this VM. No output depends on any of them.
VM_WITH_DISK = """
resource "local_file" "vm" {
  provider   = cloud
  filename   = "here/vm"
  content    = "x"
  depends_on = [local_file.server]
}
resource "terraform_data" "sizing" { triggers_replace = 100 / 3 }
"""


@pytest.mark.parametrize("runtime", ["default", pytest.param("tofu", marks=pytest.mark.long)])
def test_disk_that_returns_after_an_outage_is_destroyed(tmp_path: Path, runtime: str) -> None:
    binary = require("tofu") if runtime == "tofu" else find_runtime()
    module = AppliedModule(tmp_path, binary, role="machine", extra=VM_WITH_DISK)
    applied = module.resources()
    assert "33.3333333333333333333333" in module.state_file.read_text()
    module.cloud.delete("prod.east/a")
    assert module.verify("refresh", nodeDown=True).exit == 0
    missing = module.outputs()["captf_missing"]
    assert missing["addresses"] == [A]
    del applied["local_file", "kubeconfig", None]
    assert module.resources() == applied

    (module.cloud.folder / "prod.east/a").write_text("server")
    assert (module.verify("destroy").exit, module.cloud.servers()) == (0, [])


def test_late_second_check_stores_its_time_in_a_readable_state(module: AppliedModule) -> None:
    module.cloud.delete("prod.east/a")
    assert module.verify("refresh").exit == 0
    assert module.verify("refresh", checkTime="2027-01-02T03:04:05Z").exit == 0
    assert module.outputs()["captf_missing"]["checked"] == "2027-01-02T03:04:05Z"
    assert (module.verify("destroy").exit, module.cloud.servers()) == (0, [])


def test_check_with_the_fallback_tag_stores_no_move(module: AppliedModule) -> None:
    assert module.verify("refresh", isFallback=True).exit == 0
    moved = "moved {\n  from = local_file.server\n  to = local_file.node\n}\n"
    (module.module / "servers.tf").write_text(SERVERS.replace('"server" {', '"node" {') + moved)
    module.cloud.delete("prod.east/b")  # A refresh stores a move only together with another change.
    before = module.state_file.read_bytes()
    ran = module.verify("drift", isFallback=True)
    assert module.state_file.read_bytes() == before
    assert f"which moves {A}" in ran.error["tail"]


def test_known_losses_need_no_confirmation_after_a_rotation(module: AppliedModule) -> None:
    module.cloud.delete("prod.east/a")
    module.cloud.delete("prod.east/b")
    assert module.verify("refresh").exit == 0
    module.use_key("prod:key-2")
    destroyed = module.verify("destroy")
    report = destroyed.result["verification"]
    assert (destroyed.exit, report["witnessed"], report["unproven"]) == (0, [], ["test/cloud"])


def test_resource_that_refers_to_a_file_of_the_job_is_not_drift(tmp_path: Path) -> None:
    upload = 'resource "terraform_data" "upload" { triggers_replace = local_file.kubeconfig.id }'
    module = AppliedModule(tmp_path, find_runtime(), extra=upload)
    checked = module.verify("drift")
    assert not checked.result["drift"]["detected"]
    assert [name for name, _ in checked.steps] == ["init", "plan", "show-json"]


@pytest.mark.parametrize("runtime", ["default", pytest.param("tofu", marks=pytest.mark.long)])
def test_destroy_keeps_a_missing_resource_that_no_output_depends_on_while_the_node_is_ready(
    tmp_path: Path, runtime: str
) -> None:
    module = AppliedModule(tmp_path, require("tofu") if runtime == "tofu" else find_runtime(), role="machine")
    module.cloud.delete("prod.east/a")
    partial = module.verify("destroy", module.existing_state(), ready=["web"])
    assert (partial.exit, module.cloud.servers()) == (1, [])
    assert partial.error["tail"].startswith(f"cannot find {A} although the Node of web is Ready")
    module.blocked("destroy", ready=["web"])
    (module.cloud.folder / "prod.east/a").write_text("server")
    assert (module.verify("destroy", ready=["web"]).exit, module.cloud.servers()) == (0, [])


def test_moved_resource_is_not_missing(module: AppliedModule) -> None:
    moved = "moved {\n  from = local_file.server\n  to = local_file.node\n}"
    (module.module / "servers.tf").write_text(SERVERS.replace('"server" {', '"node" {') + moved)
    destroyed = module.verify("destroy", changed=["source.image"])
    assert (destroyed.exit, destroyed.result["verification"]["missing"], module.cloud.servers()) == (0, 0, [])


def test_deleted_server_is_drift_and_a_local_file_is_not(module: AppliedModule) -> None:
    state = module.state_file.read_bytes()
    quiet = module.verify("drift")
    assert (quiet.result["drift"]["detected"], module.state_file.read_bytes()) == (False, state)
    module.cloud.delete("prod.east/a")
    assert module.verify("drift").result["drift"]["resources"] == [A]
    state = module.state_file.read_bytes()
    assert (module.verify("drift").result["drift"]["resources"], module.state_file.read_bytes()) == (
        [A],
        state,
    )
    (module.cloud.folder / "prod.east/a").write_text("server")
    assert (module.verify("refresh").exit, "captf_missing" in module.outputs()) == (0, False)


def test_drift_check_with_a_key_of_another_account_writes_nothing(module: AppliedModule) -> None:
    module.use_key("staging:key-1")
    assert module.blocked("drift").result["drift"] is None
    (module.module / "guard.tf").write_text(NEEDS_EXISTING_SERVER)
    assert module.blocked("drift").steps[1] == ("plan", 1), "a plan that fails must not skip the check"


def test_drift_check_reports_a_deleted_server_although_its_plan_fails(module: AppliedModule) -> None:
    (module.module / "guard.tf").write_text(NEEDS_EXISTING_SERVER)
    module.cloud.delete("prod.east/a")
    failed = module.verify("drift")
    assert (failed.error["step"], failed.steps[-1]) == ("plan", ("state-push", 0))
    assert module.outputs()["captf_missing"]["addresses"] == [A]


def test_destroy_without_a_refresh_needs_the_verified_key_or_a_confirmation(module: AppliedModule) -> None:
    (module.module / "lookup.tf").write_text(RETIRED_IMAGE)
    state = module.state_file.read_bytes()
    module.use_key("staging:key-1")
    held = module.verify("destroy")
    assert (held.steps[1:], module.state_file.read_bytes()) == (
        [("plan", 1), ("plan", 1), ("plan", 2)],
        state,
    )
    assert "captf.io/destroy-infrastructure=<UID>/allow-missing" in held.error["tail"]
    module.use_key("prod:key-2")
    assert (module.verify("destroy", allowMissing=True).exit, module.cloud.servers()) == (0, [])


def test_first_apply_creates_nothing_with_a_key_that_the_witnesses_rejected(module: AppliedModule) -> None:
    module.use_key("staging:key-1")
    wrong_key = module.blocked("refresh").result["verification"]["credentials"]
    module.state_file.unlink()
    before = module.cloud.servers()
    rejected = [{"salt": "s", "credentials": wrong_key, "providers": ["test/cloud"]}]
    ran = module.verify("apply", allowMissing=True, rejected=rejected)
    assert (ran.exit, module.cloud.servers()) == (1, before)
    assert "cannot find their resources of test/cloud with these credentials" in ran.error["tail"]
