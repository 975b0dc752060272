"""Keeps the condition `RequestRejected` on an object for as long as the API server rejects a request of its reconciles.

The condition has a patch of its own, after all other requests of the reconcile. A rejection can come before the status
is computed or after it is written, and the rest of the status must not advance if the object could not be patched.
`Ready`, `Reconciling` and `Stalled` do not depend on the condition, so Cluster API and GitOps tools ignore it.
"""

from __future__ import annotations

from contextlib import suppress

import msgspec

from captf_controllers.api import conditions as types
from captf_controllers.api import reasons
from captf_controllers.api.workspace import Condition
from captf_controllers.reconcile.scope import Scope
from captf_controllers.status.conditions import Conditions, in_stored_order
from captf_controllers.status.rejections import is_rejection, is_same_rejection, rejection_message
from captf_runtime.client.errors import ApiError, Conflict, NamespaceTerminating, NotFound
from captf_runtime.objects import generation_of, resource_version_of


def report_rejection(scope: Scope, error: Exception | None) -> bool:
    """Set the condition after a rejection, or remove it after a reconcile that succeeded. Return whether it was set.

    `scope.status` gets the condition even if the patch fails, so that the alert still reports the object.

    Args:
        error: the error that ended the reconcile, if any.

    Raises:
        ApiError: the condition could not be removed.
    """
    recorded = scope.recorded_conditions.get(types.REQUEST_REJECTED)
    rejection = _find_rejection(scope, error)
    if rejection is None:
        if recorded is not None and error is None:
            _store(scope, None)
        return False
    message = rejection_message(rejection)
    if recorded is None or not is_same_rejection(recorded.message, message):
        with suppress(ApiError):  # The rejection already causes a retry.
            _store(scope, message)
    return True


def _find_rejection(scope: Scope, error: Exception | None) -> ApiError | None:
    """Return the rejection that ended the reconcile, or else that of a write without which the reconcile continued."""
    if scope.write.finalizer_removed:
        return None
    ended = error.exceptions if isinstance(error, ExceptionGroup) else (error,)
    for one in (*ended, *scope.client.failed_writes):
        # No user can end the rejections of a terminating namespace. `Deleting` has the next steps for it.
        if isinstance(one, ApiError) and is_rejection(one) and not isinstance(one, NamespaceTerminating):
            return one
    return None


def _store(scope: Scope, message: str | None) -> None:
    """Set only this condition, or remove it if `message` is None, in memory and in the stored status."""

    def updated(items: tuple[Condition, ...] | None) -> tuple[Condition, ...]:
        conditions = Conditions.of(items)
        if message is None:
            return conditions.without(types.REQUEST_REJECTED).items
        conditions = conditions.set(
            types.REQUEST_REJECTED,
            types.TRUE,
            reasons.REQUEST_REJECTED,
            message,
            now=scope.now,
            generation=generation_of(latest),
        )
        return in_stored_order(conditions)

    latest = scope.write.stored or scope.before
    stored = scope.stored_status.conditions
    if scope.write.stored is not None:
        stored = msgspec.convert((latest.get("status") or {}).get("conditions") or (), tuple[Condition, ...])
    scope.update_status(conditions=updated(scope.status.conditions))
    patch = {
        "metadata": {"resourceVersion": resource_version_of(latest)},
        "status": {"conditions": msgspec.to_builtins(updated(stored)) or None},
    }
    # After a conflict, the change of the object has already enqueued the next reconcile.
    with suppress(Conflict, NotFound), scope.client.bookkeeping(when=True):
        scope.write.stored = scope.client.patch(
            scope.kind, scope.name, patch, scope.namespace, subresource="status"
        )
