"""Removes the mark of a restored object once a Job has compared its state with the platform."""

from __future__ import annotations

from captf_controllers.jobs.operations import BACKGROUND
from captf_controllers.ledger import transitions
from captf_controllers.reconcile.scope import Scope


def record_comparison(scope: Scope) -> None:
    """Remove the mark after a successful check or apply, which a name in doubt would have stopped."""
    if not scope.ledger.is_restored:
        return
    if any(job.is_new and job.succeeded and job.op in (*BACKGROUND, "apply") for job in scope.jobs.finished):
        scope.record(transitions.restored_state_compared(scope.ledger, scope.now))
