"""Explains a TerraformPlan that would end VMs or other resources which may be in use. All functions are pure."""

from __future__ import annotations

from typing import Final

from captf_controllers.api import labels, names
from captf_controllers.api.kinds import TERRAFORM_MACHINE
from captf_controllers.approvals.plans import PlanView, approve_command
from captf_controllers.migrations.job_results import tainted_in
from captf_controllers.observe.evidence import Evidence
from captf_controllers.state.edits import is_address
from captf_runtime.objects import labels_of

_UNDO: Final = "To keep the resources, undo the change or correct the module."


def ends_vms(plan: PlanView) -> bool:
    """Return whether a plan waits because of its VMs. Missing resources come first: they may explain the others."""
    return bool(plan.summary.vms) and not plan.summary.missing


def tainted_vms(plan: PlanView) -> tuple[str, ...]:
    """Return the addresses of the VMs that the plan replaces because their creation has failed."""
    return tuple(filter(is_address, plan.summary.tainted_vms or tainted_in(plan.summary.vms or ())))


def affected_members(evidence: Evidence, plan: PlanView) -> list[str]:
    """Return the members of a pool whose names are in the addresses of the plan's VMs."""
    return names.member_names_in(evidence.name, " ".join(plan.summary.vms or ()))


def is_control_plane_machine(evidence: Evidence) -> bool:
    return evidence.kind == TERRAFORM_MACHINE and labels.CONTROL_PLANE in labels_of(
        evidence.owners.owner or {}
    )


def ended_vms_message(evidence: Evidence, plan: PlanView, job: str) -> str:
    """Return the condition message: the VMs, the safe ways to continue, and then the approval. `job` may be ""."""
    subject = f"Job {job}:" if job else "An apply"
    steps = (
        _machine_steps(evidence, plan) if evidence.kind == TERRAFORM_MACHINE else _pool_steps(evidence, plan)
    )
    risk = "erases their data and drains no Node"
    if is_control_plane_machine(evidence):
        risk = "erases their data, drains no Node and removes no member from etcd"
    return " ".join(
        [
            f"{subject} stopped before a plan that deletes or replaces resources which may be in use; "
            "nothing was applied.",
            f"Affected: {', '.join(plan.summary.vms or ())}.",
            *steps,
            f"An approval {risk}. To review and approve TerraformPlan {plan.name}:",
            approve_command(evidence.namespace, plan.name),
        ]
    )


def _machine_steps(evidence: Evidence, plan: PlanView) -> list[str]:
    steps = []
    if is_control_plane_machine(evidence):
        steps.append("The VM may be a member of etcd, which can lose its quorum without it.")
    if tainted_vms(plan):
        steps.append("If the VM runs although its creation has failed, keep it with captf state untaint.")
    if evidence.provisioned:
        steps.append("If you have restored the backup of a failed apply, restore a later one.")
    return steps


def _pool_steps(evidence: Evidence, plan: PlanView) -> list[str]:
    effect = "keeps the cluster's earlier exports" if plan.reason == "ExportsChange" else "cannot scale"
    steps = [f"The pool {effect} meanwhile.", _UNDO]
    if affected_members(evidence, plan):
        steps.append("To drain a member first, delete its Machine, which erases its disks.")
    return steps
