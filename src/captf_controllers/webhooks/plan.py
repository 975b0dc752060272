"""Admission rules for TerraformPlan: who may create a plan, approve it or change its phase. All functions are pure."""

from __future__ import annotations

from collections.abc import Iterator

from captf_controllers.api.labels import PLAN_PHASE
from captf_controllers.api.plan import TERMINAL_PHASES
from captf_controllers.webhooks.policy import forbidden
from captf_runtime.objects import Object, labels_of
from captf_runtime.webhook import Violation

PHASE_PATH = f"metadata.labels[{PLAN_PHASE}]"


def check_plan(new: Object, old: Object | None, *, requester: str, by_manager: bool) -> Iterator[Violation]:
    """Yield the reasons to deny the creation or update of a TerraformPlan by the user `requester`.

    `old` is None on a create. The CRD has already checked that an approval names its approver, and that neither an
    approval nor the rest of the spec changes.
    """
    spec, phase = new.get("spec") or {}, labels_of(new).get(PLAN_PHASE, "")
    approved, approver = spec.get("approved") is True, spec.get("approvedBy") or ""
    if old is None:
        if by_manager or phase in TERMINAL_PHASES:
            return
        if phase not in ("", "Pending") and not (approved and phase == "Approved"):
            yield forbidden(PHASE_PATH, "may be set only by the CAPTF manager")
        elif approved and approver != requester:
            yield forbidden("spec.approvedBy", "must be your own user name when you create an approved plan")
        return
    before, stored_phase = old.get("spec") or {}, labels_of(old).get(PLAN_PHASE, "")
    if approved and before.get("approved") is not True:
        if stored_phase in TERMINAL_PHASES:
            yield forbidden("spec.approved", f"the plan is {stored_phase} and cannot be approved")
        if approver != requester:
            yield forbidden("spec.approvedBy", "must be your own user name")
    if stored_phase != phase and not by_manager:
        yield forbidden(PHASE_PATH, "may be set only by the CAPTF manager")
