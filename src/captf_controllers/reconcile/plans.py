"""The plans of an object in one pass: settle, see, make, supersede.

A machine has plans only where it takes over existing resources.
"""

from __future__ import annotations

from captf_controllers.api import reasons
from captf_controllers.api.kinds import TERRAFORM_MACHINE_POOL
from captf_controllers.api.plan import PlanPhase
from captf_controllers.api.workspace import ObjectName
from captf_controllers.approvals import changes, store
from captf_controllers.approvals.changes import Settle
from captf_controllers.approvals.plans import PlanView, live_plan
from captf_controllers.inputs.build import InputsResult
from captf_controllers.reconcile.finished_jobs import REFUSED
from captf_controllers.reconcile.scope import Scope


def keep(scope: Scope) -> None:
    """What finished Jobs and people did to the plans.

    Also while paused: what a Job did to a plan is told by its result, and the marks end that for good.
    """
    try:
        _keep(scope)
    except Exception as error:
        # The next pass needs the results again; but what is refused for good must not stop every pass here.
        scope.results_needed = not isinstance(error, REFUSED)
        raise


def _keep(scope: Scope) -> None:
    if not (scope.mutable or scope.records.takes_over or any(job.blocked for job in scope.jobs.finished)):
        return
    scope.plans = store.list_plans(scope.env.cache, scope.owner)
    if scope.deleting:
        scope.update(pending_plan_ref=None)
        return
    _settle(scope, changes.settle_finished(scope.plans, scope.jobs.finished))
    _settle(scope, changes.see_approvals(scope.plans))
    for plan in scope.plans:
        if plan.shown != plan.phase:  # a move, or a pass cut short, leaves a plan without its status
            store.show_phase(scope.client, scope.namespace, plan, scope.now)
            _move(scope, plan, plan.phase)
    pool = scope.kind == TERRAFORM_MACHINE_POOL and not scope.records.takes_over
    for made in changes.made_by(
        scope.jobs.finished, target=scope.name, pool=pool, policy=scope.config.apply_policy
    ):
        _settle(scope, changes.superseded_by(scope.plans, made))
        known = any(plan.name == made.name for plan in scope.plans)
        view = store.make_plan(scope.client, scope.owner, scope.cluster_name, made, scope.now)
        if view is None or known:
            continue
        scope.plans = [view, *scope.plans]
        scope.env.metrics.plan(scope.kind.kind, "created")
        if made.reason == "Manual":
            scope.emit_after_patch(
                "Normal", reasons.EVENT_PLAN_READY, changes.awaiting_message(view, scope.namespace)
            )


def settle_moot(scope: Scope, inputs: InputsResult) -> None:
    """End the plans that nothing waits for any more, and prune. Only with the inputs built and no Job running.

    A pool's plan is for its approval hash and stays while the pool holds the exports applied before, although
    no apply is due meanwhile.
    """
    pool = scope.kind == TERRAFORM_MACHINE_POOL
    wanted = inputs.approval_hash if pool else inputs.hash
    due, policy = scope.apply_due or pool, scope.config.apply_policy
    _settle(scope, changes.moot(scope.plans, wanted_hash=wanted, apply_due=due, policy=policy))
    store.prune_plans(scope.client, scope.namespace, scope.plans)


def _settle(scope: Scope, settled: list[Settle]) -> None:
    for change in settled:
        if not store.settle_plan(scope.client, scope.namespace, change.plan, change.phase, scope.now):
            continue
        scope.env.metrics.plan(scope.kind.kind, change.phase.lower())
        if change.event:
            scope.emit_after_patch("Warning" if change.warning else "Normal", change.event, change.note)
        _move(scope, change.plan, change.phase)


def _move(scope: Scope, moved: PlanView, phase: PlanPhase) -> None:
    scope.plans = [plan.moved_to(phase) if plan.name == moved.name else plan for plan in scope.plans]


def show_pending(scope: Scope) -> None:
    """Point the status at the live plan."""
    plan = live_plan(scope.plans)
    scope.update(pending_plan_ref=ObjectName(name=plan.name) if plan is not None else None)
