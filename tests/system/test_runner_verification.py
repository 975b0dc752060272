"""The runner changes and writes nothing in an account or region where it cannot see the resources of the state."""

from __future__ import annotations

import json
import signal
import sys
from collections.abc import Callable
from functools import cache
from pathlib import Path
from unittest.mock import ANY

import pytest
from hack.sidecar_api import api_access, store_state
from tests.system.applied_module import RETIRED_IMAGE, A, AppliedModule, B
from tests.system.managed_image import MACHINE, START
from tests.system.places import SERVERS

from captf_controllers.localenv.environment import find_runtime
from captf_controllers.runner.plan.refresh_result import addresses_in
from captf_controllers.runner.plan.summary import MISSING_OUTPUT
from captf_runtime.objects import format_time
from captf_runtime.testing.fake import FakeApiServer
from captf_runtime.testing.faults import Match, forbidden
from captf_runtime.testing.programs import require
from captf_runtime.testing.waiting import eventually

# A count must be known in a plan, and the ID of a server that will be created is not.
NEEDS_EXISTING_SERVER = (
    'resource "terraform_data" "dns" { count = try(local_file.server["a"].id, "") == "none" ? 1 : 0 }'
)

FAILING_STEP = """
resource "terraform_data" "step" {
  provisioner "local-exec" {
    when    = %s
    command = "exit 1"
  }
}
"""
NO_UPLOAD_GRACE = """
import sys
from captf_controllers.runner import cli
from captf_controllers.runner.state import state_upload
state_upload.UPLOAD_GRACE = 0
sys.exit(cli.main(sys.argv[1:]))
"""


@pytest.fixture(scope="module")
def originals(tmp_path_factory: pytest.TempPathFactory) -> Callable[[Path], AppliedModule]:
    return cache(lambda binary: AppliedModule(tmp_path_factory.mktemp("original"), binary))


@pytest.fixture
def module(
    tmp_path: Path, originals: Callable[[Path], AppliedModule], request: pytest.FixtureRequest
) -> AppliedModule:
    binary = require("tofu") if getattr(request, "param", "") == "tofu" else find_runtime()
    return AppliedModule(tmp_path, binary, originals(binary))


both_runtimes = pytest.mark.parametrize(
    "module", ["default", pytest.param("tofu", marks=pytest.mark.long)], indirect=True
)


@both_runtimes
@pytest.mark.long
def test_key_of_another_account_blocks_every_operation(module: AppliedModule) -> None:
    module.use_key("staging:key-1")
    for op in ("refresh", "destroy", "apply"):
        tail = module.blocked(op).error["tail"]
        assert tail.startswith(f"cannot find {A}, {B} with credentials that no Job has tested,")
    module.use_key("prod:key-2")
    destroyed = module.job("destroy")
    assert [name for name, _ in destroyed.steps] == ["init", "plan", "destroy"]
    assert (destroyed.result["verification"]["not_found"], module.cloud.servers()) == ("", [])


@pytest.mark.parametrize("op", ["refresh", "drift"])
def test_check_reports_the_version_of_its_own_runtime(module: AppliedModule, op: str) -> None:
    state = json.loads(module.state_file.read_bytes())
    module.state_file.write_text(json.dumps(state | {"terraform_version": "1.0.0"}))
    assert module.job(op).result["runtime_version"] == state["terraform_version"]


@both_runtimes
def test_change_of_region_is_applied_only_with_the_approval_of_that_plan(module: AppliedModule) -> None:
    module.configure(servers=["a"], region="west")
    changed = ["variables.region"]
    deletes_allowed = "--guard-deletes", "--inputs-hash=h", "--allow-deletes-hash=h"
    stopped = module.blocked("apply", *deletes_allowed, changed=changed)
    assert [name for name, _ in stopped.steps] == ["init", "plan", "show-json"]
    plan = stopped.result["plan"]
    assert (plan["missing"], plan["changed_settings"]) == (2, "variables.region")
    assert plan["resources"][:2] == [f"{A} (missing)", f"{B} (missing)"]
    assert module.job("apply", f"--expect-plan={plan['hash']}", changed=changed).exit == 0
    assert module.cloud.servers() == ["prod.east/a", "prod.east/b", "prod.west/a"]


def test_rotated_key_that_finds_one_server_is_tested(module: AppliedModule) -> None:
    old_key = module.tested["test/cloud"]
    module.use_key("prod:key-2")
    module.cloud.delete("prod.east/a")
    report = module.job("refresh").result["verification"]
    assert (report["not_found"], report["stop"], report["tested"]) == (A, None, ["test/cloud"])
    assert module.tested["test/cloud"] != old_key
    module.wait(minutes=3)
    assert module.job("apply", changed=["variables.size"]).exit == 0
    assert (len(module.cloud.servers()), MISSING_OUTPUT in module.outputs()) == (2, False)


@both_runtimes
def test_retry_of_a_destroy_finds_a_server_after_one_wrong_response(module: AppliedModule) -> None:
    module.cloud.delete("prod.east/a")
    resources = module.state()["resources"]
    stopped = module.job("destroy")
    assert stopped.error["tail"] == f"cannot find {A}. Nothing was changed"
    (entry,) = module.listed().entries
    assert (entry.address, entry.since, entry.is_confirmed) == (A, format_time(START), True)
    assert (module.state()["resources"], module.cloud.servers()) == (resources, ["prod.east/b"])

    (module.cloud.folder / "prod.east/a").write_text("server")
    assert (module.job("destroy").exit, module.cloud.servers(), module.missing()) == (0, [], [])


@both_runtimes
@pytest.mark.parametrize("op", ["apply", "destroy"])
def test_failed_job_leaves_no_entry_that_could_release_a_new_server(module: AppliedModule, op: str) -> None:
    module.cloud.delete("prod.east/a")
    assert module.job("refresh").exit == 0
    module.wait(minutes=3)
    state = module.state()
    (module.module / "failure.tf").write_text(FAILING_STEP % ("create" if op == "apply" else "destroy"))
    if op == "destroy":
        step = next(one for one in state["resources"] if one["type"] == "terraform_data")
        state["resources"].append(step | {"name": "step"})
        module.state_file.write_text(json.dumps(state))
    assert (module.job(op).error["step"], module.missing()) == (op, [])
    assert (A in addresses_in(module.state())) == (op == "apply")


@both_runtimes
def test_destroy_drops_nothing_if_the_list_cannot_be_stored(module: AppliedModule, tmp_path: Path) -> None:
    module.cloud.delete("prod.east/a")
    with FakeApiServer(tls=True, controllers=False) as server:
        module.api_access = api_access(server, tmp_path)
        store_state(server, module.state_file)
        server.faults.add(Match(verb="update", resource="secrets"), forbidden())
        module.write_request("destroy")
        # The upload is retried until the Job's deadline, at which Kubernetes stops the pod.
        module.runner = (sys.executable, "-Sc", NO_UPLOAD_GRACE)
        runner = module.start("destroy", module.existing_state())
        try:
            eventually(lambda: server.requests.select(verb="update", resource="secrets"), timeout=120)
        finally:
            runner.send_signal(signal.SIGTERM)
            output = runner.communicate(timeout=120)
            module.stop_sidecar()
    failed = module.ran(runner.returncode, *output)
    assert (failed.steps[1:], module.cloud.servers()) == ([("plan", 2), ("state-push", 1)], ["prod.east/b"])
    assert "the state could not be saved" in failed.error["tail"]
    assert not failed.result["verification"]["has_new_miss"]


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
    assert module.job("apply").result["verification"]["providers"] == ["test/cloud"]
    return module


@pytest.mark.parametrize("runtime", ["default", pytest.param("tofu", marks=pytest.mark.long)])
@pytest.mark.long
def test_node_decides_what_a_missing_instance_means(tmp_path: Path, runtime: str) -> None:
    module = applied_machine(tmp_path, require("tofu") if runtime == "tofu" else find_runtime())
    complete, vm = module.outputs(), module.cloud.folder / "prod.east/vm"
    vm.unlink()
    for run, op in ((module.job, "refresh"), (module.blocked, "destroy")):
        assert "although the Node of web is Ready" in run(op, ready=[MACHINE]).error["tail"]
    assert module.outputs() == complete | {MISSING_OUTPUT: ANY}

    assert module.job("refresh").exit == 0
    kept = module.outputs()
    assert (kept["provider_id"], kept["health"]["state"]) == (complete["provider_id"], "degraded")
    assert kept["addresses"] == complete["addresses"]
    vm.write_text("x")
    assert (module.job("drift").exit, module.outputs()) == (0, complete)

    module.cloud.delete("prod.east/a")
    assert module.job("refresh", ready=[MACHINE]).exit == 0, "the instance is not among the missing resources"
    vm.unlink()
    assert module.job("refresh").exit == 0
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
    assert module.job("refresh").exit == 0
    assert module.missing() == [A]
    assert module.resources() == applied

    (module.cloud.folder / "prod.east/a").write_text("server")
    assert (module.job("destroy").exit, module.cloud.servers()) == (0, [])


def test_check_with_the_fallback_tag_stores_no_move(module: AppliedModule) -> None:
    assert module.job("refresh", is_fallback=True).exit == 0
    moved = "moved {\n  from = local_file.server\n  to = local_file.node\n}\n"
    (module.module / "servers.tf").write_text(SERVERS.replace('"server" {', '"node" {') + moved)
    module.cloud.delete("prod.east/b")  # A refresh stores a move only together with another change.
    before = module.state_file.read_bytes()
    ran = module.job("drift", is_fallback=True)
    assert module.state_file.read_bytes() == before
    assert f"which moves {A}" in ran.error["tail"]


def test_confirmed_entries_need_no_test_after_a_rotation(module: AppliedModule) -> None:
    module.role = "machine"  # The destroy of a cluster asks if it misses everything.
    module.cloud.delete("prod.east/a")
    module.cloud.delete("prod.east/b")
    assert module.job("refresh").exit == 0
    module.use_key("prod:key-2")
    module.wait(minutes=3)
    destroyed = module.job("destroy")
    report = destroyed.result["verification"]
    assert (destroyed.exit, report["tested"], report["untested"]) == (0, [], ["test/cloud"])


def test_resource_that_refers_to_a_file_of_the_job_is_not_drift(tmp_path: Path) -> None:
    upload = 'resource "terraform_data" "upload" { triggers_replace = local_file.kubeconfig.id }'
    module = AppliedModule(tmp_path, find_runtime(), extra=upload)
    module.write_request("drift")
    checked = module.run("drift")  # Without the state's lineage, the runner does not write the file again.
    assert not checked.result["drift"]["detected"]
    assert [name for name, _ in checked.steps] == ["init", "plan", "show-json"]


@both_runtimes
def test_destroy_keeps_a_missing_resource_that_no_output_depends_on_while_the_node_is_ready(
    module: AppliedModule,
) -> None:
    module.request |= {"has_instances": True, "machine": MACHINE, "ready": [MACHINE]}
    module.cloud.delete("prod.east/a")
    stopped = module.job("destroy")
    assert stopped.error["tail"].startswith(f"cannot find {A} although the Node of web is Ready")
    assert module.cloud.servers() == ["prod.east/b"]
    module.wait(minutes=5)
    module.blocked("destroy")


def test_moved_resource_is_not_missing(module: AppliedModule) -> None:
    moved = "moved {\n  from = local_file.server\n  to = local_file.node\n}"
    (module.module / "servers.tf").write_text(SERVERS.replace('"server" {', '"node" {') + moved)
    destroyed = module.job("destroy", changed=["source.image"])
    assert (destroyed.exit, destroyed.result["verification"]["not_found"], module.cloud.servers()) == (
        0,
        "",
        [],
    )


@both_runtimes
def test_deleted_server_is_drift_and_a_local_file_is_not(module: AppliedModule) -> None:
    state = module.state_file.read_bytes()
    quiet = module.job("drift")
    assert (quiet.result["drift"]["detected"], module.state_file.read_bytes()) == (False, state)
    module.cloud.delete("prod.east/a")
    assert module.job("drift").result["drift"]["resources"] == [A]
    state = module.state_file.read_bytes()
    module.wait(minutes=60)  # A lasting miss writes no new serial, which would rotate the backups.
    assert (module.job("drift").result["drift"]["resources"], module.state_file.read_bytes()) == (
        [A],
        state,
    )
    (module.cloud.folder / "prod.east/a").write_text("server")
    assert (module.job("refresh").exit, MISSING_OUTPUT in module.outputs()) == (0, False)


def test_drift_check_with_a_key_of_another_account_writes_nothing(module: AppliedModule) -> None:
    module.use_key("staging:key-1")
    assert module.blocked("drift").result["drift"] is None
    (module.module / "guard.tf").write_text(NEEDS_EXISTING_SERVER)
    assert module.blocked("drift").steps[1] == ("plan", 1), "a plan that fails must not skip the check"


def test_drift_check_reports_a_deleted_server_although_its_plan_fails(module: AppliedModule) -> None:
    (module.module / "guard.tf").write_text(NEEDS_EXISTING_SERVER)
    module.cloud.delete("prod.east/a")
    failed = module.job("drift")
    assert (failed.error["step"], failed.steps[-1]) == ("plan", ("state-push", 0))
    assert module.missing() == [A]


def test_destroy_without_a_refresh_needs_a_tested_key_or_a_confirmation(module: AppliedModule) -> None:
    (module.module / "lookup.tf").write_text(RETIRED_IMAGE)
    module.use_key("staging:key-1")
    held = module.blocked("destroy")
    assert held.steps[1:] == [("plan", 1), ("plan", 1), ("plan", 2)]
    assert held.result["verification"]["stop"] == "credentials"
    module.use_key("prod:key-2")
    assert (module.job("destroy", allow_missing=True).exit, module.cloud.servers()) == (0, [])


@both_runtimes
def test_first_apply_with_an_untested_key_creates_nothing_until_its_plan_is_approved(
    module: AppliedModule,
) -> None:
    module.state_file.unlink()
    module.use_key("staging:key-1")
    before = module.cloud.servers()
    stopped = module.job("apply", offers_plan=False)
    assert stopped.error["tail"].startswith("no Job has tested the credentials for test/cloud")
    report = stopped.result["verification"]
    assert (report["stop"], report["untested"], stopped.result["plan"]) == (
        "credentials",
        ["test/cloud"],
        None,
    )

    plan = module.job("apply").result["plan"]
    assert (plan["untested"], module.cloud.servers()) == (["test/cloud"], before)
    assert plan["resources"][0] == "credentials for test/cloud (untested)"

    applied = module.job("apply", f"--expect-plan={plan['hash']}")
    report = applied.result["verification"]
    assert (applied.exit, report["stop"], report["tested"]) == (0, None, ["test/cloud"])
    assert module.cloud.servers() == [*before, "staging.east/a", "staging.east/b"]
