"""Collects the facts for the `ApplyGuard` of a Job, and reports its verdict."""

from __future__ import annotations

from captf_controllers.json_paths import json_object, mapping_at, text_at
from captf_controllers.runner.operations.commands import LIST_BYTES, VARIABLES_FILE, Run
from captf_controllers.runner.plan.apply_guard import ApplyGuard, Review
from captf_controllers.runner.plan.ended_vms import Keep, describe
from captf_controllers.runner.plan.resource_types import provisioned_blocks
from captf_controllers.runner.plan.summary import Plan
from captf_controllers.runner.plan.triggers import read_triggers
from captf_controllers.runner.terraform.workspace import configuration_texts
from captf_controllers.text import join_limited


def review_plan(run: Run, plan: Plan) -> Review:
    """Judge a plan by the Job's rule. A plan that only creates resources costs no read of the module."""
    keep = run.verification.keep
    left_out = run.judgement.left_out
    has_changes = any(change.exists and change.effective for change in plan.resources)
    if not left_out and (keep is Keep.NOTHING or not has_changes):
        return Review(plan, (), ())
    variables = json_object((run.root / VARIABLES_FILE).read_bytes())
    texts = list(configuration_texts(run.settings.module, run.runtime.workspace))
    guard = ApplyGuard(
        keep,
        members=mapping_at(variables, "captf_members"),
        bootstrap_data=text_at(variables, "bootstrap_data"),
        destroyers=set(provisioned_blocks(texts, at_destroy=True)),
        triggers=read_triggers(texts),
    )
    return guard.review_without(plan, left_out) if left_out else guard.review(plan)


def describe_omitted(run: Run, review: Review) -> str:
    """Return the omitted changes as text for users, or "" if there are none."""
    return join_limited([run.redact(describe(change)) for change in review.omitted], LIST_BYTES)
