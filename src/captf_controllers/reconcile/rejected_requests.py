"""Keeps the condition `RequestRejected` on an object for as long as the API server rejects a request of its reconciles.

The condition has a patch of its own, after all other requests of the reconcile. A rejection can come before the status
is computed or after it is written, and the rest of the status must not advance if the object could not be patched.
`Ready`, `Reconciling` and `Stalled` do not depend on the condition, so Cluster API and GitOps tools ignore it.

The request is retried every minute, or less often if more than 600 objects of one kind are affected.
"""

from __future__ import annotations

from contextlib import suppress

from captf_controllers.api import conditions as types
from captf_controllers.api import reasons
from captf_controllers.api.conditions import REQUEST_REJECTED
from captf_controllers.json_paths import list_at, text_at
from captf_controllers.reconcile.scope import Scope
from captf_controllers.reconcile.writes import store_rejection
from captf_controllers.status.observation import Observation
from captf_controllers.status.rejections import is_rejection, rejection_message, safe_message
from captf_runtime.client.errors import ApiError, NamespaceTerminating
from captf_runtime.objects import Object


def report_rejection(scope: Scope, error: Exception | None) -> bool:
    """Set the condition after a rejection, or remove it after a reconcile that succeeded.

    Return whether the object needs a retry. While it has the condition, a change of its status enqueues no reconcile.
    `scope.status` gets the condition even if the patch fails, so that the alert still reports the object.

    Args:
        error: the error that ended the reconcile, if any.

    Raises:
        ApiError: the condition could not be removed.
    """
    rejection = _find_rejection(scope, error)
    if rejection is None:
        if error is None:
            store_rejection(scope, None)
        return has_rejection(scope.write.stored or scope.before) and not scope.write.finalizer_removed
    with suppress(ApiError):  # The rejection already causes a retry.
        store_rejection(scope, _condition(rejection))
    return True


def _condition(error: ApiError) -> Observation:
    return Observation(
        types.REQUEST_REJECTED,
        types.TRUE,
        reasons.REQUEST_REJECTED,
        rejection_message(error),
        rejection=safe_message(error),
    )


def has_rejection(obj: Object) -> bool:
    """Return whether a stored object has the condition."""
    return any(text_at(one, "type") == REQUEST_REJECTED for one in list_at(obj, "status", "conditions"))


def _find_rejection(scope: Scope, error: Exception | None) -> ApiError | None:
    """Return the rejection that ended the reconcile, or else a rejected write after which the reconcile continued."""
    if scope.write.finalizer_removed:
        return None
    ended = error.exceptions if isinstance(error, ExceptionGroup) else (error,)
    for one in (*ended, *scope.client.failed_writes):
        # No user can end the rejections of a terminating namespace. `Deleting` has the next steps for it.
        if isinstance(one, ApiError) and is_rejection(one) and not isinstance(one, NamespaceTerminating):
            return one
    return None
