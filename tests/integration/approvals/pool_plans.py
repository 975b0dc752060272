"""Changes the exports that a pool uses, and reads the plans that this causes."""

from __future__ import annotations

from tests.support.environment import OUTPUTS, TEAM, Harness

from captf_controllers.api.kinds import TERRAFORM_PLAN
from captf_runtime.objects import Object, labels_of


def export(harness: Harness, network: str) -> None:
    """Set the network ID that the cluster exports."""
    outputs = {**OUTPUTS["TerraformCluster"], "exports": {"network_id": network}}
    harness.write_state("TerraformCluster", "prod", outputs=outputs)


def plans(harness: Harness) -> list[Object]:
    return harness.client.list(TERRAFORM_PLAN, TEAM).items


def phase(plan: Object) -> str:
    return labels_of(plan)["captf.io/plan-phase"]
