"""A destructive or manually reviewed change waits as a TerraformPlan, and the condition shows how to approve it."""

from __future__ import annotations

import pytest
from tests.support.deletion_case import arguments_of
from tests.support.environment import IMAGE, TEAM, Harness
from tests.support.plan_approval import PLAN, approve, only_plan, plans

from captf_controllers.api import names
from captf_controllers.api.kinds import TERRAFORM_PLAN
from captf_controllers.runner.protocol.result import EMPTY_PLAN_HASH
from captf_runtime.client.errors import ApiError
from captf_runtime.objects import Object, annotations_of, labels_of, name_of
from captf_runtime.testing.faults import Match, error

KIND, NAME = "TerraformCluster", "prod"
OTHER = {**PLAN, "hash": "p2:" + "2" * 64, "delete": 1}


@pytest.fixture
def harness(harness: Harness) -> Harness:
    harness.cached_setup(f"{KIND} {NAME} provisioned", lambda: harness.provisioned(KIND, NAME))
    return harness


def change(harness: Harness, image: str = "example.com/modules/x:v2") -> Object:
    """Change the image in the spec, and return the Job that this starts."""
    harness.patch(KIND, NAME, {"spec": {"source": {"image": image}}})
    harness.settle(KIND, NAME)
    return harness.running_job(NAME)


def create_with_old_hash_format(harness: Harness, plan: Object) -> None:
    """Create an approved copy of the plan with the hash format of an earlier release."""
    metadata = {key: plan["metadata"][key] for key in ("name", "labels", "ownerReferences")}
    spec = {**plan["spec"], "planHash": "p1:" + "1" * 64, "approved": True, "approvedBy": "alice"}
    harness.create(TERRAFORM_PLAN, {"metadata": metadata, "spec": spec}, TEAM)


def apply_condition(harness: Harness) -> Object:
    return harness.condition(KIND, NAME, "ApplyJobSucceeded")


def assert_no_approval_requested(harness: Harness) -> None:
    """Assert that neither the status nor any condition asks for an approval."""
    status = harness.get(KIND, NAME)["status"]
    assert "pendingPlanRef" not in status
    for condition in status["conditions"]:
        assert not any(word in condition["reason"] for word in ("Plan", "Approval")), condition
        message = condition.get("message", "")
        assert "approv" not in message.replace("no longer needs approval", ""), condition


class TestGuard:
    """With `applyPolicy: Automatic`, only deletions need approval."""

    def blocked(self, harness: Harness) -> Object:
        job = change(harness)
        assert any(argument == "--guard-deletes" for argument in arguments_of(job))
        harness.finish_job(job, "blocked", plan=PLAN, steps=("init", "validate", "plan"))
        harness.settle(KIND, NAME)
        return only_plan(harness, "Pending")

    def test_blocked_apply_creates_a_plan_and_shows_the_approve_command(self, harness: Harness) -> None:
        plan = self.blocked(harness)
        assert (plan["spec"]["reason"], plan["spec"]["planHash"]) == ("Destructive", PLAN["hash"])
        assert plan["spec"]["summary"]["replace"] == 1
        assert labels_of(plan)["captf.io/destructive"] == "true"
        condition = apply_condition(harness)
        assert (condition["status"], condition["reason"]) == ("False", "DestructivePlanBlocked")
        assert f"captf plan approve {name_of(plan)} -n {TEAM}" in condition["message"]
        assert "module.role.terraform_data.network (replace)" in condition["message"]
        assert len(harness.events.of("DestructivePlanBlocked", NAME)) == 1
        assert harness.get(KIND, NAME)["status"]["pendingPlanRef"] == {"name": name_of(plan)}

    @pytest.mark.parametrize("code", [500, 403])
    def test_plan_creation_is_retried_until_it_is_accepted(self, harness: Harness, code: int) -> None:
        harness.finish_job(change(harness), "blocked", plan=PLAN, steps=("init", "validate", "plan"))
        harness.server.faults.add(Match(verb="create", resource="terraformplans"), error(code, ""))
        if code == 500:
            with pytest.raises(ApiError):
                harness.reconcile(KIND, NAME)
        else:
            harness.settle(KIND, NAME)
            assert "could not be created" in apply_condition(harness)["message"]
        assert harness.status_and_reason(KIND, NAME, "RequestRejected") == "True/RequestRejected"
        harness.server.faults.clear()
        harness.settle(KIND, NAME)
        assert "captf plan approve" in apply_condition(harness)["message"]
        assert len(harness.events.of("DestructivePlanBlocked", NAME)) == 1

    def test_retry_of_a_failed_first_apply_needs_no_approval(self, harness: Harness) -> None:
        """A first apply that failed halfway leaves resources that the next apply has to replace."""
        name = "never-worked"
        harness.add(KIND, name, cluster=name)
        for resources in (0, 1):
            harness.settle(KIND, name)
            job = harness.running_job(name, op="apply")
            allowed = f"--allow-deletes-hash={annotations_of(job)['captf.io/inputs-hash']}"
            assert (allowed in arguments_of(job)) is bool(resources)
            harness.write_state(KIND, name, resources=1, cluster=name)
            harness.finish_job(job, "failed" if not resources else "succeeded")
            harness.settle(KIND, name)
            harness.advance(61)
        harness.patch(KIND, name, {"spec": {"source": {"image": "example.com/modules/x:v2"}}})
        harness.settle(KIND, name)
        changed = arguments_of(harness.running_job(name, op="apply"))
        assert "--guard-deletes" in changed
        assert not [argument for argument in changed if argument.startswith("--allow-deletes-hash")]

    def test_preexisting_state_is_guarded(self, harness: Harness) -> None:
        """A state that existed before the object may describe infrastructure that is in use."""
        name = "brought-along"
        harness.write_state(KIND, name, resources=1, cluster=name)
        harness.add(KIND, name, cluster=name)
        harness.settle(KIND, name)
        given = arguments_of(harness.running_job(name, op="apply"))
        assert "--guard-deletes" in given
        assert not [argument for argument in given if argument.startswith("--allow-deletes-hash")]

    def test_pending_plan_requeues_after_ten_minutes_and_starts_only_checks(self, harness: Harness) -> None:
        self.blocked(harness)
        assert harness.reconcile(KIND, NAME) == 600.0
        harness.advance(7200)
        harness.settle(KIND, NAME)
        harness.finish_job(harness.running_job(NAME, op="drift"))
        jobs = len(harness.jobs(NAME))
        harness.settle(KIND, NAME)
        assert len(harness.jobs(NAME)) == jobs
        assert apply_condition(harness)["reason"] == "DestructivePlanBlocked"

    def test_approval_applies_exactly_that_plan(self, harness: Harness) -> None:
        plan = self.blocked(harness)
        approve(harness, plan)
        harness.settle(KIND, NAME)
        job = harness.running_job(NAME, op="apply")
        assert f"--expect-plan={PLAN['hash']}" in arguments_of(job)
        assert annotations_of(job)["captf.io/plan"] == name_of(plan)
        assert [event["note"] for event in harness.events.of("PlanApproved")] == [
            f"Plan {name_of(plan)} was approved by alice"
        ]
        harness.finish_job(job)
        harness.settle(KIND, NAME)
        only_plan(harness, "Applied")
        assert apply_condition(harness)["reason"] == "ApplySucceeded"
        assert "pendingPlanRef" not in harness.get(KIND, NAME)["status"]

    def test_apply_that_finishes_while_paused_marks_its_plan_applied(self, harness: Harness) -> None:
        plan = self.blocked(harness)
        approve(harness, plan)
        harness.settle(KIND, NAME)
        paused = {"metadata": {"annotations": {"cluster.x-k8s.io/paused": ""}}}
        harness.patch(KIND, NAME, paused)
        harness.finish_job(harness.running_job(NAME, op="apply"))
        harness.settle(KIND, NAME)
        only_plan(harness, "Applied")
        harness.patch(KIND, NAME, {"metadata": {"annotations": {"cluster.x-k8s.io/paused": None}}})
        harness.settle(KIND, NAME)
        only_plan(harness, "Applied")
        assert harness.events.of("PlanSuperseded") == []

    def test_apply_that_is_blocked_while_paused_creates_its_plan(self, harness: Harness) -> None:
        job = change(harness)
        harness.patch(KIND, NAME, {"metadata": {"annotations": {"cluster.x-k8s.io/paused": ""}}})
        harness.finish_job(job, "blocked", plan=PLAN, steps=("init", "validate", "plan"))
        harness.settle(KIND, NAME)
        only_plan(harness, "Pending")

    def test_changed_infrastructure_fails_the_plan_and_discards_its_approval(self, harness: Harness) -> None:
        plan = self.blocked(harness)
        approve(harness, plan)
        harness.settle(KIND, NAME)
        harness.finish_job(harness.running_job(NAME), "plan-changed", plan=OTHER, steps=("init", "plan"))
        harness.settle(KIND, NAME)
        only_plan(harness, "Failed")
        again = harness.running_job(NAME, op="apply")
        assert not any(argument.startswith("--expect-plan") for argument in arguments_of(again))

    def test_new_inputs_supersede_the_plan(self, harness: Harness) -> None:
        plan = self.blocked(harness)
        job = change(harness, "example.com/modules/x:v3")
        only_plan(harness, "Superseded")
        assert labels_of(job)["captf.infrastructure.cluster.x-k8s.io/op"] == "apply"
        assert [event["type"] for event in harness.events.of("PlanSuperseded")] == ["Normal"]
        assert name_of(plan) in harness.events.of("PlanSuperseded")[0]["note"]

    def test_ten_newest_terminal_plans_are_kept(self, harness: Harness) -> None:
        live = self.blocked(harness)
        ended = {
            "labels": {"captf.io/plan-phase": "Failed"},
            "ownerReferences": live["metadata"]["ownerReferences"],
        }
        for name in "zabcdefghij":
            harness.advance(1)
            harness.create(TERRAFORM_PLAN, {"metadata": {"name": name, **ended}, "spec": live["spec"]}, TEAM)
        harness.settle(KIND, NAME)
        assert set(map(name_of, plans(harness))) == {name_of(live), *"abcdefghij"}

    def test_reverted_change_needs_no_approval(self, harness: Harness) -> None:
        self.blocked(harness)
        harness.patch(KIND, NAME, {"spec": {"source": {"image": IMAGE}}})
        harness.settle(KIND, NAME)
        only_plan(harness, "Superseded")
        assert apply_condition(harness)["reason"] == "ApplySucceeded"

    def test_plan_with_an_old_hash_format_is_planned_again(self, harness: Harness) -> None:
        plan = self.blocked(harness)
        harness.client.delete(TERRAFORM_PLAN, name_of(plan), TEAM, propagation_policy="Background")
        create_with_old_hash_format(harness, plan)
        harness.settle(KIND, NAME)
        only_plan(harness, "Superseded")
        assert "another release of CAPTF created it" in harness.events.of("PlanSuperseded", NAME)[-1]["note"]
        harness.advance(600)
        harness.settle(KIND, NAME)
        assert "--guard-deletes" in arguments_of(harness.running_job(NAME, op="apply"))

    def test_deletion_keeps_the_plan_unchanged_and_needs_no_approval(self, harness: Harness) -> None:
        plan = self.blocked(harness)
        version = plan["metadata"]["resourceVersion"]
        harness.delete(KIND, NAME)
        harness.settle(KIND, NAME)
        destroy = harness.running_job(NAME, op="destroy")
        assert not any(argument.startswith("--guard") for argument in arguments_of(destroy))
        assert only_plan(harness, "Pending")["metadata"]["resourceVersion"] == version
        assert_no_approval_requested(harness)


class TestManual:
    """With `applyPolicy: Manual`, every change after the first apply needs approval."""

    @pytest.fixture
    def manual(self, harness: Harness) -> Harness:
        harness.patch(KIND, NAME, {"spec": {"applyPolicy": "Manual"}})
        harness.settle(KIND, NAME)
        return harness

    def planned(self, harness: Harness) -> Object:
        job = change(harness)
        assert labels_of(job)["captf.infrastructure.cluster.x-k8s.io/op"] == "plan"
        harness.finish_job(job, plan=PLAN, steps=("init", "validate", "plan"))
        harness.settle(KIND, NAME)
        return only_plan(harness, "Pending")

    def test_a_change_is_planned_and_waits_for_approval(self, manual: Harness) -> None:
        plan = self.planned(manual)
        condition = apply_condition(manual)
        assert (condition["status"], condition["reason"]) == ("Unknown", "PlanAwaitingApproval")
        assert name_of(plan) in condition["message"]
        assert len(manual.events.of("PlanReady")) == 1
        assert manual.reconcile(KIND, NAME) == 600.0
        assert manual.status_and_reason(KIND, NAME, "Ready") == "True/Ready"

    def rejected(self, harness: Harness) -> None:
        job = change(harness)
        harness.server.faults.add(Match(verb="create", resource="terraformplans"), error(403, "Forbidden"))
        harness.finish_job(job, plan=PLAN, steps=("init", "validate", "plan"))
        harness.settle(KIND, NAME)

    def test_rejected_plan_is_stored_later_without_another_job(self, manual: Harness) -> None:
        self.rejected(manual)
        for _ in range(15):
            manual.advance(60)
            assert 0 < manual.settle(KIND, NAME) <= 60
        assert manual.status_and_reason(KIND, NAME, "RequestRejected") == "True/RequestRejected"
        manual.server.faults.clear()
        manual.settle(KIND, NAME)
        assert only_plan(manual, "Pending")["spec"]["planHash"] == PLAN["hash"]
        assert len(manual.jobs(op="plan")) == 1

    def test_rejected_plan_does_not_delay_the_plan_of_the_next_change(self, manual: Harness) -> None:
        self.rejected(manual)
        change(manual, "example.com/modules/x:v3")
        assert len(manual.jobs(op="plan")) == 2

    def test_a_deletion_needs_no_approval(self, manual: Harness) -> None:
        plan = self.planned(manual)
        manual.delete(KIND, NAME)
        manual.settle(KIND, NAME)
        manual.running_job(NAME, op="destroy")
        assert manual.status_and_reason(KIND, NAME, "InputsApplied") == "False/ApplyWithdrawn"
        assert_no_approval_requested(manual)
        assert (
            only_plan(manual, "Pending")["metadata"]["resourceVersion"] == plan["metadata"]["resourceVersion"]
        )

    def test_plan_job_that_finishes_during_deletion_requests_no_approval(self, manual: Harness) -> None:
        job = change(manual)
        manual.delete(KIND, NAME)
        manual.settle(KIND, NAME)
        manual.finish_job(job, plan=PLAN, steps=("init", "validate", "plan"))
        manual.settle(KIND, NAME)
        manual.running_job(NAME, op="destroy")
        assert_no_approval_requested(manual)
        assert manual.events.of("PlanReady") == []

    def test_the_approved_plan_is_applied(self, manual: Harness) -> None:
        approve(manual, self.planned(manual))
        manual.settle(KIND, NAME)
        job = manual.running_job(NAME, op="apply")
        assert f"--expect-plan={PLAN['hash']}" in arguments_of(job)
        manual.finish_job(job)
        manual.settle(KIND, NAME)
        only_plan(manual, "Applied")

    def test_a_plan_without_changes_is_applied_at_once(self, manual: Harness) -> None:
        manual.finish_job(change(manual), plan={"hash": EMPTY_PLAN_HASH}, steps=("init", "plan"))
        manual.settle(KIND, NAME)
        job = manual.running_job(NAME, op="apply")
        assert f"--expect-plan={EMPTY_PLAN_HASH}" in arguments_of(job)
        assert plans(manual) == []

    def test_changed_plan_needs_a_new_approval(self, manual: Harness) -> None:
        approve(manual, self.planned(manual))
        manual.settle(KIND, NAME)
        manual.finish_job(manual.running_job(NAME), "plan-changed", plan=OTHER, steps=("init", "plan"))
        manual.settle(KIND, NAME)
        only_plan(manual, "Failed")
        fresh = only_plan(manual, "Pending")
        assert fresh["spec"]["planHash"] == OTHER["hash"]
        assert apply_condition(manual)["reason"] in ("PlanChanged", "PlanAwaitingApproval")
        assert name_of(fresh) in apply_condition(manual)["message"]

    def test_plan_with_an_old_hash_format_is_planned_again(self, manual: Harness) -> None:
        plan = self.planned(manual)
        manual.client.delete(TERRAFORM_PLAN, name_of(plan), TEAM, propagation_policy="Background")
        create_with_old_hash_format(manual, plan)
        manual.settle(KIND, NAME)
        only_plan(manual, "Superseded")
        assert manual.running_job(NAME, op="plan")

    def test_switching_to_automatic_supersedes_the_plan(self, manual: Harness) -> None:
        self.planned(manual)
        manual.patch(KIND, NAME, {"spec": {"applyPolicy": "Automatic"}})
        manual.settle(KIND, NAME)
        only_plan(manual, "Superseded")
        assert manual.running_job(NAME, op="apply")


@pytest.mark.parametrize("name", ["forged", None], ids=["any name", "the expected name"])
@pytest.mark.parametrize("controller", [False, True], ids=["no owner", "owner with another UID"])
@pytest.mark.parametrize("policy", ["Automatic", "Manual"])
def test_a_forged_plan_approves_nothing(
    harness: Harness, policy: str, controller: bool, name: str | None
) -> None:
    harness.patch(KIND, NAME, {"spec": {"applyPolicy": policy}})
    job = change(harness)
    metadata = {
        "name": name or names.plan_name(NAME, name_of(job), PLAN["hash"]),
        "labels": {"captf.io/plan-phase": "Approved"},
        "ownerReferences": [job["metadata"]["ownerReferences"][0] | {"uid": "another"}] if controller else [],
    }
    spec = {
        "targetRef": {"kind": KIND, "name": NAME},
        "planHash": PLAN["hash"],
        "inputsHash": annotations_of(job)["captf.io/inputs-hash"],
        "reason": "Manual" if policy == "Manual" else "Destructive",
        "summary": {"replace": 1},
    }
    approve(harness, harness.create(TERRAFORM_PLAN, {"metadata": metadata, "spec": spec}, TEAM))
    applies = len(harness.jobs(NAME, op="apply"))
    harness.finish_job(
        job, "succeeded" if policy == "Manual" else "blocked", plan=PLAN, steps=("init", "plan")
    )
    harness.settle(KIND, NAME)
    assert len(harness.jobs(NAME, op="apply")) == applies
