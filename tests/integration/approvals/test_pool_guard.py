"""A pool applies a change of its cluster's exports with the guard against deletions, and records the outcome."""

from __future__ import annotations

import base64
import json

import pytest
from tests.integration.approvals.pool_plans import export, phase, plans
from tests.support.deletion_case import arguments_of
from tests.support.environment import TEAM, Harness, Outcome

from captf_controllers.api.hashes import exports_hash
from captf_controllers.api.kinds import MACHINE_POOL, TERRAFORM_PLAN
from captf_runtime.objects import JOB, SECRET, Object, annotations_of, name_of

KIND, NAME = "TerraformMachinePool", "workers"
PLAN = {"hash": "p2:" + "1" * 64, "replace": 1, "resources": ["module.role.terraform_data.group (replace)"]}


@pytest.fixture
def harness(harness: Harness) -> Harness:
    harness.cached_setup(f"{KIND} {NAME} provisioned", lambda: harness.provisioned(KIND, NAME))
    return harness


def guarded(harness: Harness) -> Object:
    """Change the exports, and return the guarded apply Job that this starts."""
    export(harness, "net-2")
    harness.settle(KIND, NAME)
    job = harness.running_job(NAME, op="apply")
    assert "--guard-deletes" in arguments_of(job)
    return job


def blocked(harness: Harness) -> Object:
    """Change the exports so that a resource would be replaced, and return the pending TerraformPlan."""
    harness.finish_job(guarded(harness), "blocked", plan=PLAN, steps=("init", "validate", "plan"))
    harness.settle(KIND, NAME)
    (plan,) = plans(harness)
    assert (plan["spec"]["reason"], phase(plan)) == ("ExportsChange", "Pending")
    return plan


def test_approved_change_is_applied_and_its_plan_becomes_applied(harness: Harness) -> None:
    plan = blocked(harness)
    approval = {"spec": {"approved": True, "approvedBy": "alice"}}
    harness.client.patch(TERRAFORM_PLAN, name_of(plan), approval, TEAM)
    harness.settle(KIND, NAME)
    job = harness.running_job(NAME, op="apply")
    assert f"--expect-plan={plan['spec']['planHash']}" in arguments_of(job)
    assert annotations_of(job)["captf.io/plan"] == name_of(plan)
    harness.finish_job(job)
    harness.settle(KIND, NAME)
    (plan,) = plans(harness)
    assert phase(plan) == "Applied"
    assert "pendingPlanRef" not in harness.get(KIND, NAME)["status"]
    assert "captf.io/pending-cluster-outputs" not in record(harness)
    assert record(harness)["captf.io/applied-cluster-outputs-hash"] == exports_hash({"network_id": "net-2"})


def record(harness: Harness) -> dict[str, str]:
    """Return the annotations of the durable inputs Secret."""
    return annotations_of(harness.client.get(SECRET, f"captf-inputs-mp-{NAME}", TEAM))


def lose_jobs(harness: Harness) -> None:
    for job in harness.jobs(NAME):
        harness.client.delete(JOB, name_of(job), TEAM, propagation_policy="Background")


def test_blocked_change_is_recorded_with_the_affected_resources(harness: Harness) -> None:
    plan = blocked(harness)
    pending = json.loads(record(harness)["captf.io/pending-cluster-outputs"])
    assert pending["approvalHash"] == plan["spec"]["inputsHash"]
    assert pending["summary"] == "module.role.terraform_data.group (replace)"


def test_reverted_change_needs_no_approval(harness: Harness) -> None:
    blocked(harness)
    assert harness.status_and_reason(KIND, NAME, "ApplyJobSucceeded") == "False/DestructivePlanBlocked"
    assert harness.status_and_reason(KIND, NAME, "Ready") == "False/NotReady"
    export(harness, "net-1")
    harness.settle(KIND, NAME)
    (plan,) = plans(harness)
    assert phase(plan) == "Superseded"
    assert harness.status_and_reason(KIND, NAME, "ApplyJobSucceeded") == "True/ApplySucceeded"
    assert harness.status_and_reason(KIND, NAME, "Ready") == "True/Ready"
    # A reconcile that ends early because a Job is running must report the same condition.
    harness.advance(120)
    harness.reconcile(KIND, NAME)
    assert harness.running_job(NAME, op="refresh")
    harness.reconcile(KIND, NAME)
    assert harness.status_and_reason(KIND, NAME, "ApplyJobSucceeded") == "True/ApplySucceeded"
    assert len(harness.events.of("DestructivePlanBlocked", NAME)) == 1


@pytest.mark.parametrize("harmless", [True, False])
def test_scale_in_during_a_change_of_exports_needs_no_approval(harness: Harness, harmless: bool) -> None:
    harness.client.patch(MACHINE_POOL, NAME, {"spec": {"replicas": 0}}, TEAM)
    harness.finish_job(guarded(harness), "blocked", plan=PLAN, steps=("init", "plan"))
    harness.advance(1)
    harness.settle(KIND, NAME)
    scale_in = harness.running_job(NAME, op="apply")
    assert "--guard-deletes" not in arguments_of(scale_in)
    harness.finish_job(scale_in, changes={"destroy": 1})
    harness.advance(1)
    harness.settle(KIND, NAME)
    retry = harness.running_job(NAME, op="apply")
    assert "--guard-deletes" in arguments_of(retry)
    harness.finish_job(retry, "succeeded" if harmless else "blocked", plan=None if harmless else PLAN)
    harness.settle(KIND, NAME)
    assert sorted(map(phase, plans(harness))) == ["Pending"] * (not harmless) + ["Superseded"]
    applied = exports_hash({"network_id": "net-2" if harmless else "net-1"})
    assert record(harness)["captf.io/applied-cluster-outputs-hash"] == applied


def test_repeating_a_reverted_change_creates_a_new_plan(harness: Harness) -> None:
    blocked(harness)
    export(harness, "net-1")
    harness.settle(KIND, NAME)
    export(harness, "net-2")
    harness.advance(600)
    harness.settle(KIND, NAME)
    harness.finish_job(harness.running_job(NAME, op="apply"), "blocked", plan=PLAN, steps=("init", "plan"))
    harness.settle(KIND, NAME)
    assert sorted(map(phase, plans(harness))) == ["Pending", "Superseded"]
    assert harness.status_and_reason(KIND, NAME, "ApplyJobSucceeded") == "False/DestructivePlanBlocked"


def test_plan_status_is_restored_after_a_move(harness: Harness) -> None:
    plan = blocked(harness)
    harness.client.patch(TERRAFORM_PLAN, name_of(plan), {"status": None}, TEAM, subresource="status")
    harness.settle(KIND, NAME)
    (plan,) = plans(harness)
    assert plan["status"]["phase"] == "Pending"
    shown = {item["type"]: (item["status"], item["reason"]) for item in plan["status"]["conditions"]}
    assert shown == {
        "Ready": ("True", "Pending"),
        "Reconciling": ("True", "Pending"),
        "Approved": ("False", "Pending"),
    }
    version = plan["metadata"]["resourceVersion"]
    harness.reconcile(KIND, NAME)
    assert plans(harness)[0]["metadata"]["resourceVersion"] == version


@pytest.mark.parametrize("lost", [False, True], ids=["job-exists", "after-a-move"])
def test_partly_applied_change_stays_guarded(harness: Harness, lost: bool) -> None:
    """The guard also applies after the exports are reverted, because the partial change has to be undone."""
    harness.finish_job(guarded(harness), "failed")
    harness.settle(KIND, NAME)
    assert "captf.io/partial-cluster-outputs" in record(harness)
    if lost:
        lose_jobs(harness)
    export(harness, "net-1")
    harness.advance(600)
    harness.settle(KIND, NAME)
    job = harness.running_job(NAME, op="apply")
    assert "--guard-deletes" in arguments_of(job)
    harness.finish_job(job)
    harness.settle(KIND, NAME)
    assert "captf.io/partial-cluster-outputs" not in record(harness)
    assert [item for item in harness.jobs(NAME, op="apply") if not item["status"].get("conditions")] == []


def test_vanished_guarded_apply_is_recorded_as_partly_applied(harness: Harness) -> None:
    job = guarded(harness)
    harness.start_pod(job)
    harness.client.delete(JOB, name_of(job), TEAM, propagation_policy="Background")
    harness.step()
    harness.advance(61)  # The run lease of a deleted Job lasts for a minute.
    harness.reconcile(KIND, NAME)
    assert json.loads(record(harness)["captf.io/partial-cluster-outputs"]) == {
        "exportsHash": exports_hash({"network_id": "net-2"}),
        "job": name_of(job),
    }
    assert "any deletion will need approval" in harness.condition(KIND, NAME, "ApplyJobSucceeded")["message"]
    export(harness, "net-1")
    harness.settle(KIND, NAME)
    assert "--guard-deletes" in arguments_of(harness.running_job(NAME, op="apply"))


def test_an_apply_of_the_same_exports_that_vanished_is_not_guarded(harness: Harness) -> None:
    harness.patch(KIND, NAME, {"spec": {"source": {"image": "example.com/modules/x:v2"}}})
    harness.settle(KIND, NAME)
    job = harness.running_job(NAME, op="apply")
    harness.start_pod(job)
    harness.client.delete(JOB, name_of(job), TEAM, propagation_policy="Background")
    harness.reconcile(KIND, NAME)
    assert "captf.io/partial-cluster-outputs" not in record(harness)
    assert "approval" not in harness.condition(KIND, NAME, "ApplyJobSucceeded")["message"]


def test_spec_change_creates_a_new_plan(harness: Harness) -> None:
    """The pending plan is for the previous inputs. Without a new plan, the change could never be approved."""
    blocked(harness)
    harness.patch(KIND, NAME, {"spec": {"source": {"image": "example.com/modules/x:v2"}}})
    harness.settle(KIND, NAME)
    job = harness.running_job(NAME, op="apply")
    assert "--guard-deletes" in arguments_of(job)
    harness.finish_job(job, "blocked", plan=PLAN, steps=("init", "validate", "plan"))
    harness.settle(KIND, NAME)
    assert sorted(map(phase, plans(harness))) == ["Pending", "Superseded"]


@pytest.mark.parametrize("gone", ["never-made", "deleted"])
def test_blocked_change_without_a_plan_is_retried(harness: Harness, gone: str) -> None:
    plan = PLAN if gone == "deleted" else None
    harness.finish_job(guarded(harness), "blocked", plan=plan, steps=("init", "validate", "plan"))
    harness.settle(KIND, NAME)
    for made in plans(harness):
        harness.client.delete(TERRAFORM_PLAN, name_of(made), TEAM, propagation_policy="Background")
    harness.settle(KIND, NAME)
    waiting = harness.condition(KIND, NAME, "ApplyJobSucceeded")
    assert waiting["reason"] == "DestructivePlanBlocked"
    assert "runs again in ten minutes" in waiting["message"]
    harness.advance(601)
    harness.settle(KIND, NAME)
    harness.finish_job(harness.running_job(NAME), steps=("init", "plan"))
    harness.advance(60)
    harness.settle(KIND, NAME)
    assert [item for item in harness.jobs(NAME, op="apply") if "--guard-deletes" in arguments_of(item)][1:]


def test_pool_reports_the_pending_plan_while_other_jobs_run(harness: Harness) -> None:
    plan = name_of(blocked(harness))

    def assert_waiting() -> None:
        harness.settle(KIND, NAME)
        harness.settle(KIND, NAME)
        assert harness.status_and_reason(KIND, NAME, "Reconciling") == "True/AwaitingApproval"
        assert harness.status_and_reason(KIND, NAME, "ApplyJobSucceeded") == "False/DestructivePlanBlocked"
        assert plan in harness.condition(KIND, NAME, "InputsApplied")["message"]

    assert_waiting()
    harness.client.patch(SECRET, f"{NAME}-bootstrap", {"stringData": {"value": "#cloud-config new\n"}}, TEAM)
    for operation in ("apply", "refresh"):
        harness.advance(90)
        assert_waiting()
        harness.finish_job(harness.running_job(NAME, op=operation))
        assert_waiting()

    export(harness, "net-1")
    harness.settle(KIND, NAME)
    assert harness.status_and_reason(KIND, NAME, "InputsApplied") == "True/InputsApplied"


def test_pool_is_stalled_if_an_apply_fails_while_the_plan_is_pending(harness: Harness) -> None:
    plan = name_of(blocked(harness))
    harness.client.patch(SECRET, f"{NAME}-bootstrap", {"stringData": {"value": "#cloud-config new\n"}}, TEAM)
    harness.advance(1)
    harness.settle(KIND, NAME)
    job = harness.running_job(NAME, op="apply")
    harness.finish_job(job, "failed")
    harness.settle(KIND, NAME)
    assert harness.status_and_reason(KIND, NAME, "Stalled") == "True/ChangeFailed"
    assert name_of(job) in harness.condition(KIND, NAME, "Stalled")["message"]
    assert plan in harness.condition(KIND, NAME, "ApplyJobSucceeded")["message"]

    harness.advance(120)
    harness.settle(KIND, NAME)
    assert harness.status_and_reason(KIND, NAME, "Reconciling") == "True/Progressing"
    harness.finish_job(harness.running_job(NAME, op="apply"))
    harness.settle(KIND, NAME)
    assert harness.status_and_reason(KIND, NAME, "Reconciling") == "True/AwaitingApproval"


def test_pool_uses_the_previous_exports_while_the_change_is_pending(harness: Harness) -> None:
    blocked(harness)
    rotated = base64.b64encode(b"#cloud-config rotated\n").decode()
    harness.client.patch(SECRET, f"{NAME}-bootstrap", {"data": {"value": rotated}}, TEAM)
    harness.settle(KIND, NAME)
    job = harness.running_job(NAME, op="apply")
    assert "--guard-deletes" not in arguments_of(job)
    assert annotations_of(job)["captf.io/held-cluster-outputs"] == "true"
    harness.finish_job(job)
    harness.settle(KIND, NAME)
    assert harness.status_and_reason(KIND, NAME, "ApplyJobSucceeded") == "False/DestructivePlanBlocked"
    assert [phase(plan) for plan in plans(harness)] == ["Pending"]
    export(harness, "net-1")
    harness.settle(KIND, NAME)
    assert harness.status_and_reason(KIND, NAME, "ApplyJobSucceeded") == "True/ApplySucceeded"


def test_only_the_first_guarded_job_that_reached_the_apply_step_is_recorded_as_partial(
    harness: Harness,
) -> None:
    def ends(network: str, outcome: Outcome, step: str) -> list[str | None]:
        export(harness, network)
        harness.advance(1)
        harness.settle(KIND, NAME)
        harness.finish_job(harness.running_job(NAME, op="apply"), outcome, steps=("init", step))
        harness.settle(KIND, NAME)
        return [record(harness).get(f"captf.io/{which}-cluster-outputs") for which in ("pending", "partial")]

    harness.patch(KIND, NAME, {"spec": {"variables": {"size": 2}}})
    assert ends("net-1", "failed", "apply") == ends("net-2", "failed", "validate") == [None, None]
    first = ends("net-3", "failed", "apply")
    assert first[1]
    assert ends("net-4", "failed", "apply") == ends("net-1", "blocked", "plan") == first
