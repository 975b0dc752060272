"""Reads and approves the TerraformPlan of the cluster under test."""

from __future__ import annotations

from tests.support.environment import TEAM, Harness

from captf_controllers.api.kinds import TERRAFORM_PLAN
from captf_runtime.objects import Object, labels_of, name_of

PLAN = {"hash": "p2:" + "1" * 64, "replace": 1, "resources": ["module.role.terraform_data.network (replace)"]}


def plans(harness: Harness) -> list[Object]:
    return harness.client.list(TERRAFORM_PLAN, TEAM).items


def only_plan(harness: Harness, phase: str) -> Object:
    found = [plan for plan in plans(harness) if labels_of(plan)["captf.io/plan-phase"] == phase]
    assert len(found) == 1, [
        (name_of(plan), labels_of(plan)["captf.io/plan-phase"]) for plan in plans(harness)
    ]
    assert found[0]["status"]["phase"] == phase
    return found[0]


def approve(harness: Harness, plan: Object, who: str = "alice") -> None:
    harness.client.patch(TERRAFORM_PLAN, name_of(plan), {"spec": {"approved": True, "approvedBy": who}}, TEAM)
