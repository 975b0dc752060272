"""Which exports a Job uses after the cluster's hosts have changed."""

from __future__ import annotations

import json
from functools import partial

import pytest
from tests.support.cluster_backup import RestoreOptions, Tool, lose_namespace, restore_backup, take_backup
from tests.support.command_line import CommandLine
from tests.support.deletion_case import Case
from tests.support.environment import OUTPUTS, TEAM

from captf_controllers.api import names
from captf_controllers.api.kinds import TERRAFORM_CLUSTER, TERRAFORM_MACHINE
from captf_controllers.runner.protocol.verification import REQUEST_FILE
from captf_runtime.objects import name_of

APPLY = "ApplyJobSucceeded"
FOUND = {"credentials": "0"}
MISSED = FOUND | {"not_found": "module.role.disk.main"}


def export(case: Case, network: str) -> None:
    outputs = OUTPUTS["TerraformCluster"] | {"exports": {"network_id": network}}
    case.harness.write_state("TerraformCluster", case.cluster, outputs=outputs)


def next_job(case: Case) -> tuple[str, list[str]]:
    """Wait for the next Job. Return its exported network, and the settings that it must verify."""
    if not case.unfinished_jobs():
        case.advance(700)
        case.settle()
    files = case.files_of(names.per_run_secret(name_of(case.job())))
    exports = json.loads(files["terraform.tfvars.json"])["captf_cluster_outputs"]
    return exports["network_id"], json.loads(files[REQUEST_FILE]).get("changed", [])


def fail(case: Case, **result: object) -> None:
    case.advance(1)
    case.end("failed", **result)
    case.settle()


def miss_resources(case: Case) -> None:
    case.advance(1)
    plan = {"hash": "p2:1", "create": 2, "missing": 1}
    case.end("blocked", plan=plan, steps=("init", "plan"), verification=MISSED | {"stop": "settings"})
    case.settle()


class TestRetryOfAFirstApply:
    @pytest.fixture
    def case(self, machine_case: Case) -> Case:
        """A machine whose apply has created a disk with net-1 and failed. Its retry with net-2 is running."""
        machine_case.add()
        machine_case.settle()
        machine_case.harness.write_state("TerraformMachine", "m1")
        fail(machine_case, verification=FOUND)
        export(machine_case, "net-2")
        machine_case.settle()
        assert next_job(machine_case) == ("net-2", ["exports"])
        return machine_case

    def test_exports_that_find_the_resources_are_kept(self, case: Case) -> None:
        fail(case, verification=FOUND)
        assert next_job(case) == ("net-2", [])

    def test_exports_that_miss_the_resources_are_tried_once(self, case: Case) -> None:
        miss_resources(case)
        assert case.status_and_reason(APPLY) == "False/ApplyFailed"
        assert "uses the earlier exports" in case.message(APPLY)
        assert "pendingPlanRef" not in case.status
        for _ in range(2):
            assert next_job(case) == ("net-1", [])
            fail(case, verification=FOUND)
            assert case.unfinished_jobs() == []
        next_job(case)
        case.end()
        case.settle()
        assert case.status_and_reason("Ready") == "True/Ready"

    def test_another_change_of_the_exports_is_tried_at_once(self, case: Case) -> None:
        miss_resources(case)
        export(case, "net-3")
        case.settle()
        assert case.unfinished_jobs()
        assert next_job(case) == ("net-3", ["exports"])

    def test_new_exports_are_tried_again_if_the_resources_were_deleted(self, case: Case) -> None:
        miss_resources(case)
        next_job(case)
        fail(case, verification=MISSED)
        assert next_job(case) == ("net-2", ["exports"])

    def test_earlier_exports_that_miss_the_resources_too_need_an_approval(self, case: Case) -> None:
        miss_resources(case)
        next_job(case)
        miss_resources(case)
        assert case.status_and_reason(APPLY) == "False/DestructivePlanBlocked"
        assert "pendingPlanRef" in case.status

    def test_user_can_insist_on_the_new_exports(self, captf: CommandLine, case: Case) -> None:
        miss_resources(case)
        next_job(case)
        fail(case, steps=("init", "plan"))
        assert any("use-current=exports" in command for command in captf.commands(case))
        case.annotate(use_current="exports")
        assert next_job(case) == ("net-2", ["exports"])
        miss_resources(case)
        assert "pendingPlanRef" in case.status

    @pytest.mark.parametrize("tool", [Tool.ETCD, Tool.VELERO])
    def test_earlier_exports_are_kept_after_a_restore(self, case: Case, tool: Tool) -> None:
        miss_resources(case)
        backup = take_backup(case.harness)
        lose_namespace(case.harness)
        restore_backup(case.harness, backup, RestoreOptions(tool))
        case.harness.restart()
        case.settle()
        assert next_job(case) == ("net-1", [])

    def test_new_exports_stay_unverified_if_their_job_has_no_result(self, case: Case) -> None:
        case.end("no-result", steps=("init", "plan"))
        case.settle()
        assert next_job(case) == ("net-2", ["exports"])

    def test_destroy_uses_the_exports_that_created_the_resources(self, case: Case) -> None:
        miss_resources(case)
        case.delete()
        assert next_job(case) == ("net-1", [])


def assert_offered_and_verified(captf: CommandLine, case: Case) -> None:
    """Fail the running Job, and assert that `captf why` offers new exports and that the annotation selects them."""
    target = f"{case.kind.lower()} -n {TEAM} {case.name}"
    command = f"kubectl annotate {target} captf.io/use-current=jobs,exports --overwrite --field-manager=captf"
    case.annotate(use_current="jobs")
    fail(case, steps=("init", "plan"))
    next_job(case)
    fail(case, steps=("init", "plan"))
    assert command not in captf.commands(case)
    export(case, "net-2")
    assert command in captf.commands(case)
    assert next_job(case) == ("net-1", [])
    fail(case, steps=("init", "plan"))
    case.annotate(use_current="jobs,exports")
    case.settle()
    assert case.unfinished_jobs()
    assert next_job(case) == ("net-2", ["exports"])
    fail(case, steps=("init", "plan"))
    command = f"kubectl annotate {target} captf.io/use-current=jobs --overwrite --field-manager=captf"
    assert command in captf.commands(case)


@pytest.mark.parametrize(("domain", "offered"), [("kvm1", True), ("kvm2", False)])
def test_exports_are_not_offered_after_the_host_was_removed(
    captf: CommandLine, machine_case: Case, domain: str, offered: bool
) -> None:
    machine_case.destroying()
    fail(machine_case, steps=("init", "plan"))
    export(machine_case, "net-2")
    patch = partial(machine_case.harness.client.patch, namespace=TEAM, subresource="status")
    patch(TERRAFORM_MACHINE, machine_case.name, {"status": {"failureDomain": "kvm1"}})
    patch(TERRAFORM_CLUSTER, machine_case.cluster, {"status": {"failureDomains": [{"name": domain}]}})
    assert any("use-current=exports" in command for command in captf.commands(machine_case)) is offered


def test_check_of_a_machine_can_use_the_current_exports(captf: CommandLine, machine_case: Case) -> None:
    machine_case.provision()
    machine_case.advance(2000)
    machine_case.settle()
    assert_offered_and_verified(captf, machine_case)


def test_destroy_can_use_the_current_exports(captf: CommandLine, member_case: Case) -> None:
    member_case.destroying()
    assert_offered_and_verified(captf, member_case)


def test_destroy_uses_the_applied_exports_while_those_of_the_cluster_are_unreadable(
    member_case: Case,
) -> None:
    case = member_case
    case.provision()
    case.annotate(use_current="exports")
    case.remove_secrets(case.harness.state_secrets("TerraformCluster", case.cluster))
    case.delete()
    assert next_job(case) == ("net-1", [])
