"""Tests of `spec.imports` and `captf state push`: existing resources are not changed or destroyed without approval."""

from __future__ import annotations

import gzip
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case, arguments_of
from tests.support.environment import TEAM
from tests.support.ipam import Allocator

from captf_controllers.api.annotations import PAUSED
from captf_controllers.api.kinds import TERRAFORM_PLAN
from captf_controllers.state.edits import StateDocument
from captf_controllers.state.pushed import InvalidStateFileError, rewrite
from captf_runtime.client.errors import Invalid
from captf_runtime.objects import JOB, name_of

IMPORTS = [{"address": "aws_vpc.main", "id": "vpc-1"}]
PLAN = {
    "hash": "p2:1",
    "update": 1,
    "imported": 1,
    "resources": ["module.role.aws_vpc.main (update, import)"],
}
GUARDED, APPROVED = ["--guard-deletes"], ["--guard-deletes", "--expect-plan=p2:1"]
ATTRIBUTES = {"id": "vpc-1", "password": "hunter2"}
AWS = 'provider["registry.terraform.io/hashicorp/aws"]'


def guards(case: Case) -> list[str]:
    """Return the guard flags of the next apply Job."""
    case.settle()
    return [
        word
        for word in arguments_of(case.job("apply"))
        if word.startswith(("--guard", "--allow", "--expect"))
    ]


def imported(case: Case) -> list[str]:
    case.settle()
    return [
        block["to"]
        for block in json.loads(case.run_files(case.job("apply"))["main.tf.json"]).get("import", [])
    ]


def block(case: Case) -> str:
    assert guards(case) == GUARDED
    case.end("blocked", plan=PLAN, steps=("init", "plan"))
    case.settle()
    assert "changes existing resources that it imports" in case.message("ApplyJobSucceeded")
    return case.status["pendingPlanRef"]["name"]


def approve_and_apply(case: Case) -> None:
    plan = block(case)
    case.harness.client.patch(TERRAFORM_PLAN, plan, {"spec": {"approved": True, "approvedBy": "alice"}}, TEAM)
    assert guards(case) == APPROVED
    case.end()
    case.settle()
    assert case.harness.client.get(TERRAFORM_PLAN, plan, TEAM)["status"]["phase"] == "Applied"
    assert (case.status_and_reason("Ready"), case.status_and_reason("InputsApplied")) == (
        "True/Ready",
        "True/InputsApplied",
    )
    assert "pendingPlanRef" not in case.status


def test_an_import_waits_for_approval_and_is_used_once(case: Case) -> None:
    case.add(imports=IMPORTS)
    assert imported(case) == ["module.role.aws_vpc.main"]
    approve_and_apply(case)
    if case.kind != "TerraformMachine":
        case.spec(imports=[*IMPORTS, {"address": "aws_eip.a", "id": "eip-1"}])
        assert imported(case) == ["module.role.aws_eip.a"]


def test_resource_imported_by_a_failed_apply_is_not_replaced_without_approval(case: Case) -> None:
    case.add()
    for imports in (IMPORTS, None):
        case.settle()
        case.harness.write_state(case.kind, case.name, cluster=case.cluster)
        case.end("failed")
        case.spec(imports=imports)
        assert guards(case) == GUARDED


def test_a_deletion_while_an_import_waits_destroys_nothing(case: Case) -> None:
    case.add(imports=IMPORTS)
    block(case)
    case.harness.write_state(case.kind, case.name, cluster=case.cluster, resources=0)  # as `init` leaves it
    case.delete()
    case.settle()
    assert (case.released, case.jobs("destroy")) == (True, [])


def test_under_manual_policy_a_first_apply_that_waits_becomes_a_plan_for_review(cluster_case: Case) -> None:
    case = cluster_case
    case.add(imports=IMPORTS, applyPolicy="Manual")
    assert guards(case) == GUARDED
    case.harness.write_state(case.kind, case.name, cluster=case.cluster, resources=0)
    for outcome in ("blocked", "succeeded"):
        case.end(outcome, plan=PLAN, steps=("init", "plan"))
        case.settle()
    assert case.status_and_reason("ApplyJobSucceeded") == "Unknown/PlanAwaitingApproval"


def test_a_restore_that_fails_after_its_write_leaves_no_applied_state(cluster_case: Case) -> None:
    case = cluster_case
    case.provision()
    (chunk,) = rewrite(state_file(""), "", serial=9, guarded=True).chunks
    case.harness.write_state(case.kind, case.name, cluster=case.cluster, payload=chunk)
    case.harness.client.delete(JOB, name_of(case.jobs("apply")[0]), TEAM, propagation_policy="Background")
    assert guards(case) == GUARDED


@pytest.mark.real_apiserver
def test_import_address_cannot_inject_an_expression(cluster_case: Case) -> None:
    cluster_case.add(imports=[{"address": 'module.a[0].x.y["b.c/d"]', "id": "i"}])
    for address in ('x.y["${var.a}"]', "x.y[var.a]", "data.x.y", "x.y\n"):
        with pytest.raises(Invalid, match=r"spec.imports\[0\].address"):
            cluster_case.spec(imports=[{"address": address, "id": "i"}])


def state_file(*modules: str, **more: Any) -> bytes:
    resource = {"mode": "managed", "type": "aws_vpc", "name": "main", "provider": AWS}
    instance = {"attributes": ATTRIBUTES, "dependencies": ["module.a.x.y", "module.ab.x.y"]}
    resources = [resource | {"module": module, "instances": [instance]} for module in modules]
    state = {
        "version": 4,
        "terraform_version": "1.9.0",
        "serial": 3,
        "lineage": "theirs",
        "resources": resources,
    }
    return json.dumps(state | more).encode()


@pytest.fixture
def push(case: Case, tmp_path: Path) -> Callable[[], str]:
    captf = CommandLine(case.harness, case.harness.server.kubeconfig(tmp_path / "config"))
    (file := tmp_path / "state").write_bytes(state_file(""))
    return lambda: captf.run("state", "push", case.kind, case.name, "-f", str(file), "-y", "--no-wait").text


def restored(case: Case) -> None:
    case.settle()
    case.harness.finish_job(case.job("restore"))


@pytest.mark.parametrize("then", ["pushed again and approved", "deleted"])
def test_a_pushed_state_is_guarded_until_its_apply(case: Case, push: Callable[[], str], then: str) -> None:
    case.add()
    case.patch({"metadata": {"annotations": {PAUSED: ""}}})
    case.settle()
    assert "    module.role.aws_vpc.main (ID vpc-1)\n" in (told := push())
    assert "hunter2" not in told
    assert "push with --to-module module.this instead" in told
    case.patch({"metadata": {"annotations": {PAUSED: None}}})
    restored(case)
    block(case)
    if then == "deleted":
        case.delete()
        case.settle()
        assert (case.released, case.jobs("destroy"), len(case.states())) == (True, [], 1)
        return
    case.advance(1)
    push()
    restored(case)
    case.advance(1)
    case.settle()
    assert "Error: an apply is running" in push()
    approve_and_apply(case)


@pytest.mark.parametrize("case", ["TerraformMachine"], indirect=True)
def test_machine_with_a_pushed_state_claims_its_first_address(case: Case, push: Callable[[], str]) -> None:
    ipam = Allocator(case.harness.client, TEAM, "nodes", ["10.0.0.10"])
    case.add(addressesFromPools=[ipam.pool])
    case.patch({"metadata": {"annotations": {PAUSED: ""}}})
    case.settle()
    push()
    case.patch({"metadata": {"annotations": {PAUSED: None}}})
    restored(case)
    case.settle()
    ipam.step()
    approve_and_apply(case)
    assert b"10.0.0.10" in case.files_of(case.inputs_secrets[1])["terraform.tfvars.json"]


def test_a_push_over_an_applied_state_is_guarded_too(case: Case, push: Callable[[], str]) -> None:
    case.provision()
    case.advance(1)
    if case.kind == "TerraformMachine":
        assert "Error: this machine has already been applied" in push()
        return
    assert "removed from the state: 1" in push()
    restored(case)
    case.advance(1)
    approve_and_apply(case)


@pytest.mark.parametrize("then", ["pushed again", "deleted"])
def test_no_job_runs_on_the_old_state_after_a_failed_push(
    case: Case, push: Callable[[], str], then: str
) -> None:
    case.add()
    case.harness.write_state(case.kind, case.name, cluster=case.cluster)
    push()
    case.settle()
    case.harness.finish_job(case.job("restore"), "failed")
    case.settle()
    assert case.jobs("apply") == []
    case.advance(1)
    if then == "deleted":
        case.delete()
        case.settle()
        assert (case.released, case.jobs("destroy"), len(case.states())) == (True, [], 1)
    else:
        push()
        restored(case)
        assert guards(case) == GUARDED


def test_apply_that_starts_during_the_prompt_cancels_the_push(
    case: Case, push: Callable[[], str], monkeypatch: pytest.MonkeyPatch
) -> None:
    case.add()
    monkeypatch.setattr("captf_controllers.cli.state_edits.ask", lambda *_: case.settle())
    assert "Error: an apply is running" in push()
    assert case.harness.backups(case.kind, case.name) == []


def test_push_ends_the_hold_of_a_deletion(case: Case, push: Callable[[], str]) -> None:
    case.provision()
    case.delete()
    assert "must be a copy of its current state" in push()
    case.remove_secrets(case.states())
    assert "the destroy starts when the state is readable again" in push()
    restored(case)
    case.settle()
    assert case.job("destroy")


@pytest.mark.parametrize(
    ("modules", "taken", "after", "needs"),
    [
        (["", "module.a"], "", ["", ".module.a"], ["module.role.module.a.x.y", "module.role.module.ab.x.y"]),
        (
            ["", "module.a", "module.a.module.b", "module.ab"],
            "module.a",
            ["", ".module.b"],
            ["module.role.x.y"],
        ),
        (["module.a[0]", "module.a[1]"], "module.a[1]", [""], ["module.role.x.y"]),
        (["module.role"], "", [""], ["module.a.x.y", "module.ab.x.y"]),
    ],
)
def test_addresses_move_below_the_module(
    modules: list[str], taken: str, after: list[str], needs: list[str]
) -> None:
    pushed = rewrite(state_file(*modules), taken, serial=1, guarded=True)
    resources = json.loads(gzip.decompress(b"".join(pushed.chunks)))["resources"]
    assert [item["module"] for item in resources] == [f"module.role{rest}" for rest in after]
    assert resources[0]["instances"] == [{"attributes": ATTRIBUTES, "dependencies": needs}]
    assert resources[0]["provider"] == (AWS if modules == ["module.role"] else f"module.role.{AWS}")
    assert pushed.left_out == len(modules) - len(after)


def test_addresses_move_into_the_module_call_of_a_wrapper() -> None:
    pushed = rewrite(state_file("module.role"), "", serial=1, guarded=True, to_module="module.this")
    (resource,) = json.loads(gzip.decompress(b"".join(pushed.chunks)))["resources"]
    assert resource["module"] == "module.role.module.this.module.role"
    assert resource["provider"] == f"module.role.module.this.{AWS}"
    assert resource["instances"][0]["dependencies"][0] == "module.role.module.this.module.a.x.y"
    with pytest.raises(InvalidStateFileError, match="--to-module must be the address"):
        rewrite(state_file(""), "", serial=1, guarded=True, to_module="this")


@pytest.mark.parametrize("content", [b"", b'{"version": "hunter2"}', state_file("", version=3), state_file()])
def test_invalid_state_file_is_rejected_without_quoting_it(content: bytes) -> None:
    with pytest.raises(
        InvalidStateFileError, match=r"^it (is not an unencrypted .* pull`|lists no managed resources)$"
    ):
        rewrite(content, "", serial=1, guarded=True)


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (
            '{\n  "version": 4,\n  "größe": "hunter2" "serial": 3\n}',
            "expected ',' or '}' at line 3, column 22",
        ),
        ('// mine\n{"version": 4}', "invalid character at line 1, column 1"),
        ('{\n  "version": 4,\n}', "trailing comma in object at line 3, column 1"),
        ('{\n  "lineage": "hunter2', "the file ends too early at line 2, column 22"),
    ],
)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_syntax_error_is_named_with_its_position(content: str, problem: str, encoding: str) -> None:
    for read in (StateDocument, lambda data: rewrite(data, "", serial=1, guarded=True)):
        with pytest.raises(InvalidStateFileError) as raised:
            read(content.encode(encoding))
        assert str(raised.value) == f"it is not valid JSON: {problem}"


def test_field_of_a_wrong_type_is_named_without_its_value() -> None:
    with pytest.raises(
        InvalidStateFileError, match=r"invalid field: Expected `int`, got `str` - at `\$.serial`$"
    ):
        rewrite(state_file("", serial="hunter2"), "", serial=1, guarded=True)


def test_size_of_a_pushed_state_includes_the_data_sources_of_its_module(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("captf_controllers.state.pushed.MAX_STATE_BYTES", 2000)
    state = json.loads(state_file("", "module.a"))
    instances = [{"attributes": {"body": "x" * 2000}}]
    state["resources"].append({"mode": "data", "type": "http", "name": "list", "instances": instances})
    content = json.dumps(state).encode()
    with pytest.raises(InvalidStateFileError, match=r"the first apply adds 2\d+ bytes of data sources"):
        rewrite(content, "", serial=1, guarded=True)
    assert rewrite(content, "module.a", serial=1, guarded=True).chunks
    assert rewrite(content, "", serial=1, guarded=False).chunks, "no apply follows during a deletion"


def test_push_does_not_wait_for_an_owner(case: Case, tmp_path: Path) -> None:
    case.add()
    owners = case.object["metadata"]["ownerReferences"]
    case.patch({"metadata": {"ownerReferences": None}})
    case.settle()
    (file := tmp_path / "state").write_bytes(state_file(""))
    captf = CommandLine(case.harness, case.harness.server.kubeconfig(tmp_path / "config"))
    pushed = captf.on(case, f"state push -y -f {file}", between=lambda _: pytest.fail("the command waits"))
    assert (pushed.code, "Waiting for Cluster API to set an owner reference" in pushed.text) == (0, True)
    case.patch({"metadata": {"ownerReferences": owners}})
    for _ in range(2):
        case.settle()
    assert (len(case.jobs("restore")), case.jobs("apply")) == (1, [])
