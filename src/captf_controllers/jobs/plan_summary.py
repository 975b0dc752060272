"""Converts the plan in a Job's result to the summary of a TerraformPlan."""

from __future__ import annotations

from captf_controllers.api.plan import PlanSummary
from captf_controllers.runner.protocol import result


def api_summary(plan: result.PlanSummary) -> PlanSummary:
    """Return the summary for a TerraformPlan. It contains counts and resource addresses, but no attribute values."""
    return PlanSummary(
        create=plan.create,
        update=plan.update,
        replace=plan.replace,
        delete=plan.delete,
        import_=plan.imported or None,
        move=plan.move or None,
        forget=plan.forget or None,
        invoke=plan.invoke or None,
        missing=plan.missing or None,
        untested=tuple(plan.untested) or None,
        changed_settings=plan.changed_settings or None,
        output_changes=plan.output_changes or None,
        resources=tuple(plan.resources) or None,
        truncated=plan.truncated or None,
        vms=tuple(plan.vms) or None,
        tainted_vms=tuple(plan.tainted_vms) or None,
    )
