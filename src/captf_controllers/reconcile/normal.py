"""Reconciles an object that is not being deleted: builds its inputs, calls `next_job.decide`, and starts the Job."""

from __future__ import annotations

import json
from dataclasses import replace

from captf_controllers import delays
from captf_controllers.api import annotations as keys
from captf_controllers.api import reasons, storage_keys
from captf_controllers.api.images import SCHEMA_LABEL, is_image_reference, label_problem, split_reference
from captf_controllers.api.kinds import role_of
from captf_controllers.api.workspace import Operation
from captf_controllers.approvals.changes import empty_plan_hash, is_superseded
from captf_controllers.approvals.plans import PlanView, live_plan
from captf_controllers.identity.credentials import Credentials
from captf_controllers.images.registry import ImageQuery
from captf_controllers.images.schema import rejection_message, variable_problems
from captf_controllers.inputs.contract import contract_inputs
from captf_controllers.jobs.operations import UNCHECKED_POLICY
from captf_controllers.jobs.policy import policy_problem
from captf_controllers.observe.evidence import Blocker
from captf_controllers.reconcile import plans, run_requests, state
from captf_controllers.reconcile.launch import job_inputs, start
from captf_controllers.reconcile.next_job import (
    STATE_HELD,
    Approval,
    Decision,
    LivePlan,
    Remediation,
    Schedule,
    Snapshot,
    apply_reason,
    decide,
)
from captf_controllers.reconcile.results import Results, StartRequest
from captf_controllers.reconcile.scope import Outcome, Scope
from captf_controllers.state.lock import LockKind

_OPERATIONS_WITH_BACKOFF: tuple[Operation, ...] = ("apply", "plan", "refresh", "drift")
#: The reasons of blockers that only a change of the spec can resolve.
_SPEC_ERRORS = (
    reasons.JOB_POLICY_INVALID,
    reasons.IMAGE_INVALID,
    reasons.INPUTS_TOO_LARGE,
    reasons.VARIABLES_REJECTED,
)


def reconcile_normal(scope: Scope) -> Outcome:
    """Choose and start the next Job of a non-terminating object that has no active Job."""
    if scope.retained_by:
        # Retained state is not used or changed unless the spec asks to adopt it.
        return state.adopt_retained(scope) if scope.spec.adopt_retained_state else Outcome(delays.STATE)
    credentials = start.ensure_credentials(scope)
    state.repair_secrets(scope)
    _build_inputs(scope)
    scope.normal.decision = _decide(scope)
    outcome = _execute(scope, scope.normal.decision, credentials)
    return replace(outcome, error=(scope.start.credentials or credentials).error)


def _execute(scope: Scope, decision: Decision, credentials: Credentials) -> Outcome:
    if decision.operation is None:
        gate = (
            scope.normal.inputs.gate
            if scope.normal.inputs is not None and decision is not STATE_HELD
            else None
        )
        if gate is not None and gate.reason == reasons.VARIABLES_SOURCE_NOT_FOUND:
            # Poll, because a source that is created without the variables label triggers no watch event.
            return Outcome(delays.shortest((decision.requeue_after, delays.GATE)))
        if scope.lock is not None and scope.lock.kind is LockKind.FOREIGN:
            # Poll, because the release of the lock does not enqueue the object.
            return Outcome(delays.shortest((decision.requeue_after, delays.STATE)))
        return Outcome(decision.requeue_after)
    if not credentials.ready:
        return Outcome(delays.GATE)
    result = _check_before_start(scope, decision.operation) or start.start_job(
        scope, StartRequest(decision.operation, decision.reason)
    )
    if scope.start.error is not None:
        raise scope.start.error
    if isinstance(result, Blocker) and result.reason in _SPEC_ERRORS:
        scope.normal.spec_error = result
    if (decision.operation, decision.reason) == ("apply", "InputsChanged") and scope.status.active_job:
        scope.env.metrics.inputs_changed(scope.kind.kind)
    return Outcome(result.requeue_after)


def _build_inputs(scope: Scope) -> None:
    if not scope.mutable and scope.provisioned and scope.state is not None:
        scope.normal.inputs_lost = not scope.state_hash and scope.ledger.to_reapply is None
    scope.normal.inputs = job_inputs.current(scope)
    if scope.rendered is not None and (source := scope.rendered.endpoint_record):
        scope.annotate(keys.ENDPOINT_SOURCE, None if source == "remove" else source)


def _decide(scope: Scope) -> Decision:
    state.evaluate_restore_request(scope)
    if (
        scope.normal.inputs_lost or scope.push_pending or scope.hold is not None
    ) and scope.restore.start is None:
        return STATE_HELD
    snapshot = _snapshot(scope)
    if scope.rendered is not None:
        scope.normal.apply_due = apply_reason(snapshot) is not None
        plans.supersede_obsolete_plans(scope, scope.rendered)
    scope.update_status(pending_plan_ref=plans.pending_plan_ref(scope.plans.items))
    decision = decide(replace(snapshot, approval=_approval(scope)))
    scope.env.metrics.decision(scope.kind.kind, decision.operation or "none", decision.reason)
    return decision


def _snapshot(scope: Scope) -> Snapshot:
    """Collect the facts from which `next_job.decide` chooses the next Job.

    The facts about approval are added later, after obsolete TerraformPlans have been superseded.
    """
    result, drift = scope.rendered, scope.drift
    limit = scope.config.jobs.failed_limit
    backoff = {op: job_inputs.backoff(scope, op, scope.normal.inputs) for op in _OPERATIONS_WITH_BACKOFF}
    return Snapshot(
        now=scope.now,
        uid=scope.uid,
        created=scope.created,
        mutable=scope.mutable,
        held=scope.hold is not None,
        has_state=scope.state is not None,
        state_hash=scope.state_hash,
        current_hash=result.hash if result is not None else None,
        restore=scope.restore.start is not None,
        last_apply_failed=scope.apply_stays_due or scope.children.apply_due,
        backoff=backoff,
        schedule=_schedule(scope),
        remediation=Remediation(
            enabled=scope.config.drift_action == "Remediate" and scope.mutable,
            drift_detected=drift is not None and drift.detected,
            # A retry request allows one more attempt after the limit has been reached.
            failures=0
            if run_requests.served_by(scope, "apply")
            else scope.jobs.remediation_failures(scope.status.last_drift_check),
            limit=limit,
        ),
    )


def _approval(results: Results) -> Approval:
    """Collect the plans and blocked applies that determine whether the next apply needs approval."""
    result, plan = results.rendered, live_plan(results.plans.items)
    wanted = None
    if result is not None:
        wanted = result.hash if result.held_exports else result.hash_for(plan.inputs_hash if plan else "")
    elif not results.mutable and (record := results.ledger.to_reapply):
        wanted = record.inputs_hash
    newest = results.jobs.newest("apply", "restore")
    blocked = newest if newest is not None and newest.blocked else None
    blocked_hash = None
    # A plan with missing resources is superseded when they are explained, and the apply then runs again at once.
    if blocked is not None and not (
        blocked.unverified and is_superseded(blocked, results.name, results.plans.items)
    ):
        blocked_hash = blocked.job.annotations.get(storage_keys.APPROVAL_HASH) or blocked.job.inputs_hash
    return Approval(
        policy=results.config.apply_policy,
        wanted_hash=wanted,
        plan=_live(plan) if plan else None,
        empty_plan_hash=empty_plan_hash(results.jobs.finished, result.hash) if result is not None else None,
        blocked_hash=blocked_hash,
        blocked_at=blocked.finished_at if blocked is not None else None,
    )


def _live(plan: PlanView) -> LivePlan:
    missing_since = plan.created if plan.summary.missing else None
    return LivePlan(plan.name, plan.reason, plan.plan_hash, plan.inputs_hash, plan.approved, missing_since)


def _schedule(scope: Scope) -> Schedule:
    """Collect the facts that determine when the next refresh or drift check is due."""
    apply, refresh = scope.jobs.newest_success("apply"), scope.jobs.newest("refresh")
    finished = apply.finished_at if apply is not None else None
    last_refresh = scope.status.last_refresh
    due = finished is not None and (last_refresh is None or last_refresh < finished)
    if scope.provisioned:
        pending = scope.health == reasons.INSTANCE_PENDING
    else:
        # The object was applied but its outputs are incomplete. Refresh until they are complete.
        pending = scope.state is not None and not scope.state_locked
    return Schedule(
        requested=run_requests.requested_check(scope),
        refresh_after_apply=due and scope.adapter.refresh_after_apply,
        resources_missing=refresh is not None and refresh.unverified,
        converging=scope.adapter.is_converging(scope),
        health_pending=pending,
        pending_refreshes=scope.status.pending_refreshes or 0,
        node_unhealthy_since=scope.adapter.node_unhealthy_since(scope),
        membership_interval=scope.config.membership_refresh_interval,
        health_interval=scope.config.health_check_interval if scope.provisioned else 0.0,
        drift_interval=scope.config.drift_interval,
        last_refresh=last_refresh,
        last_drift_check=scope.status.last_drift_check,
        newest_successful_apply=finished,
    )


def _check_before_start(scope: Scope, operation: Operation) -> Blocker | Outcome | None:
    """Validate the inputs, the Job settings and the module image before a Job starts. Return None if all pass."""
    uses_spec = operation in ("apply", "plan")
    if uses_spec and scope.normal.inputs is not None and scope.rendered is None:
        return Outcome(delays.GATE)
    if operation not in UNCHECKED_POLICY and (problem := policy_problem(scope.config.jobs)):
        return Blocker(reasons.JOB_POLICY_INVALID, problem, delays.RETRY.cap)
    return _check_image(scope) if uses_spec else None


def _check_image(scope: Scope) -> Blocker | Outcome | None:
    """Block the apply if the image's labels name another contract or role, or its schema rejects the variables.

    Without labels, for example because the registry is unreachable, nothing is blocked.
    """
    image = scope.spec.source.image
    registry = scope.env.registries.get(split_reference(image)[0])
    if registry is None or not is_image_reference(image):
        return None
    labels = registry.labels(ImageQuery(image, scope.namespace, scope.config.jobs.image_pull_secrets))
    if labels is None:
        return Outcome(delays.SHORT)
    role = role_of(scope.kind.kind)
    if problem := label_problem(labels, role):
        return Blocker(reasons.IMAGE_INVALID, f"Image {image} {problem}")
    if SCHEMA_LABEL not in labels or scope.rendered is None:
        return None
    values = json.loads(scope.rendered.files.tfvars)
    contract = contract_inputs(role, values)
    variables = {name: value for name, value in values.items() if name not in contract}
    problems = variable_problems(labels[SCHEMA_LABEL], variables)
    scope.normal.variables_match_schema = problems == []
    return Blocker(reasons.VARIABLES_REJECTED, rejection_message(image, problems)) if problems else None
